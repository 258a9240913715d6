//! A new primary is ready for work: its replay backlog is reported in advance, autovacuum gets its
//! counts back, and its standbys load its hot blocks.

use anyhow::{Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

use super::{ctl, eventually, wait_check};

#[test]
fn a_replay_backlog_is_reported_and_a_new_primary_analyzes_its_tables() -> Result<()> {
    let mut cluster = ClusterBuilder::new("new-primary").make()?;
    for member in 0..3 {
        cluster.edit_config(
            member,
            "[postgres]\n",
            "[postgres]\nanalyze_delay = \"1s\"\nprewarm = true\nprewarm_interval = \"3s\"\n",
        )?;
    }
    cluster.start_all()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let new = (old + 1) % 3;
    let name = cluster.members[new].name.clone();
    cluster.ctl(&["settings", "set", "--yes", "rto=1s"])?;
    wait_check(&cluster, &name, "replay-backlog", "passed", "")?;

    cluster.sql(new, "SELECT pg_wal_replay_pause()::text")?;
    // Autovacuum itself never reaches these thresholds.
    cluster.sql(
        old,
        "CREATE TABLE t WITH (autovacuum_analyze_threshold = 1000000, \
         autovacuum_vacuum_threshold = 1000000) AS SELECT generate_series(1, 500) i",
    )?;
    cluster.sql(old, "DELETE FROM t WHERE i <= 100")?;
    let write = "SELECT pg_logical_emit_message(true, 'test', repeat('x', 20000000))::text";
    cluster.sql(old, write)?;
    eventually("the backlog is reported", || {
        let doctor = ctl(&cluster, &["doctor", "-o", "tsv"])?;
        let row = format!("{name}\treplay-backlog\twarning\t");
        ensure!(doctor.stdout.contains(&row), "{doctor:?}");
        let metrics = cluster.get(new, "/metrics")?.body;
        let is_warning = |line: &str| {
            line.starts_with("clusterd_check_warning{check=\"replay-backlog\"")
                && line.ends_with(" 1")
        };
        ensure!(metrics.lines().any(is_warning), "{metrics}");
        Ok(())
    })?;
    cluster.sql(new, "SELECT pg_wal_replay_resume()::text")?;
    wait_check(&cluster, &name, "replay-backlog", "passed", "")?;

    cluster.ctl(&["switchover", "--candidate", &name, "--yes"])?;
    eventually("the new primary has counted the dead rows", || {
        let query = "SELECT n_dead_tup::text FROM pg_stat_user_tables WHERE relname = 't'";
        let dead = cluster.sql(new, query)?;
        ensure!(dead == ["100"], "{dead:?}");
        Ok(())
    })?;

    let old = &cluster.members[old];
    eventually("the former primary loads its successor's blocks", || {
        let log = std::fs::read_to_string(old.log())?;
        let source = format!("primary={name} ");
        let mut passes = log.lines().filter(|line| line.contains(&source));
        let has_loaded = |line: &str| {
            line.split_once("loaded_blocks=")
                .is_some_and(|(_, count)| !count.starts_with('0'))
        };
        ensure!(passes.any(has_loaded), "no pass has loaded a block");
        Ok(())
    })?;
    wait_check(&cluster, &old.name, "prewarm", "passed", "")?;
    cluster.finish()
}
