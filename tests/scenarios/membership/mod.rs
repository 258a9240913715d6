//! Membership: forming a cluster, and adding, replacing and removing members.

pub mod bootstrap;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, holds_for, wait_until};

use crate::drill::{Drill, LONGEST_OUTAGE};

fn two_databases_and_a_witness_fail_over(cluster: &mut Cluster) -> Result<()> {
    let drill = Drill::begin(cluster)?;
    cluster.members[drill.primary].kill_host()?;
    drill.wait_takeover(cluster)?;
    cluster.members[drill.primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (_, outage) = drill.end(cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    Ok(())
}
step!(two_databases_and_a_witness_fail_over);

fn member_with_an_empty_disk_is_replaced_under_its_name(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let lost = (primary + 1) % 3;
    let name = cluster.members[lost].name.clone();
    cluster.members[lost].wipe_disk()?;
    cluster.members[lost].start()?;
    // This is refused while the others still consider the lost member their leader.
    wait_until("the replacement is recorded", WAIT_TIMEOUT, || {
        let asked = cluster.ctl(&["members", "replace", &name, "--yes"]);
        asked.map(drop).map_err(|error| format!("{error:#}"))
    })?;
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == primary,
        "the primary changed"
    );
    // It votes again: with the third member down, it and the primary are a majority.
    let third = (primary + 2) % 3;
    cluster.members[third].kill_host()?;
    holds_for("writes continue", 2 * crate::drill::LEASE, || {
        if cluster.primaries() == [primary] {
            Ok(())
        } else {
            Err(cluster.describe())
        }
    })?;
    Ok(())
}
step!(member_with_an_empty_disk_is_replaced_under_its_name);

/// Retries a membership change, because a sync quorum may depend on the member for a few more
/// seconds.
fn change(cluster: &Cluster, words: &[&str]) -> Result<String> {
    wait_until(&words.join(" "), WAIT_TIMEOUT, || {
        let output = cluster.ctl(&[&["members"], words, &["--yes"]].concat());
        output.map_err(|error| format!("{error:#}"))
    })
}

/// Grows from three to four members under load. One fails, is removed, and rejoins as a new member.
#[test]
fn new_host_joins_and_lost_host_is_removed() -> Result<()> {
    let mut cluster = ClusterBuilder::new("joins")
        .members(4, 0)
        .joining_later(1)
        .mode("sync")
        .make()?;
    for member in &mut cluster.members[..3] {
        member.start()?;
    }
    cluster.wait_streaming(2, WAIT_TIMEOUT)?;
    let too_early = cluster.ctl(&["members", "add", "m4"]);
    let message = format!("{:#}", too_early.expect_err("m4 has not requested to join"));
    ensure!(
        message.contains("m4 has not sent a join request"),
        "{message}"
    );
    cluster.members[3].start()?;
    wait_until("status shows the join request", WAIT_TIMEOUT, || {
        let output = cluster.status().map_err(|error| error.to_string())?;
        if output.contains("clusterctl members add m4") {
            Ok(())
        } else {
            Err(output)
        }
    })?;
    let would = cluster.ctl(&["members", "add", "m4", "--dry-run"])?;
    ensure!(
        would.contains("has 4 voters and tolerates the loss of 1"),
        "{would}"
    );
    change(&cluster, &["add", "m4"])?;
    let drill = Drill::begin(&cluster)?;
    let status = cluster.status()?;
    ensure!(!status.contains("waiting to join"), "{status}");

    let (lost, name) = (drill.primary, cluster.members[drill.primary].name.clone());
    let alive = cluster.ctl(&["members", "remove", &name, "--yes"]);
    let message = format!("{:#}", alive.expect_err("it is the primary"));
    ensure!(message.contains("is still running"), "{message}");
    cluster.members[lost].kill_host()?;
    let new = drill.wait_takeover(&cluster)?;
    let output = change(&cluster, &["remove", &name])?;
    ensure!(
        output.contains("has 3 voters and tolerates the loss of 1"),
        "{output}"
    );
    wait_until("its slot is dropped", WAIT_TIMEOUT, || {
        let slots = cluster.sql(new, "SELECT slot_name::text FROM pg_replication_slots");
        match slots.map_err(|error| format!("{error:#}"))? {
            slots if slots.len() == 2 => Ok(()),
            slots => Err(format!("{slots:?}")),
        }
    })?;
    // Two of four voters would not be a majority.
    let other = (0..4).find(|index| ![lost, new].contains(index));
    let other = other.context("four members")?;
    cluster.members[other].kill_host()?;
    let writes_go_on = |cluster: &Cluster| {
        holds_for("writes continue", 2 * crate::drill::LEASE, || {
            if cluster.primaries()[..] == [new] {
                Ok(())
            } else {
                Err(cluster.describe())
            }
        })
    };
    writes_go_on(&cluster)?;
    cluster.members[other].start()?;
    cluster.wait_streaming(2, WAIT_TIMEOUT)?;

    // With its old Raft store it is ignored; with an empty one it joins as a new host.
    cluster.members[lost].start()?;
    writes_go_on(&cluster)?;
    cluster.members[lost].kill_host()?;
    cluster.members[lost].wipe_disk()?;
    cluster.members[lost].start()?;
    change(&cluster, &["add", &name])?;
    let (_, outage) = drill.end_complete(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    cluster.finish()
}
