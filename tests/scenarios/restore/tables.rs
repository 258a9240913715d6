//! `restore --table`, and the sandboxes that serve for anything else.

use anyhow::{Context, Result, ensure};
use cluster_tests::ClusterBuilder;

use super::{Site, refusal, word_after};

const SCHEMA: &str = r#"
CREATE ROLE clerk;
CREATE TABLE customers (id int PRIMARY KEY);
INSERT INTO customers VALUES (1), (2);
CREATE TABLE orders (id serial, day date, customer int REFERENCES customers CHECK (customer > 0), PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
CREATE TABLE early PARTITION OF orders FOR VALUES FROM ('2026-01-01') TO ('2026-07-01');
CREATE TABLE late PARTITION OF orders FOR VALUES FROM ('2026-07-01') TO ('2027-01-01');
CREATE INDEX by_day ON orders (day);
INSERT INTO orders (day, customer) SELECT date '2026-01-01' + i % 365, 1 FROM generate_series(1, 1000) i;
ALTER TABLE orders OWNER TO clerk;
GRANT SELECT ON orders TO PUBLIC;
CREATE VIEW recent AS SELECT * FROM orders;
CREATE VIEW newest AS SELECT * FROM recent;
CREATE TABLE lines (id int DEFAULT nextval('orders_id_seq'), similar_ones orders[], day date, FOREIGN KEY (id, day) REFERENCES orders);
CREATE SCHEMA "Odd's" AUTHORIZATION clerk;
CREATE TABLE "Odd's"."é *\:x" (n int GENERATED ALWAYS AS IDENTITY, customer int REFERENCES customers);
INSERT INTO "Odd's"."é *\:x" (customer) VALUES (2);
ALTER DEFAULT PRIVILEGES IN SCHEMA "Odd's" GRANT SELECT ON TABLES TO clerk;
CREATE DOMAIN blob AS oid;
CREATE TABLE documents (body blob, other oid);
INSERT INTO documents VALUES (lo_from_bytea(0, 'text'), 7);
CREATE TABLE of_extension ();
ALTER EXTENSION plpgsql ADD TABLE of_extension;
CREATE TYPE mood AS ENUM ('fine');
CREATE TABLE moods (mood mood);
CREATE UNLOGGED TABLE cache ()"#;

const WIDEN_DEFAULTS: &str = "DO $$ DECLARE creator name; kind text; BEGIN
FOR creator, kind IN SELECT rolname, unnest('{TABLES,SEQUENCES,SCHEMAS}'::text[]) FROM pg_roles WHERE rolname !~ '^pg_' LOOP
    EXECUTE format('ALTER DEFAULT PRIVILEGES FOR ROLE %I GRANT ALL ON %s TO PUBLIC', creator, kind);
END LOOP; END $$";

const WIDENED: &str = "SELECT concat_ws(' ', has_table_privilege('pg_monitor', 'orders', 'DELETE'),
has_sequence_privilege('pg_monitor', 'orders_id_seq', 'USAGE'), has_schema_privilege('pg_monitor', 'Odd''s', 'USAGE'),
EXISTS (SELECT FROM pg_roles WHERE rolname ~ '^clusterd_restore'))";

const ODD: &str = r#""Odd's"."é *\:x""#;

