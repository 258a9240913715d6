//! Mode `sync` with a standby whose disk hangs: its daemon is reachable and its PostgreSQL answers
//! and receives WAL, but nothing is flushed.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

use crate::drill::{Drill, LONGEST_OUTAGE, NO_FAILOVER};

/// Size of each member's disk in megabytes.
const DISK: u32 = 400;

/// Keeps a member's disk frozen until dropped.
struct Frozen<'a>(&'a Cluster, usize);

impl<'a> Frozen<'a> {
    fn new(cluster: &'a Cluster, member: usize) -> Result<Self> {
        cluster.members[member].freeze_disk()?;
        Ok(Self(cluster, member))
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.members[self.1].thaw_disk() {
            eprintln!("a disk stays frozen: {error:#}");
        }
    }
}

/// There is no other synchronous standby, so commits continue without one. The hanging disk is not
/// the primary's fault.
#[test]
fn last_standby_disk_stall_keeps_the_primary_and_commits_resume() -> Result<()> {
    let mut cluster = ClusterBuilder::new("disk-last")
        .members(2, 1)
        .block_disks(DISK)
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let (primary, standby) = (drill.primary, 1 - drill.primary);
    let fault_at = clock();
    let frozen = Frozen::new(&cluster, standby)?;
    cluster.wait_sync_quorum(primary, "the sync quorum is empty", WAIT_TIMEOUT, |rule| {
        rule.is_degraded()
    })?;
    drill.wait_writing(clock() + Duration::from_secs(2))?;
    let outage = drill.outage_since(fault_at);
    eprintln!("writes waited {outage:?} for the hanging disk");
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    drop(frozen);
    // Once it is synchronous again it has all rows acknowledged without it, so the primary may
    // fail.
    ensure!(
        cluster.wait_stable_quorum(1, 1, 2 * WAIT_TIMEOUT)? == primary,
        "there was a failover"
    );
    cluster.members[primary].kill_host()?;
    drill.wait_takeover(&cluster)?;
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (history, _) = drill.end_complete(&cluster)?;
    ensure!(history.timelines().len() == 2, "{:?}", history.timelines());
    cluster.finish()
}

#[test]
fn standby_with_stalled_disk_leaves_quorum_without_blocking() -> Result<()> {
    let cluster = ClusterBuilder::new("disk-one")
        .block_disks(DISK)
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let (primary, standby) = (drill.primary, (drill.primary + 1) % 3);
    let name = cluster.members[standby].name.clone();
    let fault_at = clock();
    let frozen = Frozen::new(&cluster, standby)?;
    cluster.wait_sync_quorum(
        primary,
        "the standby leaves the sync quorum",
        WAIT_TIMEOUT,
        |rule| rule.num_sync == 1 && !rule.members.contains(&name),
    )?;
    drill.wait_writing(clock() + Duration::from_secs(4))?;
    let outage = drill.outage_since(fault_at);
    ensure!(outage < NO_FAILOVER, "commits waited for it: {outage:?}");
    drop(frozen);
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (history, _) = drill.end_complete(&cluster)?;
    ensure!(history.timelines().len() == 1, "there was a failover");
    cluster.finish()
}
