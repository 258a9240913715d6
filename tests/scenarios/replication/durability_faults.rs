//! PostgreSQL's own hazards when one of its processes hangs at a bad time, tested in a full
//! cluster. Test name prefixes refer to `docs/internals/hazards.md`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::{GRPC_PORT, signal};
use cluster_tests::{Cluster, ClusterBuilder, Cut, WAIT_TIMEOUT, holds_for, wait_until};
use nix::sys::signal::Signal;

use crate::drill::{Drill, LEASE};

/// The PID of the primary's walsender for a standby.
pub fn walsender_of(cluster: &Cluster, primary: usize, standby: usize) -> Result<i32> {
    let name = &cluster.members[standby].name;
    let ask =
        format!("SELECT pid::text FROM pg_stat_replication WHERE application_name LIKE '{name}~%'");
    let found = cluster.sql(primary, &ask)?;
    found.concat().parse().with_context(|| format!("{found:?}"))
}

/// `SHOW` prints the new value but commits pass as before, because the checkpointer has not
/// published it. A sync quorum that is not in force must not be relied on; the old one still
/// counts.
#[test]
fn x2_sync_quorum_delayed_by_checkpointer_is_not_relied_on() -> Result<()> {
    let mut cluster = ClusterBuilder::new("checkpointer")
        .members(2, 1)
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let (primary, standby) = (drill.primary, 1 - drill.primary);
    cluster.members[standby].stop_postgres()?;
    cluster.wait_sync_quorum(primary, "the sync quorum is empty", WAIT_TIMEOUT, |rule| {
        rule.is_degraded()
    })?;
    let checkpointer = cluster.members[primary].postgres_process("checkpointer")?;
    signal(checkpointer, Signal::SIGSTOP)?;
    cluster.members[standby].continue_postgres();
    cluster.wait_sync_quorum(primary, "the fence is set", WAIT_TIMEOUT, |rule| {
        !rule.is_degraded()
    })?;
    // Commits continue: the sync quorum is configured but not in force.
    drill.wait_writing(clock() + Duration::from_millis(500))?;
    let rule = cluster.sync_standby_names(primary)?;
    ensure!(
        rule.members.is_empty(),
        "standby names were set before verification: {rule:?}"
    );
    cluster.members[primary].kill_host()?;
    crate::hosts::wait_status(&cluster, "missing-members", true)?;
    holds_for("no member is promoted", 2 * LEASE, || {
        match cluster.primaries()[..] {
            [] => Ok(()),
            [one] if one == primary => Ok(()),
            ref some => Err(format!("{some:?}")),
        }
    })?;
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// The WAL receiver outlives the removal of its upstream, because the startup process that would
/// stop it hangs. The standby seals only after a restart.
#[test]
fn x10_stalled_standby_startup_processes_lose_nothing() -> Result<()> {
    let cluster = ClusterBuilder::new("startup").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let old = drill.primary;
    let mut stopped = Vec::new();
    for standby in (0..3).filter(|index| *index != old) {
        let startup = cluster.members[standby].postgres_process("startup")?;
        signal(startup, Signal::SIGSTOP)?;
        stopped.push(startup);
    }
    // Replication continues while the other members revoke the primary.
    cluster.members[old].cut(&Cut::Port(GRPC_PORT))?;
    drill.wait_takeover(&cluster)?;
    ensure!(
        stopped
            .iter()
            .any(|pid| !std::path::Path::new(&format!("/proc/{pid}")).exists()),
        "a standby was promoted while its position could advance"
    );
    cluster.members[old].heal()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// A half-open connection remains on the primary, the standby reconnects, and PostgreSQL would
/// count both. A slot per standby prevents the second connection.
#[test]
fn x9_a_standby_that_reconnects_is_not_counted_twice() -> Result<()> {
    let mut cluster = ClusterBuilder::new("twice-counted")
        .mode("strict")
        .setting("k = 2")
        .setting("k_min = 2")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 2, 2)?;
    let primary = drill.primary;
    let (half, gone) = ((primary + 1) % 3, (primary + 2) % 3);
    cluster.members[gone].kill_host()?;
    // The receiver dies unnoticed, because the primary's walsender is stopped.
    let sender = walsender_of(&cluster, primary, half)?;
    signal(sender, Signal::SIGSTOP)?;
    let receiver = cluster.members[half].postgres_process("walreceiver")?;
    signal(receiver, Signal::SIGKILL)?;
    std::thread::sleep(Duration::from_secs(1));
    let rows = drill.count();
    let twice = "SELECT count(*)::text FROM pg_stat_replication WHERE sync_priority > 0 \
                 GROUP BY application_name HAVING count(*) > 1";
    holds_for("one standby does not count twice", 2 * LEASE, || {
        if drill.count() > rows {
            return Err(format!("{} rows, there were {rows}", drill.count()));
        }
        match cluster.sql(primary, twice) {
            Ok(found) if !found.is_empty() => Err(format!("counted twice: {found:?}")),
            _ => Ok(()),
        }
    })?;
    // It may have exited with its server already.
    let _ = signal(sender, Signal::SIGCONT);
    cluster.members[gone].start()?;
    drill.wait_writing(clock())?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// Any client can use a standby's `application_name`, so the client network may not replicate at
/// all.
fn x7_client_using_a_standby_name_cannot_replicate(cluster: &mut Cluster) -> Result<()> {
    cluster.set_mode("strict")?;
    let drill = Drill::begin_confirmed(cluster, 1, 1)?;
    let (primary, standby) = (drill.primary, 1 - drill.primary);
    let ask = "SELECT application_name FROM pg_stat_replication WHERE sync_priority > 0";
    let name = cluster.sql(primary, ask)?.concat();
    cluster.members[standby].kill_host()?;
    let folder = cluster.folder.join("stranger");
    std::fs::create_dir(&folder)?;
    let member = &cluster.members[primary];
    let conninfo = format!(
        "host={} port=5432 user=replicator password={} application_name={name}",
        member.host.address,
        cluster_tests::cluster::config::PASSWORD
    );
    let mut stranger = cluster.clients.command(Path::new("timeout"));
    stranger.arg("10").arg(member.bin.join("pg_receivewal"));
    stranger.args(["--synchronous", "--no-loop", "-d", &conninfo, "-D"]);
    stranger.arg(&folder);
    let refused = Host::run(stranger);
    let output = format!("{refused:?}");
    ensure!(
        refused.is_err() && output.contains("pg_hba.conf"),
        "{output}"
    );
    cluster.members[standby].start()?;
    drill.wait_writing(clock())?;
    drill.end_complete(cluster)?;
    Ok(())
}
step!(x7_client_using_a_standby_name_cannot_replicate);

/// The same from a member's host, which `pg_hba.conf` admits: the client has the name but not the
/// member's slot.
#[test]
fn x7_impostor_on_a_member_host_is_terminated_and_counted() -> Result<()> {
    let mut cluster = ClusterBuilder::new("stranger-inside")
        .members(2, 1)
        .mode("strict")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let (primary, standby) = (drill.primary, 1 - drill.primary);
    cluster.expect_error("counted as a synchronous standby but belongs to no member");
    let ask = "SELECT application_name FROM pg_stat_replication WHERE sync_priority > 0";
    let name = cluster.sql(primary, ask)?.concat();
    let folder = cluster.folder.join("stranger-inside");
    std::fs::create_dir(&folder)?;
    let member = &cluster.members[primary];
    let conninfo = format!(
        "host={} port=5432 user=replicator password={} application_name={name}",
        member.host.address,
        cluster_tests::cluster::config::PASSWORD
    );
    let mut stranger = cluster.members[standby].host.command(Path::new("timeout"));
    stranger.arg("20").arg(member.bin.join("pg_receivewal"));
    stranger.args(["--synchronous", "--no-loop", "-d", &conninfo, "-D"]);
    stranger.arg(&folder);
    let ended = Host::run(stranger);
    let output = format!("{ended:?}");
    ensure!(
        ended.is_err() && output.contains("terminating connection"),
        "{output}"
    );
    wait_until("status reports the terminated client", WAIT_TIMEOUT, || {
        let screen = cluster.status().map_err(|error| format!("{error:#}"))?;
        let is_reported = screen.contains("under a member's name and were terminated");
        if is_reported { Ok(()) } else { Err(screen) }
    })?;
    drill.wait_writing(clock())?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// A cancelled wait is acknowledged with a warning. That cannot be prevented, so the daemon reports
/// it.
#[test]
fn x3_cancelled_sync_wait_is_reported() -> Result<()> {
    let mut cluster = ClusterBuilder::new("cancelled")
        .members(2, 1)
        .mode("strict")
        .start()?;
    let primary = cluster.wait_stable_quorum(1, 1, 2 * WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE kept (x int)")?;
    cluster.members[1 - primary].kill_host()?;
    let config = cluster
        .login()
        .config(&cluster.members[primary].host.address, 5432);
    let (sender, receiver) = std::sync::mpsc::channel();
    cluster.start_task(async move {
        if let Ok((client, notices)) =
            cluster_tests::clients::sql::connect_and_listen(&config, WAIT_TIMEOUT).await
        {
            let answer = client.simple_query("INSERT INTO kept VALUES (1)").await;
            // The test may be over.
            let _ = sender.send((answer.is_ok(), notices.take()));
        }
    });
    let cancel = "SELECT count(pg_cancel_backend(pid))::text FROM pg_stat_activity \
                  WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT INTO kept%'";
    wait_until("a wait is cancelled", WAIT_TIMEOUT, || {
        match cluster.sql(primary, cancel) {
            Ok(found) if found == ["1"] => Ok(()),
            seen => Err(format!("{seen:?}")),
        }
    })?;
    let (acknowledged, notices) = receiver.recv_timeout(WAIT_TIMEOUT)?;
    ensure!(
        acknowledged,
        "PostgreSQL refuses it now: the documentation is out of date"
    );
    ensure!(
        notices.iter().any(|text| text.starts_with("canceling")),
        "{notices:?}"
    );
    let name = "clusterd_sync_cancelled_waits_total";
    wait_until("the daemon counted it", WAIT_TIMEOUT, || {
        let metrics = cluster.get(primary, "/metrics").map(|answer| answer.body);
        let metrics = metrics.map_err(|error| format!("{error:#}"))?;
        let line = metrics.lines().find(|line| line.starts_with(name));
        match line.and_then(|line| line.rsplit_once(' ')) {
            Some((_, count)) if count != "0" => Ok(()),
            _ => Err(format!("{line:?}")),
        }
    })?;
    wait_until("the history records it", WAIT_TIMEOUT, || {
        let history = cluster.ctl(&["history"]);
        match history.map_err(|error| format!("{error:#}"))? {
            sender if sender.contains("waits-cancelled") => Ok(()),
            seen => Err(seen),
        }
    })?;
    cluster.finish()
}

/// As documented: no timeout ends a sync wait, and a session terminated during one leaves a visible
/// row that was never acknowledged.
#[test]
fn x4_x5_sync_wait_never_times_out_nor_acknowledges_if_killed() -> Result<()> {
    let mut cluster = ClusterBuilder::new("terminated")
        .members(2, 1)
        .mode("strict")
        .start()?;
    let primary = cluster.wait_stable_quorum(1, 1, 2 * WAIT_TIMEOUT)?;
    let standby = 1 - primary;
    cluster.sql(primary, "CREATE TABLE kept (x int)")?;
    cluster.members[standby].kill_host()?;
    let config = cluster
        .login()
        .config(&cluster.members[primary].host.address, 5432);
    let (sender, receiver) = std::sync::mpsc::channel();
    cluster.start_task(async move {
        if let Ok(client) = cluster_tests::clients::sql::connect(&config, WAIT_TIMEOUT).await {
            // The test may be over.
            let _ = client.simple_query("SET statement_timeout = '300ms'").await;
            let answer = client.simple_query("INSERT INTO kept VALUES (1)").await;
            let _ = sender.send(answer.is_ok());
        }
    });
    let waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' \
                   AND query LIKE 'INSERT INTO kept%' AND now() - query_start > '2s'";
    let count = format!("SELECT count(*)::text {waiting}");
    wait_until(
        "it waits for far longer than its timeout",
        WAIT_TIMEOUT,
        || match cluster.sql(primary, &count) {
            Ok(found) if found == ["1"] => Ok(()),
            seen => Err(format!("{seen:?}")),
        },
    )?;
    cluster.sql(
        primary,
        &format!("SELECT pg_terminate_backend(pid)::text {waiting}"),
    )?;
    ensure!(
        !receiver.recv_timeout(WAIT_TIMEOUT)?,
        "a terminated wait was acknowledged"
    );
    ensure!(cluster.sql(primary, "SELECT count(*)::text FROM kept")? == ["1"]);
    cluster.members[standby].start()?;
    cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)?;
    cluster.finish()
}

/// CNPG #11114 as reported: the WAL receiver of the switchover target hangs, so rows acknowledged
/// meanwhile are only on the other standby.
#[test]
fn switchover_with_stalled_target_walreceiver_loses_nothing() -> Result<()> {
    let cluster = ClusterBuilder::new("frozen-target").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let target = (drill.primary + 1) % 3;
    let name = cluster.members[target].name.clone();
    let receiver = cluster.members[target].postgres_process("walreceiver")?;
    signal(receiver, Signal::SIGSTOP)?;
    drill.wait_writing(clock())?;
    // It may be refused, aborted, or completed after fetching all WAL, but nothing may be lost.
    let answer = cluster.ctl(&["switchover", "--to", &name, "--yes"]);
    let _ = signal(receiver, Signal::SIGCONT);
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    ensure!(
        answer.is_err() || primary == target,
        "the switchover succeeded, but {} is the primary: {answer:?}",
        cluster.members[primary].name
    );
    eprintln!("the switchover returned {answer:?}");
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// pgconsul #199 as reported: the old primary returns during the election while both standbys'
/// startup processes hang, so their WAL receivers keep running.
#[test]
fn old_primary_returning_to_stalled_standbys_loses_nothing() -> Result<()> {
    let cluster = ClusterBuilder::new("returning").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let old = drill.primary;
    let mut stopped = Vec::new();
    for standby in (0..3).filter(|index| *index != old) {
        let startup = cluster.members[standby].postgres_process("startup")?;
        signal(startup, Signal::SIGSTOP)?;
        stopped.push(startup);
    }
    cluster.members[old].cut(&Cut::Port(GRPC_PORT))?;
    wait_until(
        "the old primary has stopped serving",
        WAIT_TIMEOUT,
        || match cluster.primaries()[..] {
            [] => Ok(()),
            ref some => Err(format!("{some:?}")),
        },
    )?;
    cluster.members[old].heal()?;
    // The old primary has all rows and may be granted again; no standby may while a WAL receiver
    // runs.
    holds_for("no other member is promoted", 2 * LEASE, || {
        match cluster.primaries()[..] {
            [] => Ok(()),
            [one] if one == old => Ok(()),
            ref some => Err(format!("{some:?}")),
        }
    })?;
    for startup in stopped {
        let _ = signal(startup, Signal::SIGCONT);
    }
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}
