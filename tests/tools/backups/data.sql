-- One tenant's tables, with about 620 bytes for each of :orders. Run by psql.

CREATE SCHEMA tenant0;
SET search_path = tenant0;
SELECT setseed(0.5);

CREATE TABLE orders WITH (fillfactor = 90) AS
SELECT id::bigint,
       0 AS version,
       (random() ^ 2 * 100000)::int AS customer,
       md5(id::text)::uuid AS reference,
       timestamptz '2024-01-01 UTC' + (id + random()) * interval '20 s' AS placed,
       (ARRAY['delivered', 'shipped', 'paid', 'returned', 'cancelled'])[1 + floor(random() ^ 3 * 5)] AS status,
       (random() * 50000)::int * 0.01 AS total,
       concat('customer', (random() * 100000)::int, '@example.com') AS email,
       concat((random() * 900)::int, ' ', (ARRAY['Station Road', 'High Street', 'Mill Lane', 'Park Avenue'])[1 + floor(random() * 4)],
              ', ', (random() * 99999)::int) AS address
FROM generate_series(1, :orders) AS id;

CREATE TABLE events AS
SELECT id::bigint,
       (random() * :orders)::bigint AS order_id,
       timestamptz '2024-01-01 UTC' + (id + random()) * interval '20 s' AS logged,
       jsonb_build_object(
           'type', (ARRAY['viewed', 'updated', 'payment.authorized', 'parcel.scanned'])[1 + floor(random() * 4)],
           'trace', md5((-id)::text),
           'session', encode(sha256(int4send(id / 4)), 'base64'),
           'path', concat('/api/v2/products/', (random() * 1e6)::int, '/availability?warehouse=', id % 17),
           'agent', concat('Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/', (random() * 140)::int),
           'duration', (random() * 3000)::int) AS payload
FROM generate_series(1, :orders) AS id;

ALTER TABLE orders ADD PRIMARY KEY (id), ADD UNIQUE (reference);
CREATE INDEX ON orders (customer);
CREATE INDEX ON events (order_id);
VACUUM (FREEZE);

-- pgBackRest restores each catalog file with a request of its own, which would dominate at these sizes.
ALTER DATABASE template1 IS_TEMPLATE false;
DROP DATABASE template1;
