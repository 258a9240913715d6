//! A healthy majority has a primary while a member is impaired or in the middle of an operation.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, holds_for};
use nix::sys::signal::Signal;

use crate::hosts::{eventually, wait_sql};

/// Much longer than a failover, and shorter than the timeout of any action.
const FAILOVER: Duration = Duration::from_secs(25);

const HAS_BACKLOG: &str = "SELECT pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 1000000";

/// Returns the primary and its two synchronous standbys, which have a table `t` with 100 rows.
pub fn with_rows(cluster: &Cluster) -> Result<[usize; 3]> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.wait_stable_quorum(1, 2, WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        "CREATE TABLE t AS SELECT generate_series(1, 100) AS i",
    )?;
    cluster.wait_replayed(primary, WAIT_TIMEOUT)?;
    Ok([primary, (primary + 1) % 3, (primary + 2) % 3])
}

/// Sends SIGSTOP to the member's PostgreSQL processes of one kind.
pub fn suspend(cluster: &Cluster, member: usize, kind: &str) -> Result<()> {
    let mut processes = cluster.members[member].postgres_processes();
    processes.retain(|(_, title)| title.contains(kind));
    ensure!(!processes.is_empty(), "no {kind} process");
    processes
        .into_iter()
        .try_for_each(|(pid, _)| signal(pid, Signal::SIGSTOP))
}

/// Kills the primary's host, and returns its successor once that has committed a row.
fn fail_over(cluster: &mut Cluster, old: usize) -> Result<usize> {
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, FAILOVER)?;
    cluster.sql(new, "INSERT INTO t VALUES (0)")?;
    ensure!(cluster.sql(new, "SELECT count(*) FROM t")? == ["101"]);
    Ok(new)
}

/// In `strict` mode the new primary cannot open without the other standby.
#[test]
fn wal_that_ends_inside_a_record_does_not_block_the_activation() -> Result<()> {
    let mut cluster = ClusterBuilder::new("torn-record").mode("strict").start()?;
    let [old, first, second] = with_rows(&cluster)?;
    cluster.sql(
        old,
        "SELECT pg_switch_wal(); UPDATE t SET i = 1 WHERE i = 1",
    )?;
    // Without these, WAL is flushed only when a segment is full.
    suspend(&cluster, old, "walwriter")?;
    suspend(&cluster, old, "background writer")?;
    cluster.members[old].stop_daemon()?;
    cluster.sql(
        old,
        "BEGIN; SELECT pg_logical_emit_message(true, 'x', repeat('x', 9000000))",
    )?;
    for standby in [first, second] {
        wait_sql(&cluster, standby, HAS_BACKLOG, "t")?;
    }
    fail_over(&mut cluster, old)?;
    cluster.members[old].start()?;
    wait_sql(&cluster, old, "SELECT count(*) FROM t", "101")?;
    cluster.finish()
}

#[test]
fn standby_whose_replay_hangs_does_not_block_the_failover() -> Result<()> {
    let mut cluster = ClusterBuilder::new("replay-hangs").mode("sync").start()?;
    let [old, hung, _] = with_rows(&cluster)?;
    suspend(&cluster, hung, "startup")?;
    cluster.sql(
        old,
        "CREATE TABLE bulk AS SELECT generate_series(1, 100000)",
    )?;
    wait_sql(&cluster, hung, HAS_BACKLOG, "t")?;
    fail_over(&mut cluster, old)?;
    cluster.finish()
}

#[test]
fn primary_keeps_serving_when_every_volume_is_full() -> Result<()> {
    let cluster = ClusterBuilder::new("all-full")
        .mode("sync")
        .small_disks(200)
        .start()?;
    let [primary, ..] = with_rows(&cluster)?;
    for member in &cluster.members {
        // The current WAL segment and the next one still fit.
        let ballast = std::fs::File::create(member.volume().join("ballast"))?;
        let space = rustix::fs::fstatvfs(&ballast)?;
        let bytes = space.f_bavail * space.f_frsize - (6 << 20);
        rustix::fs::fallocate(&ballast, rustix::fs::FallocateFlags::empty(), 0, bytes)?;
    }
    holds_for("the primary serves", Duration::from_secs(9), || {
        cluster
            .sql(primary, "UPDATE t SET i = 1 WHERE i = 1")
            .map(drop)
            .map_err(|error| format!("{error:#}"))
    })?;
    ensure!(!cluster.status()?.contains("HEALTHY"));
    cluster.members[primary].kill_postmaster()?;
    eventually("a primary on which to drop the table", || {
        cluster.sql(cluster.wait_primary(FAILOVER)?, "DROP TABLE IF EXISTS t")
    })?;
    cluster.finish_with(&["data-volume", "failover"])
}

/// libpq would give up at `could not write init file` instead of trying the next host.
#[test]
fn full_standby_refuses_connections_until_it_has_space() -> Result<()> {
    let cluster = ClusterBuilder::new("standby-full")
        .small_disks(200)
        .start()?;
    let [_, full, _] = with_rows(&cluster)?;
    cluster.members[full].fill_disk()?;
    eventually("a running standby that refuses connections", || {
        let outcome = format!("{:?}", cluster.sql(full, "SELECT 1"));
        ensure!(outcome.contains("Connection refused"), "{outcome}");
        ensure!(cluster.get(full, "/health")?.status == 200);
        ensure!(cluster.get(full, "/replica")?.status == 503);
        Ok(())
    })?;
    cluster.members[full].free_disk()?;
    wait_sql(&cluster, full, "SELECT count(*) FROM t", "100")?;
    cluster.finish()
}

#[test]
fn reinit_leaves_the_quorum_first_and_ends_with_its_source() -> Result<()> {
    let mut cluster = ClusterBuilder::new("reinit-fault").mode("sync").make()?;
    let (hold, held) = (cluster.folder.join("hold"), "copying");
    for index in 0..3 {
        let script = format!(
            "test -e {} && touch {} && sleep 600; false",
            hold.display(),
            cluster.members[index].volume().join(held).display()
        );
        let option = format!(
            "[postgres]\nclone_methods = ['command', 'basebackup']\nclone_command = ['/bin/sh', '-c', '{script}']\n"
        );
        cluster.edit_config(index, "[postgres]\n", &option)?;
    }
    cluster.start_all()?;
    let [old, rebuilt, other] = with_rows(&cluster)?;
    std::fs::write(&hold, "")?;
    cluster.ctl(&[
        "reinit",
        &cluster.members[rebuilt].name,
        "--yes",
        "--no-wait",
    ])?;
    eventually("the copy to begin", || {
        Ok(cluster.members[rebuilt].volume().join(held).metadata()?)
    })?;
    let names = cluster.sync_standby_names(old)?;
    ensure!(names.is(1, &[&cluster.members[other].name]), "{names:?}");
    std::fs::remove_file(&hold)?;
    fail_over(&mut cluster, old)?;
    wait_sql(&cluster, rebuilt, "SELECT count(*) FROM t", "101")?;
    cluster.finish()
}
