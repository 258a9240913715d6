//! Real hosts and stock PostgreSQL behavior: addresses, mounts, logging and configuration checks.

mod addresses;
mod configuration;
mod delta;
mod links;
mod logging;
mod mounts;
mod slow_disk;
mod takeover;
mod volumes;

use std::path::Path;

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, Member, WAIT_TIMEOUT, wait_until};

/// Retries until `attempt` succeeds.
pub fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    wait_until(what, WAIT_TIMEOUT, || {
        attempt().map_err(|error| format!("{error:#}"))
    })
}

pub fn wait_sql(cluster: &Cluster, member: usize, sql: &str, expected: &str) -> Result<()> {
    eventually(sql, || {
        let found = cluster.sql(member, sql)?;
        ensure!(found == [expected], "{found:?}, expected {expected}");
        Ok(())
    })
}

/// Waits until `clusterctl status` does or does not contain a text.
pub fn wait_status(cluster: &Cluster, text: &str, is_shown: bool) -> Result<()> {
    eventually(&format!("status shows {text:?}: {is_shown}"), || {
        let status = cluster.status()?;
        ensure!(status.contains(text) == is_shown, "{status}");
        Ok(())
    })
}

/// Runs a `clusterctl` command that must fail with this text.
fn refused(cluster: &Cluster, arguments: &[&str], text: &str) -> Result<()> {
    let result = cluster.ctl(arguments).map_err(|error| format!("{error:#}"));
    ensure!(
        result.as_ref().is_err_and(|error| error.contains(text)),
        "{arguments:?}: {result:?}"
    );
    Ok(())
}

pub fn set(cluster: &Cluster, assignments: &[&str]) -> Result<String> {
    cluster.ctl(&[&["settings", "set", "--yes"], assignments].concat())
}

/// Runs a script as root on a member's host, in its volume.
fn shell(member: &Member, script: &str) -> Result<String> {
    let mut command = member.host.command(Path::new("sh"));
    command
        .args(["-ec", script])
        .env("PGDATA", member.data_dir())
        .current_dir(member.volume());
    Host::run(command)
}
