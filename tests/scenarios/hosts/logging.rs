//! PostgreSQL's logging options, and rotation of the default log.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

use super::{eventually, set, shell, wait_sql, wait_status};

/// Logs what PostgreSQL logs for a cancelled wait.
const WARN: &str = "DO $$ BEGIN RAISE WARNING 'canceling wait for synchronous replication'; END $$";

/// `None` while the count is unknown.
fn cancelled_waits(cluster: &Cluster) -> Result<Option<u64>> {
    let metrics = cluster.get(0, "/metrics")?.body;
    let line = metrics
        .lines()
        .find(|line| line.starts_with("clusterd_sync_cancelled_waits_total"));
    Ok(line.and_then(|line| line.rsplit(' ').next()?.parse().ok()))
}

fn wait_count(cluster: &Cluster, expected: Option<u64>) -> Result<()> {
    eventually("the number of cancelled waits", || {
        let found = cancelled_waits(cluster)?;
        ensure!(found == expected, "{found:?}, expected {expected:?}");
        Ok(())
    })
}

#[test]
fn the_default_log_is_capped_and_read_across_rotation() -> Result<()> {
    let cluster = ClusterBuilder::new("log-cap").members(1, 0).start()?;
    let member = &cluster.members[cluster.wait_primary(WAIT_TIMEOUT)?];
    let flood =
        "DO $$ BEGIN FOR i IN 1..900 LOOP RAISE LOG '%', repeat('x', 100000); END LOOP; END $$";
    for statement in [WARN, flood, WARN] {
        cluster.sql(0, statement)?;
    }
    eventually("the log is rotated", || {
        let size = |suffix: &str| {
            let file = member
                .state_dir()
                .join(format!("postgres/postgresql.log{suffix}"));
            file.metadata().map_or(0, |file| file.len())
        };
        let sizes = ["", ".1", ".4"].map(size);
        ensure!(
            sizes[0] <= 16 << 20 && sizes[1] > 0 && sizes[2] == 0,
            "{sizes:?}"
        );
        Ok(())
    })?;
    wait_count(&cluster, Some(2))?;
    cluster.sql(
        0,
        "CREATE ROLE quiet; ALTER ROLE quiet SET log_min_messages = error",
    )?;
    wait_count(&cluster, None)?;
    cluster.finish()
}

#[test]
fn the_collector_works_and_a_failed_start_names_its_cause() -> Result<()> {
    let cluster = ClusterBuilder::new("collector")
        .members(1, 0)
        .setting("parameters.logging_collector = \"on\"")
        .start()?;
    let member = &cluster.members[cluster.wait_primary(WAIT_TIMEOUT)?];
    for format in ["csvlog", "jsonlog"] {
        set(&cluster, &[&format!("parameters.log_destination={format}")])?;
        wait_sql(&cluster, 0, "SHOW log_destination", format)?;
        // A missing directory fails the start after the log has moved to the collector.
        let missing = if format == "csvlog" {
            "pg_replslot"
        } else {
            "pg_twophase"
        };
        shell(member, &format!("mv \"$PGDATA/{missing}\" ."))?;
        member.kill_postmaster()?;
        wait_status(
            &cluster,
            &format!("could not open directory \"{missing}\""),
            true,
        )?;
        shell(member, &format!("mv {missing} \"$PGDATA\""))?;
        cluster.wait_primary(WAIT_TIMEOUT)?;
    }
    eventually("a warning in the collector's file is counted", || {
        cluster.sql(0, WARN)?;
        ensure!(cancelled_waits(&cluster)? > Some(0));
        Ok(())
    })?;
    cluster.finish()
}
