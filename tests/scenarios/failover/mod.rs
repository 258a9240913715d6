//! Failover: the detection of a lost primary, sealing, the choice of a successor and its promotion.

mod blocked_calls;
pub mod by_hand;
mod closed_server;
pub mod collations;
mod databases;
pub mod fencing;
pub mod impaired;
mod liveness;
mod majors;
pub mod partition;
mod patience;
mod priority;
mod production;

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

use crate::drill::{Drill, LONGEST_OUTAGE, NO_FAILOVER};

fn primary_host_loss_fails_over_and_rejoins_twice(cluster: &mut Cluster) -> Result<()> {
    for _ in 0..2 {
        let drill = Drill::begin(cluster)?;
        let old = drill.primary;
        cluster.members[old].kill_host()?;
        drill.wait_takeover(cluster)?;
        cluster.members[old].start()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
        let (_, outage) = drill.end(cluster)?;
        ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
        ensure!(
            cluster.sql(old, "SELECT pg_is_in_recovery()")? == ["t"],
            "the old one is no standby"
        );
    }
    Ok(())
}
step!(primary_host_loss_fails_over_and_rejoins_twice);

#[test]
fn writes_resume_soon_after_postmaster_is_killed() -> Result<()> {
    let cluster = ClusterBuilder::new("postmaster-killed").start()?;
    let drill = Drill::begin(&cluster)?;
    let fault_at = clock();
    cluster.members[drill.primary].kill_postmaster()?;
    drill.wait_writing(fault_at + Duration::from_millis(300))?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (_, outage) = drill.end(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    cluster.finish()
}

/// Waits for the member's log to have `count` lines with this text, and returns the last.
fn wait_logged(cluster: &Cluster, member: usize, text: &str, count: usize) -> Result<String> {
    wait_until(text, WAIT_TIMEOUT, || {
        let log = std::fs::read_to_string(cluster.members[member].log());
        let log = log.map_err(|error| error.to_string())?;
        let mut lines = log.lines().filter(|line| line.contains(text));
        lines.nth(count - 1).map(str::to_owned).ok_or(String::new())
    })
}

/// A member applies a backup setting by re-executing its daemon, which would delay the failover.
#[test]
fn backup_setting_is_applied_only_after_a_failover() -> Result<()> {
    const APPLIED: &str = "applying the cluster's backup configuration";
    // The long lease leaves time to change the setting between the fault and the promotion.
    let builder = ClusterBuilder::new("setting-failover").preset("wan");
    let mut cluster = builder.repository().start()?;
    // The first use of the setting needs every member.
    cluster.ctl(&["settings", "set", "backup_stream_interval=2s"])?;
    for member in 0..3 {
        wait_logged(&cluster, member, APPLIED, 1)?;
    }
    let drill = Drill::begin(&cluster)?;
    let survivors = [1, 2].map(|offset| (drill.primary + offset) % 3);
    cluster.members[drill.primary].kill_host()?;
    wait_logged(&cluster, survivors[0], "check=streaming", 1)?;
    cluster.ctl(&["settings", "set", "backup_stream_interval=1s"])?;
    drill.wait_takeover(&cluster)?;
    for survivor in survivors {
        let line = wait_logged(&cluster, survivor, APPLIED, 2)?;
        ensure!(line.ends_with("epoch=2"), "{line}");
    }
    cluster.members[drill.primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end(&cluster)?;
    cluster.finish_with(&["no-backup"])
}

#[test]
fn quick_daemon_restart_does_not_interrupt_clients() -> Result<()> {
    let mut cluster = ClusterBuilder::new("daemon-killed").start()?;
    let drill = Drill::begin(&cluster)?;
    cluster.members[drill.primary].kill_daemon()?;
    cluster.members[drill.primary].start()?;
    let after = clock() + Duration::from_secs(4);
    drill.wait_writing(after)?;
    let primary = drill.primary;
    let (history, outage) = drill.end(&cluster)?;
    ensure!(
        cluster.wait_primary(WAIT_TIMEOUT)? == primary,
        "it is no longer primary"
    );
    ensure!(history.timelines().len() == 1, "there was a failover");
    ensure!(
        history.unknown.is_empty(),
        "statements got no answer: {:?}",
        history.unknown
    );
    ensure!(outage < NO_FAILOVER, "{outage:?}");
    cluster.finish()
}

#[test]
fn killing_a_non_primary_member_does_not_interrupt_clients() -> Result<()> {
    let mut cluster = ClusterBuilder::new("others-killed").start()?;
    let drill = Drill::begin(&cluster)?;
    let primary = drill.primary;
    // Kill each in turn, because either may be the Raft leader.
    for other in (0..3).filter(|index| *index != primary) {
        cluster.members[other].kill_host()?;
        let after = clock() + Duration::from_secs(4);
        drill.wait_writing(after)?;
        cluster.members[other].start()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
    }
    let (history, outage) = drill.end(&cluster)?;
    ensure!(history.timelines().len() == 1, "there was a failover");
    ensure!(outage < NO_FAILOVER, "{outage:?}");
    cluster.finish()
}

#[test]
fn primary_with_full_disk_is_replaced_and_rejoins_once_freed() -> Result<()> {
    let mut cluster = ClusterBuilder::new("disk-full").small_disks(300).start()?;
    let drill = Drill::begin(&cluster)?;
    let old = drill.primary;
    let ballast = cluster.members[old].fill_disk()?;
    cluster.expect_error("No space left");
    drill.wait_takeover(&cluster)?;
    std::fs::remove_file(ballast)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end(&cluster)?;
    cluster.finish()
}

/// The daemon and host are fine, but every PostgreSQL process hangs. The probe limit counts from
/// the last commit.
#[test]
fn stalled_primary_is_replaced_after_the_probe_limit() -> Result<()> {
    let cluster = ClusterBuilder::new("stands-still").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let old = drill.primary;
    let fault_at = clock();
    cluster.members[old].stop_postgres()?;
    drill.wait_takeover(&cluster)?;
    eprintln!("write outage: {:?}", drill.outage_since(fault_at));
    let history = cluster.ctl(&["history", "-o", "json"])?;
    ensure!(
        history.contains("a local commit does not work"),
        "{history}"
    );
    cluster.members[old].continue_postgres();
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}
