//! The binaries of the previous release.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config;
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, Member, programs};

/// The directory that holds them.
pub fn folder() -> Result<PathBuf> {
    let folder = std::env::var_os("MATRIARCH_EARLIER_PROGRAMS")
        .context("MATRIARCH_EARLIER_PROGRAMS is not set: run `cargo xtask test --only upgrade`")?;
    let folder = fs::canonicalize(folder).context("resolve MATRIARCH_EARLIER_PROGRAMS")?;
    ensure!(
        folder.join("clusterd").canonicalize()?
            != programs::binary_path("clusterd")?.canonicalize()?,
        "MATRIARCH_EARLIER_PROGRAMS names the binaries under test"
    );
    Ok(folder)
}

/// Fails unless exactly the `expected` processes of a member run the release's binaries.
pub fn require_running(member: &Member, expected: &[&str]) -> Result<()> {
    let mut released = Vec::new();
    for (name, pid) in [
        ("daemon", member.daemon_pid()?),
        ("guard", member.guard_pid()?),
    ] {
        if fs::read_link(format!("/proc/{pid}/exe"))?.starts_with(folder()?) {
            released.push(name);
        }
    }
    ensure!(
        released == expected,
        "{} runs the released {released:?}, expected {expected:?}",
        member.name
    );
    Ok(())
}

/// Runs the release's `clusterctl`.
pub fn ctl(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let endpoints: Vec<_> = cluster.members.iter().map(Member::grpc).collect();
    let mut command = cluster.clients.command(&folder()?.join("clusterctl"));
    command.env("CLUSTERCTL_ENDPOINTS", endpoints.join(","));
    command
        .env("CLUSTERCTL_TOKEN", config::TOKEN)
        .args(arguments);
    Host::run(command)
}
