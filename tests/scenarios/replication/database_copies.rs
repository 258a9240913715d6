//! A database that is copied while `pg_basebackup` runs must not yield a wrong standby or snapshot.

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;

const SENDER: &str =
    "SELECT pid FROM pg_stat_progress_basebackup WHERE phase = 'streaming database files'";

/// Suspends the next base backup of `source`, and meanwhile copies and then changes a database.
fn copy_during_base_backup(cluster: &Cluster, source: usize, name: &str) -> Result<()> {
    let wait = format!(
        "DO $$BEGIN WHILE NOT EXISTS ({SENDER}) LOOP PERFORM pg_stat_clear_snapshot(), pg_sleep(0.002); END LOOP; END$$; {SENDER}"
    );
    let pid = wait_until("a base backup", WAIT_TIMEOUT, || {
        cluster.sql(source, &wait).map_err(|it| it.to_string())
    })?;
    let pid = pid.last().context("the base backup has ended")?.parse()?;
    signal(pid, Signal::SIGSTOP)?;
    cluster.sql(
        source,
        &format!("CREATE DATABASE {name} TEMPLATE original STRATEGY FILE_COPY"),
    )?;
    cluster.sql_in(source, "original", "UPDATE t SET i = i + 1")?;
    cluster.sql(source, "CHECKPOINT")?;
    signal(pid, Signal::SIGCONT)
}

#[test]
fn a_snapshot_fails_and_a_clone_is_repeated() -> Result<()> {
    let mut cluster = ClusterBuilder::new("copied-meanwhile")
        .members(2, 1)
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = 1 - primary;
    cluster.sql(primary, "CREATE DATABASE original")?;
    // This keeps the backup running until it is suspended.
    cluster.sql(primary, "CREATE TABLE ballast WITH (fillfactor = 10) AS SELECT ''::char(450) FROM generate_series(1, 30000)")?;
    cluster.sql_in(primary, "original", "CREATE TABLE t AS SELECT 1 AS i")?;

    let name = cluster.members[standby].name.clone();
    let mut reinit = cluster.ctl_command(&["reinit", &name, "--yes"])?.spawn()?;
    copy_during_base_backup(&cluster, primary, "first")?;
    ensure!(reinit.wait()?.success());
    cluster.wait_replayed(cluster.wait_replicating(WAIT_TIMEOUT)?, WAIT_TIMEOUT)?;
    assert_eq!(cluster.sql_in(standby, "first", "TABLE t")?, ["1"]);
    let log = std::fs::read_to_string(cluster.members[standby].log())?;
    ensure!(
        log.contains("copied and then changed"),
        "the clone was not repeated"
    );

    cluster.members[standby].kill_host()?;
    cluster.sql(primary, "CREATE TABLE written_without_the_standby ()")?;
    let created = cluster.ctl(&["snapshot", "create", "--plain"])?;
    copy_during_base_backup(&cluster, primary, "second")?;
    let id = created
        .lines()
        .find_map(|it| it.strip_prefix("uuid = "))
        .context("no UUID")?;
    wait_until("the snapshot to fail", WAIT_TIMEOUT, || {
        let status = format!("{:?}", cluster.ctl(&["snapshot", "status", id]));
        status
            .contains("copied and then changed")
            .then_some(())
            .ok_or(status)
    })?;
    cluster.remove()
}
