//! The primary ends the sessions from a member's host once that host is lost, and not before.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::cluster::config::PASSWORD;
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::{Cluster, WAIT_TIMEOUT};

use crate::hosts::wait_sql;

const HOLDERS: &str = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 107";
/// Longer than a lost host keeps its sessions with the preset `lan`.
const OUTAGE: Duration = Duration::from_secs(18);

fn a_frozen_host_loses_its_locks_but_one_without_a_daemon_does_not(
    cluster: &mut Cluster,
) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let address = &cluster.members[primary].host.address;
    let conninfo = format!("host={address} port={POSTGRES_PORT} user=postgres password={PASSWORD}");
    // Like a pooler's transaction, it waits for its client. That exits when the pipe is dropped.
    let mut psql = cluster.members[standby].host.command(Path::new("psql"));
    let lock = "BEGIN; SELECT pg_advisory_xact_lock(107)";
    psql.args([&conninfo, "-X", "-c", lock, "-f", "-"]);
    let mut client = psql.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    wait_sql(cluster, primary, HOLDERS, "1")?;
    let keeps_its_lock = |cluster: &Cluster, fault: &str| {
        std::thread::sleep(OUTAGE);
        ensure!(cluster.sql(primary, HOLDERS)? == ["1"], "{fault}");
        Ok(())
    };

    cluster.members[standby].stop_daemon()?;
    keeps_its_lock(cluster, "the daemon hangs")?;
    cluster.members[standby].continue_daemon()?;
    cluster.members[standby].terminate_daemon()?;
    keeps_its_lock(cluster, "the daemon is stopped")?;
    cluster.members[standby].start()?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);

    cluster.members[standby].host.freeze()?;
    let released = wait_sql(cluster, primary, HOLDERS, "0");
    cluster.members[standby].host.thaw()?;
    client.wait()?;
    released
}
step!(a_frozen_host_loses_its_locks_but_one_without_a_daemon_does_not);
