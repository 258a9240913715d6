//! Failover on the production-like fixture, and failures reported by users of other HA tools.

mod fixture;
mod reported_files;
mod reported_replication;
mod slots;

use anyhow::Result;
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;

/// Waits until a query returns one row with the expected value.
fn wait_value(cluster: &Cluster, member: usize, query: &str, expected: &str) -> Result<()> {
    wait_until(query, WAIT_TIMEOUT, || match cluster.sql(member, query) {
        Ok(rows) if rows == [expected] => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

/// Waits until `clusterctl status` names a cause.
fn wait_status(cluster: &Cluster, cause: &str) -> Result<()> {
    wait_until(cause, WAIT_TIMEOUT, || {
        let status = cluster.status().unwrap_or_default();
        status.contains(cause).then_some(()).ok_or(status)
    })
}

/// Waits until the cluster is healthy and a new table reaches every member; returns the primary.
fn require_replication(cluster: &Cluster, table: &str) -> Result<usize> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(primary, &format!("CREATE TABLE {table} AS SELECT 1 AS id"))?;
    for member in 0..cluster.members.len() {
        wait_value(cluster, member, &format!("TABLE {table}"), "1")?;
    }
    Ok(primary)
}

/// Kills the primary while it has WAL that no standby received, and restarts it after the failover.
fn diverge(cluster: &mut Cluster, primary: usize) -> Result<()> {
    for pid in cluster.sql(
        primary,
        "SELECT pid FROM pg_stat_replication WHERE state = 'streaming'",
    )? {
        signal(pid.parse()?, Signal::SIGSTOP)?;
    }
    cluster.sql(
        primary,
        "SET synchronous_commit = local; CREATE TABLE diverged ()",
    )?;
    cluster.members[primary].kill_host()?;
    cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    cluster.start_all()
}
