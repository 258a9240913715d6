//! Temporary copies with separate volumes, open transactions and user-defined functions.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::ClusterBuilder;
use cluster_tests::cluster::host::Host;

use super::{ROWS, Site, refusal};

#[test]
fn copies_use_the_data_volume_and_release_the_locks_of_the_target() -> Result<()> {
    let builder = ClusterBuilder::new("locked").members(1, 0).repository();
    let mut site = Site(
        builder
            .setting("parameters.max_prepared_transactions = 2")
            .make()?,
    );
    let state = site.0.members[0].state_dir();
    fs::create_dir_all(&state)?;
    let mut mount = Command::new("mount");
    mount
        .args(["-t", "tmpfs", "-o", "size=100m,mode=700", "none"])
        .arg(&state);
    Host::run(mount)?;
    site.0.start_all()?;
    site.sql("CREATE TABLE kept (n int); CREATE TABLE large WITH (fillfactor = 10) AS SELECT repeat('x', 700) FROM generate_series(1, 12000)")?;
    site.0.ctl(&["backup", "create"])?;
    site.insert(1)?;
    site.sql("BEGIN; DROP TABLE kept; PREPARE TRANSACTION 'migration'")?;
    site.sql("SELECT pg_create_restore_point('locked')")?;
    site.sql("COMMIT PREPARED 'migration'")?;
    site.0.wait_archived()?;
    site.0.ctl(&["backup", "verify"])?;

    let rows = format!("SET lock_timeout = '5s'; {ROWS}");
    assert_eq!(site.restored(&["--name", "locked"], &rows)?, "1");
    let output = site
        .0
        .ctl(&["restore", "--sandbox", "--name", "locked", "-o", "json"])?;
    let sandbox: serde_json::Value =
        serde_json::from_str(&output[output.find('{').context("no JSON")?..])?;
    let dsn = sandbox["dsn"].as_str().context("no DSN")?;
    assert_eq!(site.run("psql", &["-XAtqc", &rows, dsn])?, "1");
    refusal(
        site.run("psql", &["-Xc", "BEGIN READ WRITE", dsn]),
        "during recovery",
    )?;
    site.0.finish()
}

#[test]
fn an_index_that_needs_the_application_s_settings_is_not_corrupt() -> Result<()> {
    let site = Site::start(
        ClusterBuilder::new("custom-index")
            .members(1, 0)
            .repository(),
    )?;
    site.sql(
        "SET timezone = 'Asia/Tokyo'; INSERT INTO kept SELECT generate_series(1, 100); \
         CREATE FUNCTION hour(int) RETURNS text LANGUAGE plpgsql IMMUTABLE \
         AS 'BEGIN RETURN to_timestamp($1)::text; END'; \
         CREATE INDEX by_hour ON kept (hour(n)); CREATE INDEX plain ON kept (n)",
    )?;
    let verify = || {
        site.0.ctl(&["backup", "create", "--full"])?;
        site.0.wait_archived()?;
        site.verify()
    };
    let report = verify()?;
    ensure!(
        report.contains("not compared") && report.contains("by_hour"),
        "{report}"
    );
    ensure!(!site.tool("list", &[])?.contains("marked"));

    let ready = |value| {
        format!("UPDATE pg_index SET indisready = {value} WHERE indexrelid = 'plain'::regclass")
    };
    site.sql(&ready(false))?;
    site.insert(0)?;
    site.sql(&ready(true))?;
    refusal(verify(), "postgres.public.plain")?;
    ensure!(site.tool("list", &[])?.contains("marked"));
    site.0.finish_with(&["archive-audit"])
}
