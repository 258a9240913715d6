-- The database of both sides, created before the adoption. :side names the side.
CREATE ROLE app LOGIN PASSWORD 'secret';
CREATE ROLE tenant LOGIN PASSWORD 'secret';
CREATE ROLE cdc LOGIN REPLICATION PASSWORD 'secret' IN ROLE pg_read_all_data;
CREATE ROLE retired NOLOGIN PASSWORD 'secret';
CREATE ROLE stranger LOGIN PASSWORD 'secret';
CREATE DATABASE app OWNER app;
\connect app
CREATE EXTENSION pg_cron;
CREATE EXTENSION vector;
CREATE SCHEMA partman AUTHORIZATION app;
CREATE EXTENSION pg_partman SCHEMA partman;
GRANT ALL ON ALL TABLES IN SCHEMA partman TO app;
GRANT USAGE ON SCHEMA cron TO app;

SET ROLE app;
CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text);
CREATE UNLOGGED TABLE cache (id serial PRIMARY KEY, note text, area box);
CREATE INDEX ON cache USING gist (area);
CREATE TABLE events (id int NOT NULL, note text) PARTITION BY RANGE (id);
SELECT partman.create_parent('public.events', 'id', '100');
CREATE TABLE visits (id int, note text) PARTITION BY HASH (id);
CREATE TABLE visits_0 PARTITION OF visits FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE UNLOGGED TABLE visits_1 PARTITION OF visits FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE documents (tenant text, note text);
ALTER TABLE documents ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON documents USING (tenant = current_setting('app.tenant', true));
GRANT SELECT ON documents TO tenant;
CREATE TABLE embeddings (id int, position vector(2));
CREATE INDEX ON embeddings USING hnsw (position vector_l2_ops);
CREATE TABLE transfers (id int);
CREATE TABLE feed (id int PRIMARY KEY, note text);
CREATE SEQUENCE tickets;
CREATE UNLOGGED SEQUENCE hits;
CREATE PUBLICATION orders FOR TABLE orders;
SELECT cron.schedule('tick', '1 seconds', 'SELECT 1');

RESET ROLE;
SELECT pg_create_logical_replication_slot('changes', 'test_decoding');
CREATE SUBSCRIPTION feed CONNECTION :'publisher' PUBLICATION feed WITH (slot_name = :'side');
