//! Disk faults: full, frozen, slow or failing disks, and power loss.

use std::time::Duration;

use anyhow::Result;
use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, Member};

use super::{Fault, operator};

/// How long a slow disk stays frozen in each cycle.
const FROZEN_FOR: Duration = Duration::from_millis(150);
/// How long a slow disk accepts writes in each cycle.
const THAWED_FOR: Duration = Duration::from_millis(50);

/// Injects a disk fault.
///
/// # Errors
/// The host has no disk of its own.
pub fn begin(fault: Fault, member: &mut Member) -> Result<()> {
    match fault {
        Fault::FillDisk => member.fill_disk().map(drop),
        Fault::FailDisk => member.fail_disk(),
        Fault::CutPower => member.cut_power(),
        // A slow disk starts out frozen.
        _ => member.freeze_disk(),
    }
}

/// Injects a fault of the class `Loss`.
///
/// # Errors
/// The host has no disk of its own.
pub fn lose_host(fault: Fault, cluster: &mut Cluster, target: usize) -> Result<()> {
    // Freezing is immediate, so the host is lost at the chosen moment.
    cluster.members[target].host.freeze()?;
    cluster.lose_host(target)?;
    let member = &mut cluster.members[target];
    member.fail_disk()?;
    if fault == Fault::RebootByHand {
        member.remount_disk()?;
        member.host.thaw()?;
        member.heal()?;
        operator::pg_ctl(member, "start");
    }
    Ok(())
}

/// Simulates a slow disk by thawing and freezing it repeatedly.
///
/// # Errors
/// The disk was not frozen.
pub fn slow_down(member: &Member, duration: Duration) -> Result<()> {
    let began = clock();
    while clock() - began < duration {
        std::thread::sleep(FROZEN_FOR);
        member.thaw_disk()?;
        std::thread::sleep(THAWED_FOR);
        member.freeze_disk()?;
    }
    Ok(())
}

/// Heals all disk faults of a member.
///
/// # Errors
/// The disk could not be mounted.
pub fn end(member: &mut Member) -> Result<()> {
    // This fails if the disk is not frozen, which is the usual case.
    let _ = member.thaw_disk();
    if member.has_failed_disk() {
        member.remount_disk()?;
    }
    member.repair_volumes()?;
    member.free_disk()
}
