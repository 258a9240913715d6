//! A mount namespace for each host, with its own `/etc/hosts` and Debian's PostgreSQL directories.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::dns_name;
use crate::cluster::host::Host;
use crate::reaper::scratch;

/// Sets up a namespace and keeps it alive until stdin closes. `$1` is the cluster's directory, `$2`
/// the host's `/etc/postgresql`, and `$3` the directory of all clusters.
const HOLDER: &str = r#"
# A copy of another cluster's disk would stay mounted through that cluster's power cut.
grep " $3/mt[0-9]" /proc/mounts | grep -v " $1[/ ]" | cut -d' ' -f2 | sort -r | xargs -r umount -lq
set -e
mount --bind "$1/hosts" /etc/hosts
mount --bind "$2" /etc/postgresql
for directory in /run/postgresql /var/log/postgresql; do
  [ -d $directory ] || install -d -o postgres -g postgres $directory
  mount -t tmpfs matriarch-test $directory
done
echo ready
exec cat
"#;

/// The processes that keep the namespaces alive while a host is down.
#[derive(Debug, Default)]
pub(crate) struct MountNamespaces(Vec<Child>);

/// The directory that a host sees as `/etc/postgresql`.
pub(super) fn config_dir(cluster_dir: &Path, host: &Host) -> PathBuf {
    cluster_dir.join(&host.name).join("etc")
}

/// A host's entry in `/etc/hosts`. As on cloud hosts, the reverse lookup does not return the
/// configured name.
pub(super) fn hosts_line(Host { name, address, .. }: &Host) -> String {
    format!("{address} vm-{name}.test {}", dns_name(name))
}

impl MountNamespaces {
    /// Gives each host a namespace. Must run before any disk is mounted.
    pub(crate) fn create(cluster_dir: &Path, hosts: &mut [&mut Host]) -> Result<Self> {
        // Disks mounted or unmounted below a shared mount propagate to the hosts.
        let mut share = Command::new("mount");
        share.args(["--bind", "--make-private", "--make-shared"]);
        share.arg(cluster_dir).arg(cluster_dir);
        Host::run(share)?;
        let mut names = "127.0.0.1 localhost\n".to_owned();
        for host in hosts.iter() {
            names.push_str(&hosts_line(host));
            names.push('\n');
        }
        fs::write(cluster_dir.join("hosts"), names).context("write the hosts file")?;
        let mut namespaces = Self::default();
        for host in hosts {
            let config_dir = config_dir(cluster_dir, host);
            fs::create_dir_all(&config_dir).context("create a host's /etc/postgresql")?;
            let mut holder = Command::new("unshare")
                .args([
                    "--mount",
                    "--propagation=slave",
                    "sh",
                    "-c",
                    HOLDER,
                    "holder",
                ])
                .args([cluster_dir, &config_dir, &scratch()])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .context("start unshare")?;
            host.mounts = Some(format!("/proc/{}/ns/mnt", holder.id()));
            let output = holder.stdout.take();
            namespaces.0.push(holder);
            let mut line = String::new();
            BufReader::new(output.context("no pipe from unshare")?).read_line(&mut line)?;
            ensure!(
                line == "ready\n",
                "could not set up the mounts of {}",
                host.name
            );
        }
        Ok(namespaces)
    }
}

impl Drop for MountNamespaces {
    fn drop(&mut self) {
        for holder in &mut self.0 {
            // Waiting closes its stdin, which ends it.
            let _ = holder.wait();
        }
    }
}
