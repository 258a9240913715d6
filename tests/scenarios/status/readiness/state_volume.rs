//! The volume of `state_dir`: faults are reported, and a full one does not prevent a failover.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

use super::{ctl, eventually, json, wait_check};

const CHECK: &str = "state-volume";

fn mount_small(path: &Path) -> Result<()> {
    fs::create_dir_all(path)?;
    let mut mount = Command::new("mount");
    mount
        .args([
            "-t",
            "tmpfs",
            "-o",
            "size=32m,nr_inodes=300,mode=700",
            "none",
        ])
        .arg(path);
    Host::run(mount).map(drop)
}

#[test]
fn members_with_full_state_volumes_report_it_and_still_fail_over() -> Result<()> {
    let mut cluster = ClusterBuilder::new("full-state")
        .members(2, 1)
        .mode("sync")
        .make()?;
    for member in &cluster.members {
        mount_small(&member.state_dir())?;
    }
    cluster.start_all()?;
    cluster.ctl(&["wait", "--healthy", "--timeout", "2min"])?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let standby = 1 - primary;
    cluster.sql(primary, "CREATE TABLE kept AS SELECT 7 AS n")?;

    let names = [standby, 2].map(|index| cluster.members[index].name.clone());
    let [blocks, inodes] =
        [standby, 2].map(|index| cluster.members[index].state_dir().join("ballast"));
    let mut ballast = File::create(&blocks)?;
    while ballast.write_all(&[0; 4096]).is_ok() {}
    drop(ballast);
    fs::create_dir(&inodes)?;
    ensure!((0..1000).any(|number| File::create(inodes.join(number.to_string())).is_err()));
    wait_check(&cluster, &names[0], CHECK, "failed", "out of disk space")?;
    wait_check(&cluster, &names[1], CHECK, "failed", "out of inodes")?;
    let waited = ctl(&cluster, &["wait", "--healthy", "--timeout", "2s"])?;
    ensure!(waited.code == Some(5), "{waited:?}");
    eventually("explain and the metric show it", || {
        ensure!(
            cluster
                .ctl(&["explain", &names[1]])?
                .contains("out of inodes")
        );
        let metrics = cluster.get(primary, "/metrics")?.body;
        let failed = metrics
            .lines()
            .filter(|line| line.starts_with("clusterd_check_failed{"))
            .filter(|line| line.contains(CHECK) && line.ends_with(" 1"));
        ensure!(failed.count() == 2, "{metrics}");
        Ok(())
    })?;

    cluster.members[primary].kill_host()?;
    ensure!(cluster.wait_other_primary(primary, WAIT_TIMEOUT)? == standby);
    ensure!(cluster.sql(standby, "SELECT n FROM kept")? == ["7"]);

    fs::remove_file(blocks)?;
    fs::remove_dir_all(inodes)?;
    for name in &names {
        wait_check(&cluster, name, CHECK, "passed", "")?;
    }
    cluster.finish()
}

#[test]
fn an_unwritable_or_hanging_state_volume_is_reported() -> Result<()> {
    let cluster = ClusterBuilder::new("bad-state")
        .members(1, 2)
        .host_disks(256)
        .start()?;
    let database = &cluster.members[0];
    // A daemon exits when a Raft write hangs, so let the leadership leave the primary first.
    let witness = eventually("a witness leads", || {
        let leader = json(&cluster, &["status"])?["raft_leader"].clone();
        let index = (1..3).find(|index| leader == cluster.members[*index].name);
        Ok(&cluster.members[3 - index.context("no witness leads")?])
    })?;
    fs::set_permissions(database.state_dir(), Permissions::from_mode(0o500))?;
    wait_check(
        &cluster,
        &database.name,
        CHECK,
        "failed",
        "Permission denied",
    )?;
    fs::set_permissions(database.state_dir(), Permissions::from_mode(0o700))?;
    witness.freeze_disk()?;
    wait_check(&cluster, &witness.name, CHECK, "failed", "hanging")?;
    witness.thaw_disk()?;
    cluster.ctl(&["wait", "--healthy"])?;
    cluster.finish()
}
