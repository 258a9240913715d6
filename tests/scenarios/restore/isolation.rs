//! A copy uses none of the backup's configuration, and does not reach other systems.

use anyhow::{Context, Result, ensure};
use cluster_tests::production::Profile;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

use super::{ROWS, Site, refusal};

#[test]
fn standalone_restore_ignores_old_config_and_stays_isolated() -> Result<()> {
    let wanted = ClusterBuilder::new("isolated").members(1, 0).repository();
    let wanted = wanted.setting("parameters.max_logical_replication_workers = 0");
    let site = Site::start(wanted.setting("parameters.wal_level = \"logical\""))?;
    let data = site.0.members[0].data_dir();
    let foreign = format!(
        "data_directory = '{}'\ninclude_dir = 'missing'\nssl = on\nshared_preload_libraries = missing\n",
        data.display()
    );
    std::fs::write(data.join("postgresql.conf"), foreign)?;
    std::fs::remove_file(data.join("pg_hba.conf"))?;

    // The server subscribes to itself but has no workers, so only a copy could advance the slot.
    let own = site.own_conninfo();
    site.sql("CREATE EXTENSION dblink; CREATE PUBLICATION feed")?;
    site.sql("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")?;
    site.sql(&format!(
        "CREATE SUBSCRIPTION feed CONNECTION '{own}' PUBLICATION feed WITH (connect = false)"
    ))?;
    site.sql("ALTER SUBSCRIPTION feed ENABLE")?;
    let call_home = format!("SELECT public.dblink_exec('{own}', 'INSERT INTO kept VALUES (666)')");
    site.sql(&format!(
        "CREATE FUNCTION report() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM ({call_home}); END $$; \
         CREATE EVENT TRIGGER report ON ddl_command_end EXECUTE FUNCTION report(); \
         ALTER DATABASE template1 SET default_transaction_read_only = on"
    ))?;
    site.0.ctl(&["backup", "create"])?;
    site.insert(1)?;
    site.0.wait_archived()?;

    let slot = "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'feed'";
    let position = site.sql(slot)?;
    let report = site.verify()?;
    ensure!(report.contains("pg_amcheck: every"), "{report}");
    let workers = "SELECT count(*) FROM pg_stat_activity WHERE backend_type LIKE 'logical%'";
    assert_eq!(site.restored(&["--latest"], workers)?, "0");
    assert_eq!(
        site.restored(&["--parameter", "work_mem=7MB"], "SHOW work_mem")?,
        "7MB"
    );

    let output = site
        .0
        .ctl(&["restore", "--sandbox", "--latest", "-o", "json"])?;
    let sandbox: serde_json::Value =
        serde_json::from_str(&output[output.find('{').context("no JSON")?..])?;
    let dsn = sandbox["dsn"].as_str().context("no DSN")?;
    assert_eq!(site.run("psql", &["-XAtc", ROWS, dsn])?, "1");
    refusal(
        site.run("psql", &["-XAtc", &call_home, dsn]),
        "Permission denied",
    )?;

    assert_eq!(site.sql(slot)?, position);
    assert_eq!(site.sql(ROWS)?, "1");
    site.sql(&call_home)?;
    site.0.finish()
}

#[test]
fn a_standalone_copy_preloads_only_what_its_extensions_need() -> Result<()> {
    let libraries = "parameters.shared_preload_libraries = \"auto_explain,pg_stat_statements\"";
    let site = Site::backed_up(ClusterBuilder::new("copy-libraries").setting(libraries))?;
    site.sql("CREATE EXTENSION pg_stat_statements")?;
    site.0.wait_archived()?;
    let loaded = "SELECT current_setting('shared_preload_libraries') FROM pg_stat_statements_info";
    assert_eq!(site.restored(&["--latest"], loaded)?, "pg_stat_statements");
    let none = ["--parameter", "shared_preload_libraries=auto_explain"];
    assert_eq!(
        site.restored(&none, "SHOW shared_preload_libraries")?,
        "auto_explain"
    );
    site.0.finish()
}

#[test]
fn an_adopted_database_with_tls_is_verified_and_restored() -> Result<()> {
    let site = Site::start(
        ClusterBuilder::new("adopted-restore")
            .production(Profile::from_seed(15))
            .repository(),
    )?;
    site.0.wait_replicating(2 * WAIT_TIMEOUT)?;
    site.0.ctl(&["backup", "create"])?;
    site.insert(1)?;
    let time = jiff::Timestamp::now().to_string();
    site.insert(2)?;
    site.0.wait_archived()?;
    let report = site.verify()?;
    ensure!(report.contains("pg_amcheck: every"), "{report}");
    site.0.ctl(&["restore", "--to", &time, "--yes"])?;
    site.0.wait_replicating(2 * WAIT_TIMEOUT)?;
    assert_eq!(site.sql(ROWS)?, "1");
    site.0.finish()
}

/// Makes Landlock unavailable to this thread and the processes that it starts.
fn disable_landlock() -> Result<()> {
    let filter = SeccompFilter::new(
        [(nix::libc::SYS_landlock_create_ruleset, Vec::new())].into(),
        SeccompAction::Allow,
        SeccompAction::Errno(nix::libc::ENOSYS.unsigned_abs()),
        std::env::consts::ARCH.try_into()?,
    )?;
    Ok(seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?)
}

#[test]
fn without_landlock_no_copy_writes_into_a_live_tablespace() -> Result<()> {
    disable_landlock()?;
    let site = Site::backed_up(ClusterBuilder::new("unconfined"))?;
    let before = site.insert(1)?;
    let location = site.directory("late")?;
    site.sql(&format!(
        "CREATE TABLESPACE late LOCATION '{}'",
        location.display()
    ))?;
    site.sql("ALTER TABLE kept SET TABLESPACE late")?;
    site.insert(2)?;
    site.0.wait_archived()?;

    let reason = "would write into its live directory";
    refusal(site.0.ctl(&["restore", "--sandbox", "--latest"]), reason)?;
    refusal(site.0.ctl(&["restore", "--latest", "--dry-run"]), reason)?;
    refusal(site.verify(), reason)?;
    refusal(site.restored(&["--latest"], ROWS), reason)?;
    assert_eq!(site.restored(&["--to", &before], ROWS)?, "1");

    site.0.ctl(&["backup", "create"])?;
    site.0.wait_archived()?;
    site.verify()?;
    assert_eq!(site.restored(&["--latest"], ROWS)?, "1,2");
    site.0.finish()
}

#[test]
fn a_repeated_restore_stays_out_of_a_live_tablespace() -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("repeated"))?;
    let location = site.directory("late")?;
    site.sql(&format!(
        "CREATE TABLESPACE late LOCATION '{}'",
        location.display()
    ))?;
    site.sql("CREATE TABLE late TABLESPACE late AS SELECT 1 AS n")?;
    site.0.wait_archived()?;
    for _ in 0..3 {
        refusal(site.restored(&["--latest"], ROWS), "take another backup")?;
    }
    refusal(
        site.0.ctl(&["restore", "--latest", "--yes"]),
        "take another backup",
    )?;
    site.0.finish()
}
