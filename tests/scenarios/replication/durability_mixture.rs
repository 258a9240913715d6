//! While the sync quorum changes, a walsender can combine the new value with member priorities from
//! the old one. PostgreSQL then acknowledges what neither quorum allows, so the joint quorum of
//! both is what counts.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, ClusterBuilder, Cut, WAIT_TIMEOUT, holds_for, wait_until};
use nix::sys::signal::Signal;

use super::durability_faults::walsender_of;
use super::durability_steps::live_quorums;
use crate::drill::{Drill, LEASE};

/// Upper bound for each step.
const SOON: Duration = Duration::from_secs(2);
/// On a busy machine a step may be too slow, so the sequence is retried.
const ATTEMPTS: u32 = 5;

/// While k shrinks, one walsender is stopped and the others mix the old quorum with the new one.
/// The primary fails in the middle.
#[test]
fn x27_failover_with_frozen_walsender_as_k_shrinks_loses_nothing() -> Result<()> {
    let mut cluster = ClusterBuilder::new("mixture")
        .mode("sync")
        .setting("k = 2")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 2, 2)?;
    let old = drill.primary;
    let frozen = (old + 1) % 3;
    let sender = walsender_of(&cluster, old, frozen)?;
    let before = cluster.sync_standby_names(old)?;
    // Stop its standby too, so that it leaves the quorum. The change can be configured but not
    // verified, because the stopped walsender cannot load it.
    signal(sender, Signal::SIGSTOP)?;
    cluster.members[frozen].stop_postgres()?;
    cluster.wait_sync_quorum(old, "the sync quorum shrinks", WAIT_TIMEOUT, |rule| {
        rule.text != before.text
    })?;
    let shrunk = clock();
    drill.wait_writing(shrunk)?;
    cluster.members[old].kill_host()?;
    cluster.members[frozen].continue_postgres();
    drill.wait_takeover(&cluster)?;
    cluster.members[old].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// Inserts a row in a separate session. The channel reports whether the commit was acknowledged.
fn insert_and_wait(cluster: &Cluster, primary: usize, row: u32) -> Receiver<bool> {
    let address = &cluster.members[primary].host.address;
    let config = cluster.login().config(address, 5432);
    let (sender, acknowledged) = channel();
    cluster.start_task(async move {
        if let Ok((client, notices)) =
            cluster_tests::clients::sql::connect_and_listen(&config, WAIT_TIMEOUT).await
        {
            let insert = format!("INSERT INTO kept VALUES ({row})");
            let answer = client.simple_query(&insert).await;
            // The test may be over.
            let _ = sender.send(answer.is_ok() && notices.take().is_empty());
        }
    });
    acknowledged
}

/// Goes from 2 of (gone, left) to 1 of (left), with a row that only the primary and `gone` have.
/// Returns whether the row was acknowledged. All of it must finish before a standby counts as
/// unresponsive.
fn is_mixed(
    cluster: &Cluster,
    [old, gone, left]: [usize; 3],
    stopped: &mut Vec<i32>,
    row: u32,
) -> Result<bool> {
    let to_gone = walsender_of(cluster, old, gone)?;
    let to_left = walsender_of(cluster, old, left)?;
    let receiver = cluster.members[left].postgres_process("walreceiver")?;
    stopped.extend([receiver, to_left, to_gone]);
    // Queue a reply from `left`, to WAL sent earlier, that its stopped walsender has not read.
    signal(receiver, Signal::SIGSTOP)?;
    std::thread::sleep(Duration::from_millis(50));
    signal(to_left, Signal::SIGSTOP)?;
    signal(receiver, Signal::SIGCONT)?;
    let acknowledged = insert_and_wait(cluster, old, row);
    let has_it = format!(
        "SELECT count(*)::text FROM pg_stat_activity, pg_stat_replication AS r \
         WHERE wait_event = 'SyncRep' AND query = 'INSERT INTO kept VALUES ({row})' \
         AND r.pid = {to_gone} AND r.flush_lsn = pg_current_wal_flush_lsn()"
    );
    wait_until(
        "the row is on one standby and waits",
        SOON,
        || match cluster.sql(old, &has_it) {
            Ok(found) if found == ["1"] => Ok(()),
            seen => Err(format!("{seen:?}")),
        },
    )?;
    signal(to_gone, Signal::SIGSTOP)?;
    // What `left`'s walsender sends when it resumes must not arrive.
    let primary = vec![cluster.members[old].host.address.clone()];
    cluster.members[left].cut(&Cut::PeersPort(primary, 5432))?;
    cluster.ctl(&set_nosync(cluster, gone, "nosync=true"))?;
    let name = cluster.members[left].name.clone();
    cluster.wait_sync_quorum(old, "only one synchronous standby is left", SOON, |rule| {
        rule.is(1, &[name.as_str()])
    })?;
    signal(to_left, Signal::SIGCONT)?;
    Ok(acknowledged.recv_timeout(SOON)?)
}

