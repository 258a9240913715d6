//! An intact member rejoins without a rewind or a clone.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};
use serde_json::Value;

use crate::failover::impaired::{suspend, with_rows};
use crate::hosts::{set, wait_sql};

/// A rewind and a clone both change it.
fn incarnation(cluster: &Cluster, member: usize) -> Result<Value> {
    let record = std::fs::read(cluster.members[member].state_dir().join("member.json"))?;
    let incarnation = serde_json::from_slice::<Value>(&record)?["incarnation"].take();
    ensure!(!incarnation.is_null());
    Ok(incarnation)
}

fn switch_to(cluster: &Cluster, member: usize) -> Result<()> {
    cluster
        .ctl(&["switchover", "--to", &cluster.members[member].name, "--yes"])
        .map(drop)
}

fn rejoins_intact(cluster: &Cluster, member: usize, before: &Value) -> Result<()> {
    cluster.sql(
        cluster.wait_replicating(WAIT_TIMEOUT)?,
        "INSERT INTO t VALUES (0)",
    )?;
    wait_sql(cluster, member, "SELECT min(i) FROM t", "0")?;
    ensure!(
        incarnation(cluster, member)? == *before,
        "its data was replaced"
    );
    Ok(())
}

fn crashed_primary_hands_its_unsent_wal_to_its_successor(cluster: &mut Cluster) -> Result<()> {
    let [old, ..] = with_rows(cluster)?;
    let before = incarnation(cluster, old)?;
    suspend(cluster, old, "walsender")?;
    cluster.sql(old, "SET synchronous_commit = local; SELECT pg_switch_wal(); INSERT INTO t SELECT generate_series(101, 20000)")?;
    cluster.members[old].kill_postmaster()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    ensure!(cluster.sql(new, "SELECT count(*) FROM t")? == ["20000"]);
    rejoins_intact(cluster, old, &before)?;
    Ok(())
}
step!(crashed_primary_hands_its_unsent_wal_to_its_successor);

#[test]
fn standby_that_changed_timelines_without_its_daemon_keeps_its_data() -> Result<()> {
    let mut cluster = ClusterBuilder::new("unattended").mode("sync").start()?;
    let [_, new, unattended] = with_rows(&cluster)?;
    let before = incarnation(&cluster, unattended)?;
    cluster.members[unattended].terminate_daemon()?;
    switch_to(&cluster, new)?;
    cluster.sql(new, "INSERT INTO t VALUES (101)")?;
    wait_sql(&cluster, unattended, "SELECT max(i) FROM t", "101")?;
    cluster.members[unattended].start()?;
    rejoins_intact(&cluster, unattended, &before)?;
    cluster.finish()
}

#[test]
fn slot_with_feedback_retains_the_wal_of_an_absent_standby_across_switchovers() -> Result<()> {
    let mut cluster = ClusterBuilder::new("absent").mode("sync").start()?;
    let [first, second, absent] = with_rows(&cluster)?;
    set(
        &cluster,
        &[
            "parameters.hot_standby_feedback=on",
            "parameters.wal_keep_size=0",
        ],
    )?;
    let holding_rows = "SELECT count(xmin) FROM pg_replication_slots";
    wait_sql(&cluster, first, holding_rows, "2")?;
    let before = incarnation(&cluster, absent)?;
    cluster.members[absent].kill_host()?;
    for (from, to) in [
        (first, second),
        (second, first),
        (first, second),
        (second, first),
    ] {
        cluster.sql(
            from,
            "UPDATE t SET i = i; SELECT pg_switch_wal(); CHECKPOINT",
        )?;
        cluster.wait_streaming(1, WAIT_TIMEOUT)?;
        let has_feedback = "SELECT count(xmin) FROM pg_replication_slots WHERE active";
        wait_sql(&cluster, from, has_feedback, "1")?;
        switch_to(&cluster, to)?;
        cluster.wait_other_primary(from, WAIT_TIMEOUT)?;
    }
    cluster.members[absent].start()?;
    wait_sql(&cluster, second, holding_rows, "0")?;
    rejoins_intact(&cluster, absent, &before)?;
    cluster.finish()
}

/// A promotion writes its history file before the first record of its timeline.
#[test]
fn history_file_of_an_interrupted_promotion_does_not_strand_a_standby() -> Result<()> {
    let mut cluster = ClusterBuilder::new("dead-timeline").mode("sync").start()?;
    let [primary, standby, _] = with_rows(&cluster)?;
    let before = incarnation(&cluster, standby)?;
    suspend(&cluster, standby, "walreceiver")?;
    wait_sql(
        &cluster,
        standby,
        "SELECT pg_last_wal_replay_lsn() = pg_last_wal_receive_lsn()",
        "t",
    )?;
    let end = cluster
        .sql(standby, "SELECT pg_last_wal_replay_lsn()")?
        .concat();
    cluster.members[standby].kill_host()?;
    let wal = cluster.members[standby].data_dir().join("pg_wal");
    let parent = std::fs::read_to_string(wal.join("00000002.history"))?;
    std::fs::write(
        wal.join("00000003.history"),
        format!("{parent}\n2\t{end}\tno recovery target specified\n"),
    )?;
    cluster.sql(primary, "INSERT INTO t VALUES (101)")?;
    cluster.members[standby].start()?;
    rejoins_intact(&cluster, standby, &before)?;
    cluster.finish()
}
