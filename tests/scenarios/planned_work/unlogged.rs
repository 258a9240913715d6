//! Unlogged tables and sequences survive what a clean restart survives.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

const CREATE: &str = "CREATE UNLOGGED TABLE sessions (id serial, place point); \
    CREATE INDEX ON sessions USING gist (place); \
    INSERT INTO sessions (place) SELECT point(i, i) FROM generate_series(1, 1000) i";

const CONTENTS: &str =
    "SELECT count(*) || ' ' || (nextval('sessions_id_seq') > 1000) FROM sessions";

/// Requires that `primary` is the primary again, with its rows.
fn require_kept(cluster: &Cluster, primary: usize, after: &str) -> Result<()> {
    let found = cluster.wait_replicating(WAIT_TIMEOUT)?;
    ensure!(found == primary, "the primary changed in {after}");
    let contents = cluster.sql(primary, CONTENTS)?;
    ensure!(contents == ["1000 true"], "after {after}: {contents:?}");
    Ok(())
}

fn restarts_keep_unlogged_tables_and_a_switchover_names_them(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let name = cluster.members[primary].name.clone();
    cluster.sql(primary, CREATE)?;
    cluster.ctl(&["restart", &name, "--yes"])?;
    require_kept(cluster, primary, "a restart")?;
    let status = cluster.ctl(&["status"])?;
    ensure!(status.contains("data loss: none"), "{status}");

    cluster.ctl(&["settings", "set", "parameters.max_files_per_process=900"])?;
    cluster.ctl(&["restart", "--pending", "--yes", "--timeout", "5min"])?;
    require_kept(cluster, primary, "a rolling restart")?;
    ensure!(cluster.sql(primary, "SHOW max_files_per_process")? == ["900"]);

    let plan = cluster.ctl(&["switchover", "--dry-run"])?;
    ensure!(plan.contains("emptied: postgres.public.sessions"), "{plan}");
    cluster.ctl(&["switchover", "--yes"])?;
    wait_until("the account of the switchover", WAIT_TIMEOUT, || {
        let status = cluster.ctl(&["status"]).map_err(|it| format!("{it:#}"))?;
        let is_named = status.contains("data loss: unlogged tables");
        is_named.then_some(()).ok_or(status)
    })?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(primary, "DROP TABLE sessions").map(drop)
}
step!(restarts_keep_unlogged_tables_and_a_switchover_names_them);

/// In `strict` mode the standbys have every commit, so one could be promoted before the primary is back.
#[test]
fn unlogged_tables_survive_a_shutdown_of_all_hosts_whose_primary_starts_last() -> Result<()> {
    let mut cluster = ClusterBuilder::new("unlogged-stop")
        .mode("strict")
        .start()?;
    let primary = cluster.wait_stable_quorum(1, 2, WAIT_TIMEOUT)?;
    cluster.sql(primary, CREATE)?;
    let order = [(primary + 1) % 3, (primary + 2) % 3, primary];
    for member in order {
        let endpoint = cluster.members[member].grpc();
        cluster.ctl(&["--endpoints", &endpoint, "local", "leave", "--yes"])?;
    }
    wait_until("the release", WAIT_TIMEOUT, || {
        let history = cluster
            .ctl(&["history", "-o", "json"])
            .map_err(|it| format!("{it:#}"))?;
        history.contains("all-stopped").then_some(()).ok_or(history)
    })?;
    for member in order {
        cluster.members[member].kill_host()?;
    }
    for member in &order[..2] {
        cluster.members[*member].start()?;
    }
    wait_until("the wait for the primary", WAIT_TIMEOUT, || {
        let logs = order.map(|it| std::fs::read_to_string(cluster.members[it].log()));
        let is_waiting = logs
            .iter()
            .flatten()
            .any(|it| it.contains("awaiting-restart"));
        is_waiting.then_some(()).ok_or(String::new())
    })?;
    cluster.members[primary].start()?;
    require_kept(&cluster, primary, "a shutdown of all hosts")?;
    cluster.finish()
}
