//! The binaries of a release.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config;
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, Member, programs};

/// A release that has been built.
pub struct Release {
    folder: PathBuf,
}

impl Release {
    /// Locates the release with a version such as `0_1_0`.
    pub fn find(version: &str) -> Result<Release> {
        let variable = format!("MATRIARCH_PROGRAMS_{version}");
        let folder = std::env::var_os(&variable).with_context(|| {
            format!("{variable} is not set: run `cargo xtask test --only upgrade`")
        })?;
        let folder = fs::canonicalize(folder).with_context(|| format!("resolve {variable}"))?;
        ensure!(
            folder.join("clusterd").canonicalize()?
                != programs::binary_path("clusterd")?.canonicalize()?,
            "{variable} names the binaries under test"
        );
        Ok(Release { folder })
    }

    /// The directory that holds the binaries.
    pub fn folder(&self) -> PathBuf {
        self.folder.clone()
    }

    /// Fails unless exactly the `expected` processes of a member run the release's binaries.
    pub fn require_running(&self, member: &Member, expected: &[&str]) -> Result<()> {
        let mut released = Vec::new();
        for (name, pid) in [
            ("daemon", member.daemon_pid()?),
            ("guard", member.guard_pid()?),
        ] {
            if fs::read_link(format!("/proc/{pid}/exe"))?.starts_with(&self.folder) {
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
    pub fn ctl(&self, cluster: &Cluster, arguments: &[&str]) -> Result<String> {
        let endpoints: Vec<_> = cluster.members.iter().map(Member::grpc).collect();
        let mut command = cluster.clients.command(&self.folder.join("clusterctl"));
        command.env("CLUSTERCTL_ENDPOINTS", endpoints.join(","));
        command
            .env("CLUSTERCTL_TOKEN", config::TOKEN)
            .args(arguments);
        Host::run(command)
    }
}