#[test]
fn tables_return_under_their_names_or_beside_the_current_ones() -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("tables"))?;
    site.sql(SCHEMA)?;
    let (before, database) = (site.insert(1)?, site.sql("SELECT current_database()")?);
    let restore = |tables: &[&str]| {
        let mut arguments = vec!["restore", "--to", &before, "--database", &database];
        arguments.extend(tables.iter().flat_map(|name| ["--table", name]));
        site.0.ctl(&arguments)
    };
    let require = |output: &str, texts: &[&str]| {
        let missing: Vec<_> = texts
            .iter()
            .filter(|text| !output.contains(**text))
            .collect();
        ensure!(missing.is_empty(), "no {missing:?} in {output}");
        Ok(())
    };

    site.sql("DELETE FROM orders WHERE id > 100; REVOKE SELECT ON orders FROM PUBLIC")?;
    let output = restore(&["early", "orders", "documents"])?;
    let copy = word_after(&output, "public.orders with 1000 rows as ")?.trim_end_matches(',');
    assert_eq!(site.sql(&format!("SELECT count(*) FROM {copy}"))?, "1000");
    assert_eq!(site.sql("SELECT count(*) FROM orders")?, "100");
    require(
        &output,
        &[
            "Not restored: the foreign key orders_customer_fkey",
            "large objects that public.documents.body refers to (1)",
        ],
    )?;
    ensure!(!output.contains("documents.other"), "{output}");
    let read_as = |role| {
        site.sql(&format!(
            "DO $$ BEGIN SET LOCAL ROLE {role}; PERFORM FROM {copy}; END $$; SELECT 1"
        ))
    };
    read_as("clerk")?;
    let error = read_as("pg_monitor")
        .err()
        .context("a revoked grant is back")?;
    require(&format!("{error:#}"), &["permission denied"])?;

    site.sql(r#"DROP TABLE orders CASCADE; DROP SCHEMA "Odd's" CASCADE; DELETE FROM customers WHERE id = 2"#)?;
    site.sql("DROP TABLE moods; DROP TYPE mood")?;
    let error = refusal(restore(&["orders", "moods"]), "public.mood")?;
    require(&error, &["nothing was restored"])?;
    assert_eq!(site.sql("SELECT to_regclass('orders') IS NULL")?, "t");
    refusal(restore(&["cache"]), "unlogged")?;
    refusal(restore(&["of_extension"]), "belongs to an extension")?;
    refusal(restore(&["ordres"]), "no table ordres")?;

    site.sql(WIDEN_DEFAULTS)?;
    let output = restore(&["orders", ODD])?;
    assert_eq!(site.sql(WIDENED)?, "f f f f");
    require(
        &output,
        &[
            "public.orders with 1000 rows.",
            "view public.recent",
            "view public.newest",
            "column similar_ones",
            "default value for column id of table public.lines",
            "default privileges",
            "lines_id_day_fkey",
            "NOT VALID",
        ],
    )?;
    let facts = "SELECT concat_ws(' ', (SELECT count(*) FROM orders), relowner::regrole, nextval('orders_id_seq') > 1000, \
        has_table_privilege('pg_monitor', oid, 'SELECT'), to_regclass('by_day'), \
        (SELECT count(*) FROM pg_constraint WHERE conrelid = c.oid AND contype IN ('c', 'f', 'p'))) \
        FROM pg_class c WHERE oid = 'orders'::regclass";
    assert_eq!(site.sql(facts)?, "1000 clerk t t by_day 3");
    assert_eq!(site.sql(&format!("SELECT customer FROM {ODD}"))?, "2");

    site.sql("DROP TABLE late")?;
    restore(&["late"])?;
    assert_eq!(site.sql("SELECT count(*) FROM orders")?, "1000");
    site.sql("DROP TABLE late; ALTER TABLE orders ADD note text")?;
    let error = refusal(restore(&["late"]), "a parent lacks their rows")?;
    require(&error, &["exit status: 7"])?;

    let started = site.0.ctl(&["restore", "--sandbox", "--to", &before])?;
    let id = word_after(&started, "stop-sandbox ")?;
    let listed = site.0.ctl(&["restore", "sandboxes", "-o", "json"])?;
    let listed: serde_json::Value = serde_json::from_str(&listed)?;
    assert_eq!(listed[0]["id"], id);
    site.0.ctl(&["restore", "stop-sandbox", id])?;
    refusal(
        site.0.ctl(&["restore", "stop-sandbox", id]),
        "has no sandbox",
    )?;
    let folder = std::path::Path::new(listed[0]["folder"].as_str().context("no folder")?);
    assert_eq!(
        folder.with_file_name("").read_dir()?.count(),
        0,
        "a copy is left"
    );
    site.0.finish()
}
