//! Rebuilds from the repository that reuse a member's blocks, with a tablespace and a WAL volume.

use std::fs;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::member::signal;
use cluster_tests::faults::slowdown::{Slowdown, Work};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};
use nix::sys::signal::Signal;

use super::volumes::Hosts;
use super::{eventually, refused, shell, wait_sql, wait_status};

const DIGEST: &str = "SELECT md5(string_agg(n || body, ',' ORDER BY n)) FROM big";

/// Backs up a table of 60 MB, and then changes a few of its pages.
fn start(name: &str) -> Result<Hosts> {
    let hosts = Hosts::start(ClusterBuilder::new(name).repository())?;
    for index in 0..3 {
        resize(&hosts, index, "data", "500m")?;
    }
    hosts.run("CREATE TABLE big WITH (autovacuum_enabled = off) TABLESPACE space AS SELECT n, repeat(md5(n::text), 30) AS body FROM generate_series(1, 60000) n")?;
    // This logs whole frozen pages, so that hint bits do not differ between members.
    hosts.run("VACUUM FULL big")?;
    for index in (0..3).filter(|index| *index != hosts.primary) {
        hosts.restartpoint(index)?;
    }
    hosts.cluster.ctl(&["backup", "create"])?;
    hosts.run("UPDATE big SET body = 'after the backup' WHERE n <= 100")?;
    Ok(hosts)
}

fn resize(hosts: &Hosts, index: usize, volume: &str, size: &str) -> Result<()> {
    let script = format!(
        "mount -o remount,size={size} {:?}",
        hosts.disk(index, volume)
    );
    shell(&hosts.cluster.members[index], &script).map(drop)
}

fn wait_digest(hosts: &Hosts, digest: &str) -> Result<()> {
    hosts.cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
    (0..3).try_for_each(|index| wait_sql(&hosts.cluster, index, DIGEST, digest))
}

fn ensure_little_was_fetched(hosts: &Hosts, index: usize) -> Result<()> {
    let log = fs::read_to_string(hosts.cluster.members[index].log())?;
    let line = log
        .lines()
        .rfind(|line| line.contains("unpacked the backup"));
    let line = line.context("the member did not use the repository")?;
    let field = |name: &str| -> Option<u64> {
        let mut numbers = line
            .split_once(name)?
            .1
            .split(|it: char| !it.is_ascii_digit());
        numbers.find_map(|number| number.parse().ok())
    };
    let (fetched, reused) = field("fetched_bytes")
        .zip(field("reused_bytes"))
        .context("no sizes")?;
    ensure!(reused > 60 << 20 && fetched < reused / 8, "{line}");
    Ok(())
}

/// Waits for a worker other than `previous`.
fn next_worker(hosts: &Hosts, previous: Option<i32>) -> Result<i32> {
    eventually("a restore worker", || {
        let all = Work::Copy.processes(&hosts.cluster.members[hosts.standby].host);
        all.into_iter()
            .find(|pid| Some(*pid) != previous)
            .context("there is none")
    })
}

#[test]
fn restore_fetches_little_on_every_member_and_undo_is_exact() -> Result<()> {
    let hosts = start("delta-restore")?;
    let (cluster, member) = (&hosts.cluster, &hosts.cluster.members[hosts.standby]);
    let at_target = cluster.sql(hosts.primary, DIGEST)?.concat();
    hosts.run("SELECT pg_create_restore_point('good')::text")?;
    hosts.run("DELETE FROM big WHERE n BETWEEN 50 AND 500")?;
    let before_restore = cluster.sql(hosts.primary, DIGEST)?.concat();
    cluster.wait_archived()?;

    cluster.ctl(&[
        "restore",
        "--yes",
        "--name",
        "good",
        "--member",
        &member.name,
        "--no-wait",
    ])?;
    signal(next_worker(&hosts, None)?, Signal::SIGKILL)?;
    eventually("the restored cluster opens", || {
        let status = cluster.ctl(&["restore", "status"])?;
        ensure!(status.contains("awaiting confirmation"), "{status}");
        Ok(())
    })?;
    wait_digest(&hosts, &at_target)?;
    for (index, member) in cluster.members.iter().enumerate() {
        ensure_little_was_fetched(&hosts, index)?;
        let log = fs::read_to_string(member.log())?;
        ensure!(
            index == hosts.standby || log.contains("finished building the standby's"),
            "{} was cloned",
            member.name
        );
    }

    hosts.run("UPDATE big SET body = 'after the restore' WHERE n % 100 = 0")?;
    cluster.ctl(&["restore", "undo", "--yes"])?;
    wait_digest(&hosts, &before_restore)?;
    let script = format!(
        "find {:?} -path '*/lease/restore-*.json'",
        cluster.repository()
    );
    let leases = shell(member, &script)?;
    ensure!(leases.trim().is_empty(), "{leases}");
    hosts.cluster.finish()
}

#[test]
fn reinit_without_room_updates_in_place_and_survives_kills() -> Result<()> {
    let mut hosts = start("delta-in-place")?;
    let standby = hosts.standby;
    let digest = hosts.cluster.sql(hosts.primary, DIGEST)?.concat();
    let path = "SELECT substring(pg_relation_filepath('big') FROM 'PG_.*')";
    let file = hosts
        .disk(standby, "space")
        .join(hosts.cluster.sql(standby, path)?.concat());
    let inode = file.metadata()?.ino();
    hosts.cluster.wait_archived()?;
    resize(&hosts, standby, "space", "110m")?;
    let name = hosts.cluster.members[standby].name.clone();
    let reinit = ["reinit", &name, "--from-backup", "--yes", "--no-wait"];
    refused(&hosts.cluster, &reinit[..4], "not enough disk space")?;

    hosts
        .cluster
        .edit_config(standby, "data_dir =", "clone_in_place = true\ndata_dir =")?;
    hosts.cluster.members[standby].kill_daemon()?;
    hosts.cluster.members[standby].start()?;
    wait_digest(&hosts, &digest)?;
    let slowdown = Slowdown::start(&hosts.cluster.members[standby].host, Work::Copy);
    hosts.cluster.ctl(&reinit)?;
    eventually("the data is given up", || {
        ensure!(!file.exists());
        Ok(())
    })?;
    wait_status(&hosts.cluster, "B/s", true)?;
    let worker = next_worker(&hosts, None)?;
    signal(worker, Signal::SIGKILL)?;
    next_worker(&hosts, Some(worker))?;
    hosts.cluster.members[standby].kill_daemon()?;
    drop(slowdown);
    ensure!(
        !hosts
            .disk(standby, "data")
            .join("global/pg_control")
            .exists(),
        "it could be started"
    );

    hosts.cluster.members[standby].start()?;
    wait_digest(&hosts, &digest)?;
    ensure_little_was_fetched(&hosts, standby)?;
    ensure!(file.metadata()?.ino() == inode, "the table was copied");
    hosts.cluster.finish()
}
