//! Mode `sync`: a standby that cannot acknowledge quickly leaves the sync quorum, and returns once
//! it verifiably streams. Without any standby the quorum degrades to empty, and recovers.
//!
//! Timings are printed but checked generously, because these tests run on busy machines.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, ClusterBuilder, Cut, WAIT_TIMEOUT, holds_for, wait_until};
use nix::sys::signal::Signal;

use crate::drill::{Drill, LEASE, LONGEST_OUTAGE, NO_FAILOVER};

/// Longer than a standby may be late (1 s), plus the three polls that the primary needs to notice and
/// report it. Shorter than `wal_sender_timeout`.
const SLOW: Duration = Duration::from_millis(2500);

/// Waits until the other standby is the whole quorum and writes resume. Returns the outage.
fn wait_removed_from_quorum(
    cluster: &Cluster,
    drill: &Drill,
    standby: usize,
    since: Duration,
) -> Result<Duration> {
    let primary = drill.primary;
    let other = 3 - primary - standby;
    let rest = cluster.members[other].name.clone();
    cluster.wait_sync_quorum(
        primary,
        "the standby leaves the sync quorum",
        WAIT_TIMEOUT,
        |rule| rule.is(1, &[rest.as_str()]),
    )?;
    drill.wait_writing(clock())?;
    let outage = drill.outage_since(since);
    eprintln!("writes waited {outage:?} for the lost standby");
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    Ok(outage)
}

