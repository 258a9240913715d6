//! Cleans up after a cluster with a shell script that is started first and runs when its stdin
//! closes: when the cluster is dropped, or when the test is killed.
//!
//! There is no other cleanup, so the path taken after a crash is exercised by every test.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};

/// `$1` is the cgroup, `$2` the namespace prefix and `$3` the cluster's directory.
const SCRIPT: &str = r#"
cat >/dev/null
# Under cgroup v1, a write limit would apply to the next user of the loop device.
grep "^/dev/loop[0-9]* $3/" /proc/mounts | cut -d' ' -f1 | while read -r device; do
  echo "$(mountpoint -x "$device") 0" >/sys/fs/cgroup/blkio/blkio.throttle.write_bps_device
done
# Thaw first: a process that writes to a frozen disk cannot be killed.
grep " $3/" /proc/mounts | cut -d' ' -f2 | while read -r mount; do fsfreeze -u "$mount"; done
if [ -d "$1" ]; then
  turn=0
  while grep -q 'populated 1' "$1/cgroup.events" && [ $turn -lt 400 ]; do
    echo 1 >"$1/cgroup.kill"; sleep 0.05; turn=$((turn + 1))
  done
  find "$1" -depth -type d -exec rmdir {} \;
fi
# A killed container leaves lock files and, on hybrid systems, its cgroup v1 groups.
older="/sys/fs/cgroup/systemd/$2"
[ -d "$older" ] && find "$older" -depth -type d -exec rmdir {} \;
for root in "$3"/*/root; do
  [ -d "$root" ] && rm -f "/run/systemd/nspawn/locks/inode-$(stat -c %d:%i "$root")"
done
rmdir "/run/systemd/nspawn/propagate/$2"-*
# A killed postmaster leaves its System V segment; its ID is on line 7 of postmaster.pid.
for file in "$3"/*/volume/data*/postmaster.pid; do
  [ -f "$file" ] && ipcrm -m "$(sed -n 7p "$file" | tr -s ' ' | sed 's/^ //' | cut -d' ' -f2)"
done
for space in $(ip netns list 2>/dev/null | cut -d' ' -f1 | grep "^$2-"); do
  ip netns delete "$space"
done
grep " $3[/ ]" /proc/mounts | cut -d' ' -f2 | sort -r | while read -r mount; do umount -l "$mount"; done
case "$3" in */mt[0-9]*) rm -rf "$3" ;; esac
"#;

/// The cleanup process of one cluster.
#[derive(Debug)]
pub struct Reaper {
    child: Child,
}

impl Reaper {
    /// Starts the process. It cleans up when this value is dropped.
    pub fn start(group: &Path, prefix: &str, folder: &Path) -> Result<Self> {
        let child = script(group, prefix, folder)
            .stdin(Stdio::piped())
            .spawn()
            .context("start the reaper")?;
        Ok(Self { child })
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        // An error means that it has already exited.
        let _ = self.child.wait();
    }
}

fn script(group: &Path, prefix: &str, folder: &Path) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-c", SCRIPT, "cleaner"])
        .arg(group)
        .arg(prefix)
        .arg(folder);
    // A separate process group keeps Ctrl-C from reaching it.
    command
        .process_group(0)
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command
}

/// Cleans up after dead test processes whose reaper was killed too.
pub fn sweep() -> Result<()> {
    let root = cgroup_root()?;
    for entry in fs::read_dir(&root)
        .context("list control groups")?
        .flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(pid) = name
            .strip_prefix("mt")
            .and_then(|rest| rest.split('-').next())
        else {
            continue;
        };
        if pid.parse::<u32>().is_ok() && !Path::new("/proc").join(pid).exists() {
            script(&entry.path(), &name, &scratch().join(&name))
                .stdin(Stdio::null())
                .status()
                .context("run the reaper")?;
        }
    }
    Ok(())
}

/// The parent of the clusters' directories: `MATRIARCH_SCRATCH`, or /tmp. Must be short, because
/// socket paths are limited in length.
pub fn scratch() -> PathBuf {
    std::env::var_os("MATRIARCH_SCRATCH").map_or_else(|| "/tmp".into(), PathBuf::from)
}

/// The mount point of cgroup v2, which is one level deeper on hybrid systems.
pub fn cgroup_root() -> Result<PathBuf> {
    for path in ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"] {
        let path = PathBuf::from(path);
        if path.join("cgroup.controllers").exists() {
            return Ok(path);
        }
    }
    bail!("cgroup v2 is not mounted below /sys/fs/cgroup; it is required to kill and freeze hosts")
}
