//! A paused cluster undoes its own stops and leaves the operator's alone.

use anyhow::{Result, ensure};
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, holds_for, wait_until};
use nix::sys::signal::Signal;

use crate::drill::LEASE;

fn is_stopped(cluster: &Cluster, member: usize) -> Result<(), String> {
    let mut processes = cluster.members[member].postgres_processes();
    // The daemon also runs `postgres` to check its version and configuration.
    processes.retain(|(_, title)| title.starts_with("postgres: "));
    processes
        .is_empty()
        .then_some(())
        .ok_or(format!("{processes:?}"))
}

#[test]
fn a_pause_keeps_stopped_servers_stopped_and_survives_an_expired_lease() -> Result<()> {
    let mut cluster = ClusterBuilder::new("pause-stops").mode("sync").start()?;
    let primary = cluster.wait_stable_quorum(1, 2, WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    cluster.ctl(&["pause", "--yes"])?;

    cluster.isolate(primary)?;
    wait_until("the lease expires", WAIT_TIMEOUT, || {
        is_stopped(&cluster, primary)
    })?;
    cluster.members[primary].heal()?;
    ensure!(cluster.wait_stable_quorum(1, 2, WAIT_TIMEOUT)? == primary);

    // An immediate shutdown of the standby, and a fast one of the primary.
    for (member, mode) in [(standby, Signal::SIGQUIT), (primary, Signal::SIGINT)] {
        signal(cluster.members[member].postmaster_pid()?, mode)?;
        wait_until("it stops", WAIT_TIMEOUT, || is_stopped(&cluster, member))?;
    }
    cluster.members[standby].kill_daemon()?;
    cluster.members[standby].start()?;
    holds_for("both stay stopped", 2 * LEASE, || {
        is_stopped(&cluster, standby).and(is_stopped(&cluster, primary))
    })?;
    ensure!(cluster.primaries().is_empty());

    cluster.ctl(&["restart", &cluster.members[primary].name, "--yes"])?;
    ensure!(cluster.wait_primary(WAIT_TIMEOUT)? == primary);
    ensure!(is_stopped(&cluster, standby).is_ok());
    cluster.ctl(&["resume", "--yes"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}
