//! Modes `sync` and `strict`: after any fault of a primary under load, every member has every
//! acknowledged row and all members are equal.

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, ClusterBuilder, Cut, WAIT_TIMEOUT, holds_for, wait_until};
use std::time::Duration;

use crate::drill::{Drill, LEASE, LONGEST_OUTAGE};

/// An action on a member.
type Step = fn(&mut Cluster, usize) -> Result<()>;

/// A fault of the primary and its repair.
struct Fault {
    what: &'static str,
    inject: Step,
    repair: Step,
}

const HOST_LOST: Fault = Fault {
    what: "its host is lost",
    inject: |cluster, primary| cluster.members[primary].kill_host(),
    repair: |cluster, old| cluster.members[old].start(),
};

const FROZEN: Fault = Fault {
    what: "its host is frozen for three leases",
    inject: |cluster, primary| {
        cluster.members[primary].host.freeze()?;
        std::thread::sleep(3 * LEASE);
        Ok(())
    },
    repair: |cluster, old| cluster.members[old].host.thaw(),
};

const CUT_OFF: Fault = Fault {
    what: "it is cut off from all members",
    inject: |cluster, primary| cluster.isolate(primary),
    repair: |cluster, old| cluster.members[old].heal(),
};

/// Standbys that are about to be sealed acknowledge its writes until the lease ends.
const WITHOUT_PEERS: Fault = Fault {
    what: "it is cut off from its peers while replication continues",
    inject: |cluster, primary| {
        cluster.members[primary].cut(&Cut::Port(cluster_tests::cluster::member::GRPC_PORT))
    },
    repair: |cluster, old| cluster.members[old].heal(),
};

/// For each fault in turn: breaks the primary under load, waits for the failover, repairs and
/// compares.
fn loses_nothing(cluster: &mut Cluster, faults: &[Fault]) -> Result<()> {
    for Fault {
        what,
        inject: blow,
        repair,
    } in faults
    {
        let drill = Drill::begin_confirmed(cluster, 1, 1)?;
        let old = drill.primary;
        blow(cluster, old)?;
        drill.wait_takeover(cluster).context(*what)?;
        repair(cluster, old)?;
        cluster.wait_replicating(WAIT_TIMEOUT).context(*what)?;
        let (history, outage) = drill.end_complete(cluster).context(*what)?;
        ensure!(outage < LONGEST_OUTAGE, "{what}: {outage:?}");
        let changes = history.changes_of_primary();
        ensure!(changes > 0, "{what}: no other primary");
    }
    Ok(())
}

fn sync_mode_loses_no_row_on_primary_crash_freeze_or_partition(
    cluster: &mut Cluster,
) -> Result<()> {
    let faults = [HOST_LOST, FROZEN, CUT_OFF, WITHOUT_PEERS];
    loses_nothing(cluster, &faults)
}
step!(sync_mode_loses_no_row_on_primary_crash_freeze_or_partition);

#[test]
fn strict_mode_loses_no_row_on_primary_host_loss() -> Result<()> {
    let mut cluster = ClusterBuilder::new("strict-host-lost")
        .mode("strict")
        .start()?;
    loses_nothing(&mut cluster, &[HOST_LOST])?;
    cluster.finish()
}

