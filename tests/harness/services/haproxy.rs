//! Runs HAProxy in front of the cluster.

use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::cluster::Cluster;
use crate::cluster::host::log_file;
use crate::wait::wait_until;

/// Port for writes.
pub const WRITE_PORT: u16 = 5000;
/// Port for reads.
pub const READ_PORT: u16 = 5001;

/// A running HAProxy on the clients' host.
#[derive(Debug)]
pub struct Proxy {
    child: Child,
}

impl Proxy {
    /// Starts HAProxy with `config/haproxy.cfg`, its server lines replaced by the cluster's
    /// members.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/haproxy.cfg");
        let shipped = std::fs::read_to_string(&shipped).context("read config/haproxy.cfg")?;
        Self::start_with(cluster, &shipped)
    }

    /// Starts HAProxy with another configuration, which must also listen on [`WRITE_PORT`].
    pub fn start_with(cluster: &Cluster, configuration: &str) -> Result<Self> {
        let file = cluster.folder.join("haproxy.cfg");
        std::fs::write(&file, with_servers(configuration, cluster)).context("write haproxy.cfg")?;
        let program = ["/usr/sbin/haproxy", "/usr/bin/haproxy"]
            .into_iter()
            .find(|path| Path::new(path).exists())
            .context("HAProxy is not installed (cargo xtask setup)")?;
        let log = cluster.folder.join("haproxy.log");
        let output = log_file(&log)?;
        let mut command = cluster.clients.command(Path::new(program));
        command.arg("-db").arg("-f").arg(&file);
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let mut child = command.spawn().context("start HAProxy")?;
        wait_until("HAProxy listens", Duration::from_secs(10), || {
            if let Ok(Some(status)) = child.try_wait() {
                return Err(format!(
                    "{status}: {}",
                    crate::cluster::logs::tail(&log, 10)
                ));
            }
            let connect = async {
                tokio::net::TcpStream::connect(("127.0.0.1", WRITE_PORT))
                    .await
                    .map(drop)
            };
            cluster.run(connect).map_err(|error| error.to_string())
        })?;
        if child.try_wait()?.is_some() {
            bail!("HAProxy exited: {}", crate::cluster::logs::tail(&log, 10));
        }
        Ok(Self { child })
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // On failure, it is killed with the cluster.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Replaces each group of `server` lines with one line per member, keeping the first line's
/// options.
fn with_servers(shipped: &str, cluster: &Cluster) -> String {
    let mut text = String::new();
    let mut is_in_group = false;
    for line in shipped.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if words.first() != Some(&"server") || words.last() == Some(&"backup") {
            is_in_group = false;
            text.push_str(line);
            text.push('\n');
            continue;
        }
        if is_in_group {
            continue;
        }
        is_in_group = true;
        let options = words.get(3..).unwrap_or_default().join(" ");
        for member in cluster.members.iter().filter(|member| !member.is_witness) {
            let address = &member.host.address;
            text.push_str(&format!(
                "    server {} {address}:5432 {options}\n",
                member.name
            ));
        }
    }
    text
}
