//! `stop` and `start` for the whole cluster.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, orphans};

use crate::hosts::{eventually, wait_sql};

/// The output of `status`, whatever its exit code.
fn status(cluster: &Cluster) -> Result<String> {
    let output = orphans::output(&mut cluster.ctl_command(&["status"])?)?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Commands and metrics name the stop, and do not take it for a fault.
fn require_stop_is_named(cluster: &Cluster, member: usize) -> Result<()> {
    for command in [
        &["query", "--command", "SELECT 1"][..],
        &["backup", "create"],
        &["wait", "--healthy", "--timeout", "1s"],
    ] {
        let error = cluster.ctl(command).err().map(|it| format!("{it:#}"));
        let text = error.unwrap_or_default();
        ensure!(
            text.contains("the cluster is stopped") && text.contains("`clusterctl start`"),
            "{command:?}: {text}"
        );
    }
    let output = orphans::output(&mut cluster.ctl_command(&["dr", "status"])?)?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(
        text.contains("latest commit known to be archived") && !text.contains("unknown end"),
        "{text}"
    );
    let metrics = cluster.get(member, "/metrics")?.body;
    let is_flag = |line: &str| line.starts_with("clusterd_stopped") && line.ends_with(" 1");
    ensure!(metrics.lines().any(is_flag), "{metrics}");
    Ok(())
}

/// Stops the cluster, cuts the power, and starts it with the members in `back`.
fn weekend(cluster: &mut Cluster, back: &[usize]) -> Result<()> {
    let report = cluster.ctl(&["stop", "--yes", "--reason", "weekend"])?;
    for member in &mut cluster.members {
        ensure!(report.contains(&member.name), "{report}");
        member.kill_host()?;
    }
    for member in back {
        cluster.members[*member].start()?;
    }
    eventually("the status of a stopped cluster", || {
        let text = status(cluster)?;
        ensure!(text.contains("stopped on purpose"), "{text}");
        Ok(())
    })?;
    eventually("answers that name the stop", || {
        require_stop_is_named(cluster, back[0])
    })?;
    for member in back {
        ensure!(cluster.sql(*member, "SELECT 1").is_err(), "a server runs");
    }
    cluster.ctl(&["start", "--timeout", "2min"]).map(drop)
}

#[test]
fn a_stopped_cluster_stays_stopped_and_any_majority_starts_it_without_loss() -> Result<()> {
    let mut cluster = ClusterBuilder::standard("stop-start").start()?;
    cluster.enable_backups()?;
    cluster.wait_healthy()?;
    let first = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standbys = [(first + 1) % 3, (first + 2) % 3];
    cluster.sql(
        first,
        "CREATE UNLOGGED TABLE cache AS SELECT 'kept' AS note",
    )?;
    cluster.ctl(&["stop", "--dry-run"])?;
    weekend(&mut cluster, &[standbys[0], standbys[1], first])?;
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == first,
        "the primary changed"
    );
    wait_sql(&cluster, first, "SELECT note FROM cache", "kept")?;

    // Without unlogged tables, nobody waits for the former primary.
    cluster.sql(first, "DROP TABLE cache")?;
    cluster.sql(first, "CREATE TABLE friday AS SELECT 'last' AS note")?;
    cluster.wait_healthy()?;
    weekend(&mut cluster, &standbys)?;
    let second = cluster.wait_streaming(1, WAIT_TIMEOUT)?;
    wait_sql(&cluster, second, "SELECT note FROM friday", "last")?;

    // The former primary is still down. A scheduled backup may be running, which refuses the stop.
    eventually("the stop", || cluster.ctl(&["stop", "--yes"]).map(drop))?;
    cluster.members[first].start()?;
    cluster.ctl(&["start", "--timeout", "2min"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let history = cluster.ctl(&["history"])?;
    ensure!(
        history.contains("cluster-stopped") && !history.contains("primary-lost"),
        "{history}"
    );
    cluster.finish()
}