/// Every commit waits for both standbys, so either one has all acknowledged rows.
#[test]
fn two_sync_standbys_tolerate_losing_primary_then_standby() -> Result<()> {
    let mut cluster = ClusterBuilder::new("sync-two-lost")
        .members(3, 2)
        .mode("sync")
        .setting("k = 2")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 2, 2)?;
    let old = drill.primary;
    let other = (0..3).find(|index| *index != old).unwrap_or_default();
    cluster.members[old].kill_host()?;
    cluster.members[other].kill_host()?;
    drill.wait_takeover(&cluster)?;
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// k = 1, three databases, five voters: the primary and an acknowledging standby fail together. The
/// third member has enough votes but may lack rows, so it must not be promoted.
#[test]
fn losing_primary_and_only_sync_standby_prevents_promotion() -> Result<()> {
    let mut cluster = ClusterBuilder::new("sync-two-at-once")
        .setting("k = 1")
        .members(3, 2)
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let old = drill.primary;
    let rule = cluster.sync_standby_names(old)?;
    let places: Vec<usize> = (0..3).filter(|index| *index != old).collect();
    let lost = places
        .iter()
        .copied()
        .find(|index| rule.members.contains(&cluster.members[*index].name))
        .unwrap_or(places[0]);
    cluster.members[old].kill_host()?;
    cluster.members[lost].kill_host()?;
    wait_until("the epoch has ended", WAIT_TIMEOUT, || {
        match cluster.primaries()[..] {
            [] => Ok(()),
            ref some => Err(format!("{some:?}")),
        }
    })?;
    crate::hosts::wait_status(&cluster, "missing-members", true)?;
    holds_for("no member is promoted", 2 * LEASE, || {
        match cluster.primaries()[..] {
            [] => Ok(()),
            ref some => Err(format!("{some:?}")),
        }
    })?;
    let status = cluster.status()?;
    ensure!(status.contains("missing-members"), "{status}");
    for index in [old, lost] {
        let name = &cluster.members[index].name;
        ensure!(
            status.contains(name.as_str()),
            "{name} is not named: {status}"
        );
    }
    // One of the two is enough: the survivors then intersect every set that may have acknowledged.
    cluster.members[lost].start()?;
    cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.members[old].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// pgconsul #199: the old primary returns during the election.
#[test]
fn sync_mode_loses_nothing_if_old_primary_returns_mid_election() -> Result<()> {
    let mut cluster = ClusterBuilder::new("sync-returns").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let old = drill.primary;
    cluster.members[old].kill_host()?;
    wait_until("the epoch is revoked", WAIT_TIMEOUT, || {
        let is_logged = |index: &usize| {
            let log = cluster_tests::cluster::logs::tail(&cluster.members[*index].log(), 200);
            *index != old && log.contains("primary-silent")
        };
        if (0..3).any(|index| is_logged(&index)) {
            Ok(())
        } else {
            Err(cluster.describe())
        }
    })?;
    cluster.members[old].start()?;
    let back = clock();
    drill.wait_writing(back)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// Patroni #3703: unreplicated WAL without commits (a checkpoint, a segment switch) is not lag.
#[test]
fn sync_mode_replaces_idle_primary_with_unsent_wal_at_once() -> Result<()> {
    let mut cluster = ClusterBuilder::new("sync-idle").mode("sync").start()?;
    let old = cluster.wait_stable_quorum(1, 1, 2 * WAIT_TIMEOUT)?;
    cluster.sql(old, "CREATE TABLE kept AS SELECT 1 AS x")?;
    cluster.members[old].cut(&Cut::PeersPort(cluster.peers_of(old), 5432))?;
    // No checkpoint here, so that the test does not depend on disk speed.
    let own = "SELECT pg_logical_emit_message(false, 'own', 'x')::text, pg_switch_wal()";
    cluster.sql(old, own)?;
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    ensure!(cluster.sql(new, "SELECT count(*)::text FROM kept")? == ["1"]);
    cluster.members[old].heal()?;
    cluster.members[old].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

/// CNPG #11114: the target was chosen before the old primary had stopped, so a switchover lost rows
/// that only the other standby had acknowledged.
#[test]
fn sync_switchover_keeps_rows_acknowledged_by_either_standby() -> Result<()> {
    let cluster = ClusterBuilder::new("sync-switchover")
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    for turn in 0..3 {
        let primary = cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)?;
        let target = (primary + 1 + turn % 2) % 3;
        // Stop the target's WAL receiver briefly, so that the other standby acknowledges.
        let receiver = cluster.members[target].postgres_process("walreceiver")?;
        cluster_tests::cluster::member::signal(receiver, nix::sys::signal::Signal::SIGSTOP)?;
        let since = clock();
        drill.wait_writing(since)?;
        cluster_tests::cluster::member::signal(receiver, nix::sys::signal::Signal::SIGCONT)?;
        let name = cluster.members[target].name.clone();
        // Whether it is refused, completed or aborted, nothing may be lost.
        let output = cluster.ctl(&["switchover", "--to", &name, "--yes"]);
        eprintln!("switchover to {name}: {output:?}");
        drill.wait_writing(clock())?;
    }
    let (history, _) = drill.end_complete(&cluster)?;
    ensure!(history.changes_of_primary() > 0, "no switchover happened");
    cluster.finish()
}

/// A session terminated mid-statement leaves an unflushed abort record. The target must receive
/// that too, or the old primary is ahead of it and remains primary.
#[test]
fn sync_switchover_under_load_always_reaches_its_target() -> Result<()> {
    let cluster = ClusterBuilder::new("sync-switchovers")
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    for _ in 0..4 {
        let old = cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)?;
        cluster.ctl(&["switchover", "--yes"])?;
        drill.wait_writing(clock())?;
        ensure!(cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)? != old);
    }
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// resource-agents #24: a standby that had left the sync quorum was promoted instead of the one
/// that acknowledged.
#[test]
fn lagging_standby_that_left_sync_quorum_is_not_promoted_as_is() -> Result<()> {
    let mut cluster = ClusterBuilder::new("sync-left-behind")
        .mode("sync")
        .setting("k = 2")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 2, 2)?;
    let old = drill.primary;
    let behind = (old + 1) % 3;
    let name = cluster.members[behind].name.clone();
    cluster.members[behind].stop_postgres()?;
    cluster.wait_sync_quorum(
        old,
        "the standby leaves the sync quorum",
        WAIT_TIMEOUT,
        |rule| rule.num_sync == 1 && !rule.members.contains(&name),
    )?;
    let without = clock();
    drill.wait_writing(without + Duration::from_millis(500))?;
    cluster.members[old].kill_host()?;
    cluster.members[behind].continue_postgres();
    drill.wait_takeover(&cluster)?;
    cluster.members[old].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// A returning primary with diverged WAL must not stream under a synchronous name: its position
/// would make PostgreSQL acknowledge commits that no standby has.
#[test]
fn x28_a_diverged_old_primary_never_counts_before_it_was_rewound() -> Result<()> {
    let cluster = ClusterBuilder::new("sync-diverged").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let old = drill.primary;
    cluster.isolate(old)?;
    // A megabyte that no standby receives; the commit waits for an acknowledgement that never
    // comes.
    let tail = format!(
        "psql -h {} -U postgres -c \"CREATE TABLE tail AS SELECT repeat('x', 100) AS v \
         FROM generate_series(1, 10000)\" >/dev/null 2>&1",
        cluster.members[old].host.address
    );
    let mut shell = cluster.clients.command(std::path::Path::new("timeout"));
    shell.args(["5", "sh", "-c", &tail]);
    // It ends with the epoch or at its timeout.
    let _ = Host::run(shell);
    let new = drill.wait_takeover(&cluster)?;
    let name = cluster.members[old].name.clone();
    cluster.members[old].heal()?;
    let beyond = format!(
        "SELECT application_name || ' ' || flush_lsn FROM pg_stat_replication \
         WHERE application_name LIKE '{name}~%' AND sync_priority > 0 \
         AND flush_lsn > pg_current_wal_flush_lsn()"
    );
    wait_until("it streams again", WAIT_TIMEOUT, || {
        // One hit may be a race between two reads; the same hit twice is not.
        let twice = [cluster.sql(new, &beyond), cluster.sql(new, &beyond)];
        match twice {
            [Ok(first), Ok(second)] if !first.is_empty() && first == second => {
                return Ok(Err(first));
            }
            _ => {}
        }
        match cluster.wait_replicating(Duration::ZERO) {
            Ok(_) => Ok(Ok(())),
            Err(error) => Err(format!("{error:#}")),
        }
    })?
    .or_else(|found| bail!("it counted with WAL the primary does not have: {found:?}"))?;
    drill.end_complete(&cluster)?;
    ensure!(
        cluster.sql(new, "SELECT to_regclass('tail') IS NULL")? == ["t"],
        "the tail came back"
    );
    cluster.finish()
}