/// Both standbys acknowledge each commit, so losing either blocks writes until the quorum shrinks.
/// The quorum is then below k, so a returning standby rejoins right after verification.
#[test]
fn failed_standby_leaves_and_rejoins_quorum_without_failover() -> Result<()> {
    let wanted = ClusterBuilder::new("standby-lost")
        .mode("sync")
        .setting("k = 2");
    let mut cluster = wanted.start()?;
    let drill = Drill::begin_confirmed(&cluster, 2, 2)?;
    let [one, other] = [1, 2].map(|it| (drill.primary + it) % 3);

    let fault_at = clock();
    cluster.members[one].kill_postmaster()?;
    // Its daemon restarts it, so the smaller quorum may exist only briefly.
    drill.wait_writing(fault_at + Duration::from_millis(200))?;
    eprintln!("its PostgreSQL killed: {:?}", drill.outage_since(fault_at));
    cluster.wait_stable_quorum(2, 2, 2 * WAIT_TIMEOUT)?;

    let fault_at = clock();
    cluster.members[other].kill_host()?;
    wait_removed_from_quorum(&cluster, &drill, other, fault_at).context("its host lost")?;
    cluster.members[other].start()?;
    cluster.wait_stable_quorum(2, 2, 2 * WAIT_TIMEOUT)?;

    let fault_at = clock();
    cluster.isolate(one)?;
    wait_removed_from_quorum(&cluster, &drill, one, fault_at).context("cut off")?;
    cluster.members[one].heal()?;
    cluster.wait_stable_quorum(2, 2, 2 * WAIT_TIMEOUT)?;

    // Its daemon, connection and host are fine, but PostgreSQL never answers.
    let fault_at = clock();
    cluster.members[other].stop_postgres()?;
    wait_removed_from_quorum(&cluster, &drill, other, fault_at).context("gray")?;
    cluster.members[other].continue_postgres();
    cluster.wait_stable_quorum(2, 2, 2 * WAIT_TIMEOUT)?;

    // Only the WAL receiver hangs, so the standby's own daemon detects nothing.
    let receiver = cluster.members[one].postgres_process("walreceiver")?;
    let fault_at = clock();
    signal(receiver, Signal::SIGSTOP)?;
    wait_removed_from_quorum(&cluster, &drill, one, fault_at).context("its receiver frozen")?;
    // It may have been ended by its own daemon.
    let _ = signal(receiver, Signal::SIGCONT);
    cluster.wait_stable_quorum(2, 2, 2 * WAIT_TIMEOUT)?;

    let (history, outage) = drill.end_complete(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    ensure!(history.timelines().len() == 1, "there was a failover");
    cluster.finish()
}

/// Its PostgreSQL crashes as soon as it needs a new file, and again after every start.
#[test]
fn standby_with_full_disk_leaves_quorum_until_space_is_freed() -> Result<()> {
    let mut cluster = ClusterBuilder::new("standby-full")
        .small_disks(300)
        .mode("sync")
        .setting("k = 2")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 2, 2)?;
    let (primary, standby) = (drill.primary, (drill.primary + 1) % 3);
    let rest = cluster.members[3 - primary - standby].name.clone();
    let ballast = cluster.members[standby].fill_disk()?;
    cluster.expect_error("No space left");
    // Existing segments can still be filled; each switch uses one up.
    wait_until("the standby leaves the sync quorum", WAIT_TIMEOUT, || {
        cluster
            .sql(primary, "SELECT pg_switch_wal()::text")
            .map_err(|error| error.to_string())?;
        match cluster.sync_standby_names(primary) {
            Ok(rule) if rule.is(1, &[rest.as_str()]) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    drill.wait_writing(clock())?;
    std::fs::remove_file(ballast)?;
    cluster.wait_stable_quorum(2, 2, 2 * WAIT_TIMEOUT)?;
    let (history, outage) = drill.end_complete(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    ensure!(history.timelines().len() == 1, "there was a failover");
    cluster.finish()
}

/// The standby acknowledges occasionally but always late. It leaves the quorum and does not rejoin
/// between two replies.
#[test]
fn slow_standby_stays_out_of_sync_quorum_while_slow() -> Result<()> {
    let cluster = ClusterBuilder::new("standby-slow").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let (primary, standby) = (drill.primary, (drill.primary + 1) % 3);
    let name = cluster.members[standby].name.clone();
    let crawl = || -> Result<bool, String> {
        let to_text = |error: anyhow::Error| error.to_string();
        // The PID changes if the daemon has killed the stopped receiver.
        if let Ok(receiver) = cluster.members[standby].postgres_process("walreceiver") {
            let _ = signal(receiver, Signal::SIGSTOP);
            std::thread::sleep(SLOW);
            let _ = signal(receiver, Signal::SIGCONT);
        }
        let rule = cluster.sync_standby_names(primary).map_err(to_text)?;
        Ok(rule.num_sync == 1 && !rule.members.contains(&name))
    };
    let fault_at = clock();
    wait_until("the standby leaves the sync quorum", WAIT_TIMEOUT, || {
        if crawl()? {
            Ok(())
        } else {
            Err("it is in the sync quorum".to_owned())
        }
    })?;
    holds_for("it does not rejoin", Duration::from_secs(15), || {
        if crawl()? {
            Ok(())
        } else {
            Err("it is in the sync quorum".to_owned())
        }
    })?;
    let outage = drill.outage_since(fault_at);
    ensure!(outage < NO_FAILOVER, "commits waited for it: {outage:?}");
    cluster.wait_stable_quorum(1, 2, 2 * WAIT_TIMEOUT)?;
    let (history, _) = drill.end_complete(&cluster)?;
    ensure!(history.timelines().len() == 1, "there was a failover");
    cluster.finish()
}

/// When the standby is not needed, commits never wait, and it must stream for 30 seconds before it
/// rejoins.
#[test]
fn unneeded_flaky_standby_rejoins_only_after_30_seconds() -> Result<()> {
    let cluster = ClusterBuilder::new("standby-not-needed")
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let (primary, standby) = (drill.primary, (drill.primary + 1) % 3);
    let name = cluster.members[standby].name.clone();
    let fault_at = clock();
    cluster.members[standby].stop_postgres()?;
    cluster.wait_sync_quorum(
        primary,
        "the standby leaves the sync quorum",
        WAIT_TIMEOUT,
        |rule| rule.num_sync == 1 && !rule.members.contains(&name),
    )?;
    let outage = drill.outage_since(fault_at);
    ensure!(outage < NO_FAILOVER, "commits waited for it: {outage:?}");
    cluster.members[standby].continue_postgres();
    holds_for(
        "it is not back early",
        Duration::from_secs(20),
        || match cluster.sync_standby_names(primary) {
            Ok(rule) if rule.members.contains(&name) => Err(format!("{rule:?}")),
            _ => Ok(()),
        },
    )?;
    cluster.wait_sync_quorum(primary, "it is back", WAIT_TIMEOUT, |rule| {
        rule.members.contains(&name)
    })?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

#[test]
fn commits_degrade_to_async_until_the_last_standby_returns() -> Result<()> {
    let mut cluster = ClusterBuilder::new("last-standby")
        .members(2, 1)
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let (primary, standby) = (drill.primary, 1 - drill.primary);
    let fault_at = clock();
    cluster.members[standby].kill_host()?;
    cluster.wait_sync_quorum(primary, "the sync quorum is empty", WAIT_TIMEOUT, |rule| {
        rule.is_degraded()
    })?;
    drill.wait_writing(clock())?;
    eprintln!(
        "writes waited {:?} for the last standby",
        drill.outage_since(fault_at)
    );
    cluster.members[standby].start()?;
    cluster.wait_stable_quorum(1, 1, 2 * WAIT_TIMEOUT)?;
    // Rows acknowledged without a standby have been replicated, so the primary may fail now.
    cluster.members[primary].kill_host()?;
    drill.wait_takeover(&cluster)?;
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (history, _) = drill.end_complete(&cluster)?;
    ensure!(
        history.changes_of_primary() == 1,
        "{:?}",
        history.timelines()
    );
    cluster.finish()
}

/// Rows acknowledged by the primary alone may exist nowhere else.
#[test]
fn degraded_cluster_waits_for_lost_primary_and_loses_nothing() -> Result<()> {
    let mut cluster = ClusterBuilder::new("degraded-lost")
        .members(2, 1)
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let (primary, standby) = (drill.primary, 1 - drill.primary);
    // Stop only its PostgreSQL, so that both hosts keep voting.
    cluster.members[standby].stop_postgres()?;
    cluster.wait_sync_quorum(primary, "the sync quorum is empty", WAIT_TIMEOUT, |rule| {
        rule.is_degraded()
    })?;
    drill.wait_writing(clock())?;
    cluster.members[primary].kill_host()?;
    cluster.members[standby].continue_postgres();
    crate::hosts::wait_status(&cluster, "missing-members", true)?;
    holds_for("no member is promoted", 2 * LEASE, || {
        match cluster.primaries()[..] {
            [] => Ok(()),
            [one] if one == primary => Ok(()),
            ref some => Err(format!("{some:?}")),
        }
    })?;
    let status = cluster.status()?;
    ensure!(status.contains("missing-members"), "{status}");
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// The leader reaches the standbys, so the primary's network is at fault. The primary must not
/// degrade to asynchronous commits.
#[test]
fn primary_cut_off_from_standbys_is_replaced_without_degrading() -> Result<()> {
    let cluster = ClusterBuilder::new("cut-from-standbys")
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let old = drill.primary;
    cluster.members[old].cut(&Cut::PeersPort(cluster.peers_of(old), 5432))?;
    let new = wait_until("another primary", WAIT_TIMEOUT, || {
        if let Ok(rule) = cluster.sync_standby_names(old)
            && rule.is_degraded()
        {
            return Ok(Err(rule));
        }
        match cluster.primaries()[..] {
            [primary] if primary != old => Ok(Ok(primary)),
            _ => Err(cluster.describe()),
        }
    })?;
    ensure!(new.is_ok(), "the primary degraded its sync quorum: {new:?}");
    drill.wait_takeover(&cluster)?;
    cluster.members[old].heal()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (_, outage) = drill.end_complete(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    cluster.finish()
}

/// CNPG #8790: two members with a flapping standby. The primary fails each time the standby rejoins
/// the quorum.
#[test]
fn primary_loss_at_each_flapping_standby_rejoin_loses_nothing() -> Result<()> {
    let mut cluster = ClusterBuilder::new("flapping")
        .members(2, 1)
        .mode("sync")
        .start()?;
    for _ in 0..3 {
        let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
        let (primary, standby) = (drill.primary, 1 - drill.primary);
        cluster.members[standby].cut(&Cut::Peers(cluster.peers_of(standby)))?;
        cluster.wait_sync_quorum(primary, "the sync quorum is empty", WAIT_TIMEOUT, |rule| {
            rule.is_degraded()
        })?;
        drill.wait_writing(clock() + Duration::from_millis(300))?;
        cluster.members[standby].heal()?;
        let name = cluster.members[standby].name.clone();
        cluster.wait_sync_quorum(primary, "it is named again", WAIT_TIMEOUT, |rule| {
            rule.members.contains(&name)
        })?;
        cluster.members[primary].kill_host()?;
        // Both outcomes are correct: a promotion if the change was complete, otherwise waiting for
        // the primary.
        std::thread::sleep(2 * LEASE);
        cluster.members[primary].start()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
        drill.end_complete(&cluster)?;
    }
    cluster.finish()
}

/// A standby reports its position unprompted only occasionally, so on an idle primary a quorum
/// change would wait for a client write. The daemon therefore writes some WAL itself.
#[test]
fn x22_sync_quorum_shrinks_and_grows_without_client_writes() -> Result<()> {
    let mut cluster = ClusterBuilder::new("idle-rule")
        .members(2, 1)
        .mode("sync")
        .start()?;
    let primary = cluster.wait_stable_quorum(1, 1, 2 * WAIT_TIMEOUT)?;
    let standby = 1 - primary;
    let began = clock();
    cluster.members[standby].kill_host()?;
    cluster.wait_sync_quorum(primary, "the sync quorum is empty", WAIT_TIMEOUT, |rule| {
        rule.is_degraded()
    })?;
    eprintln!("down after {:?}", clock() - began);
    cluster.members[standby].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let streaming = clock();
    cluster.wait_synchronous(1, 1, WAIT_TIMEOUT)?;
    eprintln!("up {:?} after it streamed", clock() - streaming);
    cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE kept AS SELECT 1 AS x")?;
    cluster.members[primary].kill_host()?;
    let new = cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    ensure!(cluster.sql(new, "SELECT count(*)::text FROM kept")? == ["1"]);
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

/// Settings changes use the same protocol as the loss of a standby, here under write load.
fn settings_change_the_sync_quorum_of_a_running_cluster(cluster: &mut Cluster) -> Result<()> {
    let drill = Drill::begin_confirmed(cluster, 1, 2)?;
    let primary = drill.primary;
    let [own, near, far] = [0, 1, 2].map(|step| cluster.members[(primary + step) % 3].name.clone());
    let mut both = vec![near.clone(), far.clone()];
    both.sort();
    let zones = |of: [&str; 3]| -> Vec<String> {
        let names = [&own, &near, &far].into_iter().zip(of);
        names
            .map(|(name, zone)| format!("zones.{name}={zone}"))
            .collect()
    };
    let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    for (change, confirmations, members) in [
        (words("sync_standbys=2"), 2, &both),
        (words("mode=strict min_sync_standbys=2"), 2, &both),
        (
            words("mode=sync sync_standbys=1 min_sync_standbys=1"),
            1,
            &both,
        ),
        (words("mode=async"), 0, &Vec::new()),
        (words("mode=sync"), 1, &both),
        (zones(["east", "east", "west"]), 1, &vec![far.clone()]),
        (zones(["", "", ""]), 1, &both),
    ] {
        let mut command = vec!["settings", "set"];
        command.extend(change.iter().map(String::as_str));
        command.push("--yes");
        cluster.ctl(&command)?;
        cluster.wait_sync_quorum(primary, &change.join(" "), WAIT_TIMEOUT, |rule| {
            rule.num_sync == confirmations && rule.members == *members
        })?;
        drill.wait_writing(clock())?;
    }
    let (history, outage) = drill.end_complete(cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    ensure!(history.timelines().len() == 1, "there was a failover");
    Ok(())
}
step!(settings_change_the_sync_quorum_of_a_running_cluster);
