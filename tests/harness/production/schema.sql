-- Roles, databases, privileges and defaults of the production-like fixture. Run by psql.

CREATE ROLE dba LOGIN SUPERUSER PASSWORD :'verifier';
CREATE ROLE app LOGIN PASSWORD :'verifier';
CREATE ROLE cdc LOGIN REPLICATION PASSWORD :'verifier';
CREATE DATABASE shop OWNER app;
CREATE DATABASE legacy OWNER app TEMPLATE template0 ENCODING :'legacy_encoding' LOCALE 'C';

\connect shop
CREATE EXTENSION pg_stat_statements;
SET ROLE app;
CREATE SCHEMA app;
CREATE TABLE app.entries (client text, batch bigint, item int, PRIMARY KEY (client, batch, item));
CREATE TABLE app.products AS SELECT generate_series(1, 100) AS id;

\connect legacy
SET ROLE app;
CREATE SCHEMA app;
CREATE TABLE app.entries (client text, batch bigint, item int, PRIMARY KEY (client, batch, item));

\connect postgres
REVOKE ALL ON DATABASE postgres, template1, shop, legacy FROM PUBLIC;
GRANT CONNECT ON DATABASE shop TO cdc;
REVOKE ALL ON SCHEMA public FROM PUBLIC;
REVOKE ALL ON pg_stat_activity, pg_stat_replication, pg_roles, pg_user, pg_settings FROM PUBLIC;
ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;

ALTER ROLE ALL SET idle_in_transaction_session_timeout = '1min';
ALTER ROLE ALL SET DateStyle = 'German, DMY';
ALTER DATABASE postgres SET default_transaction_isolation = :'isolation';
ALTER DATABASE template1 SET default_transaction_isolation = :'isolation';
ALTER DATABASE shop SET lock_timeout = '20s';
ALTER ROLE app SET search_path = app;
ALTER ROLE dba SET default_transaction_isolation = 'read committed';
ALTER ROLE dba SET DateStyle = 'ISO';
ALTER ROLE postgres SET search_path = '';
ALTER ROLE postgres SET :superuser_default;
