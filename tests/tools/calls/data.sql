-- Creates :tables tables of three shapes. Most are small, and a few have thousands of rows.
SET synchronous_commit = off;
SELECT setseed(0.5);
SELECT format('CREATE TABLE t%s AS SELECT id, %s FROM generate_series(1, %s) id',
              i, columns[i % 3 + 1], (100 / (random() + 0.005))::int),
       format('ALTER TABLE t%s ADD PRIMARY KEY (id)', i)
FROM generate_series(1, :tables) i, (SELECT ARRAY[
    '(random() * 1e6)::int AS parent',
    'round((random() * 500)::numeric, 2) AS amount, now() - random() * interval ''1 year'' AS at',
    'jsonb_build_object(''key'', md5(random()::text), ''weight'', random()) AS body'
]) AS shapes (columns)
\gexec
