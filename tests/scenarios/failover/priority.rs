//! The CPU priority of PostgreSQL's processes during and after a role change.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use rustix::process::{Pid, getpriority_process};

/// Blocks while the file `hold` exists.
const HOLDING: &str = "while test -e \"$0/hold\"; do sleep 0.05; done";

fn is_raised(pid: i32) -> bool {
    let group = fs::read_to_string(format!("/proc/{pid}/autogroup")).unwrap_or_default();
    group.contains("nice -") || getpriority_process(Pid::from_raw(pid)).is_ok_and(|nice| nice < 0)
}

/// The types of the processes with a raised priority, except for the daemon's own session.
fn raised(cluster: &Cluster, member: usize) -> BTreeSet<String> {
    let mut processes = cluster.members[member].postgres_processes();
    processes.retain(|(pid, title)| is_raised(*pid) && !title.contains("[local]"));
    let types = processes.iter().map(|(_, title)| {
        let child = title.strip_prefix("postgres: ");
        let process_type = child.and_then(|title| title.split_whitespace().nth(1));
        process_type.unwrap_or("postmaster").to_owned()
    });
    types.collect()
}

fn wait_raised(cluster: &Cluster, member: usize, expected: &[&str]) -> Result<()> {
    let what = format!("exactly {expected:?} have a raised priority");
    wait_until(&what, WAIT_TIMEOUT, || match raised(cluster, member) {
        found if found.iter().eq(expected) => Ok(()),
        found => Err(format!("{found:?}")),
    })
}

#[test]
fn priority_is_raised_only_while_a_switchover_makes_progress() -> Result<()> {
    let dir = tempfile::tempdir()?;
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755))?;
    let hold = dir.path().join("hold");
    fs::write(&hold, "")?;
    let config = format!(
        "\n[callbacks.before_stop]\ncommand = [\"/bin/sh\", \"-c\", '{HOLDING}', \"{}\"]\n\
         time_limit = \"20s\"\n",
        dir.path().display()
    );
    let cluster = ClusterBuilder::new("priority").config(&config).start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let target = (primary + 1) % 3;
    let wait_restored = || (0..3).try_for_each(|member| wait_raised(&cluster, member, &[]));
    wait_restored()?;

    let name = &cluster.members[target].name;
    let mut switchover = cluster.ctl_command(&["switchover", "--to", name, "--yes"])?;
    let mut switchover = switchover.spawn()?;
    wait_raised(&cluster, target, &["postmaster", "startup", "walreceiver"])?;
    wait_restored()?;
    ensure!(cluster.primaries() == [primary], "the hook did not block");

    fs::remove_file(&hold)?;
    ensure!(switchover.wait()?.success(), "the switchover failed");
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == target);
    wait_restored()?;
    cluster.finish()
}
