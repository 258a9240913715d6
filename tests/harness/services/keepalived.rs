//! Runs keepalived with the shipped configuration, so that a virtual IP address follows the
//! primary.

use std::path::Path;
use std::process::{Child, Stdio};

use anyhow::{Context, Result};

use crate::cluster::Cluster;
use crate::cluster::host::log_file;

/// The virtual IP address.
pub const ADDRESS: &str = "10.77.0.100";

/// One keepalived process on each host.
#[derive(Debug)]
pub struct Keepalived {
    children: Vec<Child>,
}

impl Keepalived {
    /// Starts keepalived on every host with `config/keepalived.conf` and [`ADDRESS`].
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/keepalived.conf");
        let shipped = std::fs::read_to_string(&shipped).context("read config/keepalived.conf")?;
        // The check runs as `nobody`, who may be unable to reach the build directory.
        let clusterctl = cluster.folder.join("clusterctl");
        std::fs::copy(crate::programs::binary_path("clusterctl")?, &clusterctl)
            .context("copy clusterctl")?;
        let mut children = Vec::new();
        for member in &cluster.members {
            let http = format!("{}:8008", member.host.address);
            let text = shipped
                .replace("10.0.0.100", ADDRESS)
                .replace("/usr/bin/clusterctl", &clusterctl.to_string_lossy())
                .replace("127.0.0.1:8008", &http);
            let path_for = |suffix: &str| {
                cluster
                    .folder
                    .join(format!("keepalived-{}{suffix}", member.name))
            };
            std::fs::write(path_for(".conf"), text).context("write keepalived.conf")?;
            let output = log_file(&path_for(".log"))?;
            let mut command = member.host.command(Path::new("/usr/sbin/keepalived"));
            command.args(["--vrrp", "--dont-fork", "--log-console", "--log-detail"]);
            command.arg("--use-file").arg(path_for(".conf"));
            command.arg("--pid").arg(path_for(".pid"));
            command.arg("--vrrp_pid").arg(path_for(".vrrp.pid"));
            command
                .stdin(Stdio::null())
                .stdout(output.try_clone()?)
                .stderr(output);
            children.push(command.spawn().context("start keepalived")?);
        }
        Ok(Self { children })
    }
}

impl Drop for Keepalived {
    fn drop(&mut self) {
        for child in &mut self.children {
            // On failure, it is killed with the cluster.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
