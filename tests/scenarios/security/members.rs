//! Rotation of the cluster secret, and the access of a removed member.

use anyhow::{Result, ensure};
use cluster_tests::cluster::config::SECRET;
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, ClusterBuilder, Member, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;

use crate::drill::Drill;

const NEW_SECRET: &str = "the-rotated-secret-0123456789";
const READY: &str = "clusterd is ready";
/// From then on, members remember who was removed.
const RECORDED: &str = "every member supports feature version";

fn times_logged(members: &[Member], text: &str) -> usize {
    let count = |member: &Member| {
        let log = std::fs::read_to_string(member.log()).unwrap_or_default();
        log.matches(text).count()
    };
    members.iter().map(count).sum()
}

fn wait_logged(cluster: &Cluster, text: &str, more_than: usize) -> Result<()> {
    wait_until(text, WAIT_TIMEOUT, || {
        match times_logged(&cluster.members, text) {
            times if times > more_than => Ok(()),
            times => Err(format!("logged {times} times")),
        }
    })
}

fn secrets(current: &str, alternate: &str) -> String {
    format!("cluster_secret = \"{current}\"\nalternate_cluster_secret = \"{alternate}\"")
}

#[test]
fn cluster_secret_is_rotated_under_load_without_a_failover() -> Result<()> {
    let wanted = ClusterBuilder::new("rotate-secret").members(2, 1);
    let cluster = wanted.start()?;
    let drill = Drill::begin(&cluster)?;
    let steps = [
        format!("cluster_secret = \"{SECRET}\""),
        secrets(SECRET, NEW_SECRET),
        secrets(NEW_SECRET, SECRET),
        format!("cluster_secret = \"{NEW_SECRET}\""),
    ];
    for step in steps.windows(2) {
        for member in 0..cluster.members.len() {
            let starts = times_logged(&cluster.members, READY);
            cluster.edit_config(member, &step[0], &step[1])?;
            signal(cluster.members[member].daemon_pid()?, Signal::SIGHUP)?;
            wait_logged(&cluster, READY, starts)?;
            cluster.wait_replicating(WAIT_TIMEOUT)?;
            cluster.ctl(&["wait", "--healthy", "--timeout", "90s"])?;
        }
    }
    let (history, _) = drill.end_complete(&cluster)?;
    ensure!(history.timelines().len() == 1, "{:?}", history.timelines());
    for text in ["secret-mismatch", "call-replayed", NEW_SECRET] {
        ensure!(times_logged(&cluster.members, text) == 0, "logged {text}");
    }
    cluster.finish()
}

#[test]
fn removed_member_is_refused() -> Result<()> {
    let mut cluster = ClusterBuilder::new("removed").members(2, 1).start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_logged(&cluster, RECORDED, 0)?;
    let name = cluster.members[2].name.clone();
    cluster.members[2].kill_host()?;
    wait_until("the witness is removed", WAIT_TIMEOUT, || {
        let output = cluster.ctl(&["members", "remove", &name, "--force", "--yes"]);
        output.map_err(|error| format!("{error:#}"))
    })?;
    // Until then the leader would send it the new membership, and it would make no calls.
    wait_logged(&cluster, "removed the node from the Raft group", 0)?;
    cluster.members[2].start()?;
    wait_logged(&cluster, "has been removed from this cluster", 0)?;
    ensure!(
        cluster.wait_primary(WAIT_TIMEOUT)? == primary,
        "the primary changed"
    );
    cluster.finish()
}
