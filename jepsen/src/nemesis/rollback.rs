//! Rolls a member's data or Raft log back, as restoring a VM snapshot would, or wipes its disk.
//!
//! A member whose Raft log was rolled back must not vote, so an operator replaces it.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, Member, WAIT_TIMEOUT, wait_until};

use super::Fault;

/// Time allowed for a restarted member to become available.
const RESTART_TIMEOUT: Duration = Duration::from_secs(40);
/// How long clients write before the older copy is restored.
const COPY_AGE: Duration = Duration::from_secs(2);
/// Marker file for a member that must be replaced.
const LOST_MARKER: &str = "lost";

/// Restores an older copy or wipes the disk, and leaves the host down.
///
/// # Errors
/// The member did not restart after the copy was taken, so the copy would not be stale.
pub fn begin(fault: Fault, cluster: &mut Cluster, target: usize) -> Result<()> {
    let member = &cluster.members[target];
    let directory = match fault {
        Fault::WipeDisk => {
            mark(member)?;
            return cluster.members[target].wipe_disk();
        }
        Fault::OldData => member.data_dir(),
        _ => member.state_dir().join("raft"),
    };
    let older = directory.with_extension("older");
    cluster.members[target].kill_host()?;
    copy(&directory, &older)?;
    cluster.members[target].start()?;
    let restarted = wait_until("the member to become available", RESTART_TIMEOUT, || {
        let serves = |path: &str| {
            cluster
                .get(target, path)
                .is_ok_and(|response| response.status == 200)
        };
        if serves("/replica") || serves("/primary") {
            Ok(())
        } else {
            Err(cluster.describe())
        }
    });
    if let Err(error) = restarted {
        return remove(&older).and(Err(error));
    }
    std::thread::sleep(COPY_AGE);
    let member = &mut cluster.members[target];
    member.kill_host()?;
    remove(&directory)?;
    fs::rename(&older, &directory).context("could not restore the older copy")?;
    match fault {
        Fault::OldData => Ok(()),
        _ => mark(member),
    }
}

/// Replaces the members that cannot rejoin by themselves, as an operator would.
///
/// # Errors
/// The cluster rejects the replacement.
pub fn replace_lost(cluster: &mut Cluster) -> Result<()> {
    for index in 0..cluster.members.len() {
        let member = &mut cluster.members[index];
        let (name, mark) = (member.name.clone(), member.folder.join(LOST_MARKER));
        if !mark.exists() {
            continue;
        }
        member.wipe_disk()?;
        member.start()?;
        // The request is rejected while the others still consider the lost member their leader.
        wait_until(
            "the member replacement to be accepted",
            WAIT_TIMEOUT,
            || {
                let result = cluster.ctl(&["members", "replace", &name, "--yes"]);
                result.map(drop).map_err(|error| format!("{error:#}"))
            },
        )?;
        fs::remove_file(mark).context("could not remove the replacement marker")?;
    }
    Ok(())
}

fn mark(member: &Member) -> Result<()> {
    fs::write(member.folder.join(LOST_MARKER), "").context("could not write the replacement marker")
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(from).arg(to);
    Host::run(copy).map(drop)
}

fn remove(folder: &Path) -> Result<()> {
    fs::remove_dir_all(folder).with_context(|| format!("could not remove {}", folder.display()))
}
