//! The primary's disk is restored from a snapshot after a power loss of the whole cluster.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

use super::{require_value, wait_status};

const WITNESS: usize = 2;
const MARKS: &str = "flush-marks.json";
const COUNT: &str = "SELECT count(*)::text FROM kept";

/// A stopped cluster whose primary has lost 100 acknowledged rows and its own flush marks.
fn rolled_back(name: &str) -> Result<(Cluster, usize)> {
    let mut cluster = ClusterBuilder::new(name)
        .members(2, 1)
        .mode("sync")
        .start()?;
    let primary = cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE kept (n int)")?;
    cluster.sql(primary, "CHECKPOINT")?;
    let data = cluster.members[primary].data_dir();
    let snapshot = cluster.folder.join("snapshot");
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(&data).arg(&snapshot);
    Host::run(copy)?;
    cluster.sql(primary, "INSERT INTO kept SELECT generate_series(1, 100)")?;
    // The first write may contain marks from before the insert.
    let marks = cluster.members[WITNESS].state_dir().join(MARKS);
    for _ in 0..2 {
        let before = fs::read(&marks).ok();
        wait_until("the witness stores its marks", WAIT_TIMEOUT, || {
            let is_new = fs::read(&marks).ok() != before;
            is_new.then_some(()).ok_or("unchanged".to_owned())
        })?;
    }
    for member in [WITNESS, primary, 1 - primary] {
        cluster.members[member].kill_host()?;
    }
    fs::remove_dir_all(&data)?;
    fs::rename(&snapshot, &data)?;
    fs::remove_file(cluster.members[primary].state_dir().join(MARKS))?;
    Ok((cluster, primary))
}

#[test]
fn the_witness_exposes_a_rolled_back_primary() -> Result<()> {
    let (mut cluster, old) = rolled_back("rollback-seen")?;
    cluster.members[old].start()?;
    cluster.members[WITNESS].start()?;
    wait_status(&cluster, "missing-members")?;
    ensure!(cluster.primaries().is_empty());
    cluster.members[1 - old].start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    require_value(&cluster, primary, COUNT, "100")?;
    cluster.finish()
}

#[test]
fn after_an_undetected_rollback_the_standby_is_not_rewound_without_consent() -> Result<()> {
    let (mut cluster, primary) = rolled_back("rollback-unseen")?;
    let standby = 1 - primary;
    fs::remove_file(cluster.members[WITNESS].state_dir().join(MARKS))?;
    cluster.members[primary].start()?;
    cluster.members[WITNESS].start()?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.members[standby].start()?;
    let name = &cluster.members[standby].name;
    wait_status(&cluster, &format!("clusterctl reinit {name}"))?;
    cluster.ctl(&["reinit", name, "--yes"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    require_value(&cluster, standby, COUNT, "0")?;
    cluster.finish()
}
