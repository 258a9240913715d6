//! A member's data directory is rolled back to an older state.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::logs::tail;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, holds_for, wait_until};

use crate::drill::{Drill, LEASE};

/// A standby's directory is rolled back to before commits that it acknowledged. It is the only
/// survivor of the sync quorum and would claim to have everything.
#[test]
fn a14_rolled_back_standby_is_not_promoted() -> Result<()> {
    let mut cluster = ClusterBuilder::new("put-back")
        .members(2, 1)
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let (primary, standby) = (drill.primary, 1 - drill.primary);
    let data = cluster.members[standby].data_dir();
    let older = cluster.folder.join("older");
    let copy = |from: &Path, to: &Path| {
        let mut copy = Command::new("cp");
        copy.arg("-a").arg(from).arg(to);
        Host::run(copy)
    };
    cluster.members[standby].kill_host()?;
    copy(&data, &older)?;
    cluster.members[standby].start()?;
    cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)?;
    let mark = cluster.members[standby]
        .state_dir()
        .join("flush-marks.json");
    let before = std::fs::read_to_string(&mark).unwrap_or_default();
    drill.wait_writing(clock())?;
    wait_until(
        "its flush mark advances",
        WAIT_TIMEOUT,
        || match std::fs::read_to_string(&mark) {
            Ok(now) if now != before => Ok(()),
            seen => Err(format!("{seen:?}")),
        },
    )?;
    cluster.members[primary].kill_host()?;
    cluster.members[standby].kill_host()?;
    std::fs::rename(&data, cluster.folder.join("newer"))?;
    copy(&older, &data)?;
    cluster.members[standby].start()?;
    wait_until("the rollback is logged", WAIT_TIMEOUT, || {
        let log = std::fs::read_to_string(cluster.members[standby].log());
        let log = log.map_err(|error| error.to_string())?;
        let is_logged = log.contains("reason=rolled-back");
        if is_logged {
            Ok(())
        } else {
            Err(tail(&cluster.members[standby].log(), 20))
        }
    })?;
    crate::hosts::wait_status(&cluster, "missing-members", true)?;
    holds_for("no member is promoted", 2 * LEASE, || {
        let others = cluster.primaries();
        if others.is_empty() {
            Ok(())
        } else {
            Err(format!("{others:?}"))
        }
    })?;
    let status = cluster.status()?;
    ensure!(status.contains("missing-members"), "{status}");
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.wait_writing(clock())?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}