fn set_nosync<'a>(cluster: &'a Cluster, member: usize, tag: &'a str) -> [&'a str; 6] {
    let name = cluster.members[member].name.as_str();
    ["settings", "set", tag, "--member", name, "--yes"]
}

/// Forces the hazard: `left` satisfies both the old and the new quorum but lacks the row, so it
/// must not be promoted alone.
#[test]
fn x27_row_acknowledged_by_mixed_sync_quorums_is_not_lost() -> Result<()> {
    let mut cluster = ClusterBuilder::new("mixture-forced")
        .members(3, 2)
        .mode("sync")
        .setting("k = 2")
        .start()?;
    let mut drill = Drill::begin_confirmed(&cluster, 2, 2)?;
    cluster.sql(drill.primary, "CREATE TABLE kept (x int)")?;
    let mut row = 0;
    let [old, gone, left] = loop {
        row += 1;
        let old = cluster.wait_synchronous(2, 2, 2 * WAIT_TIMEOUT)?;
        let all = [old, (old + 1) % 3, (old + 2) % 3];
        let mut stopped = Vec::new();
        match is_mixed(&cluster, all, &mut stopped, row) {
            Ok(true) => break all,
            missed if row == ATTEMPTS => bail!("PostgreSQL mixed nothing: {missed:?}"),
            missed => eprintln!("too slow: {missed:?}"),
        }
        for pid in stopped {
            // Its server may have ended it.
            let _ = signal(pid, Signal::SIGCONT);
        }
        cluster.members[all[2]].heal()?;
        cluster.ctl(&set_nosync(&cluster, all[1], "nosync=false"))?;
    };
    drill.primary = old;
    // No walsender of `gone` has loaded the new quorum, so it is not active and the older one is
    // still live.
    let live = live_quorums(&cluster, gone)?;
    ensure!(live.len() > 1, "{live:?}");
    cluster.members[old].kill_host()?;
    cluster.members[gone].kill_host()?;
    let is_waited_for = wait_until("one of both is waited for", WAIT_TIMEOUT, || {
        if cluster.primaries().iter().any(|one| *one != old) {
            return Ok(false);
        }
        let status = cluster.status().map_err(|error| format!("{error:#}"))?;
        let is_reported = status.contains("missing-members");
        if is_reported { Ok(true) } else { Err(status) }
    })?;
    ensure!(is_waited_for, "the one that lacks the row was promoted");
    holds_for(
        "the one that lacks the row is not promoted",
        2 * LEASE,
        || match cluster.primaries()[..] {
            [] => Ok(()),
            [one] if one == old => Ok(()),
            ref some => Err(format!("{some:?}")),
        },
    )?;
    cluster.members[left].heal()?;
    cluster.members[gone].start()?;
    let new = drill.wait_takeover(&cluster)?;
    let kept = format!("SELECT count(*)::text FROM kept WHERE x = {row}");
    ensure!(cluster.sql(new, &kept)? == ["1"], "the row is lost");
    cluster.members[old].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}
