//! Mode `sync` with standbys that acknowledge but do not replay. Their WAL counts in a failover,
//! others fetch it, and the promoted member replays all of it.

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use crate::drill::{Drill, LONGEST_OUTAGE};

fn pause(cluster: &Cluster, index: usize) -> Result<()> {
    cluster.sql(index, "SELECT pg_wal_replay_pause()::text")?;
    wait_until("replay is paused", WAIT_TIMEOUT, || {
        match cluster.sql(index, "SELECT pg_get_wal_replay_pause_state()") {
            Ok(state) if state == ["paused"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

/// Removes any apply delay and resumes replay.
fn resume_replay(cluster: &Cluster, index: usize) -> Result<()> {
    cluster.sql(index, "ALTER SYSTEM RESET recovery_min_apply_delay")?;
    cluster.sql(index, "SELECT pg_reload_conf()::text")?;
    cluster.sql(index, "SELECT pg_wal_replay_resume()::text")?;
    Ok(())
}

/// One standby is paused and the other is delayed by an hour. With no alternative, one of them
/// replays everything and is promoted.
fn failover_with_paused_and_delayed_standbys_loses_no_row(cluster: &mut Cluster) -> Result<()> {
    let drill = Drill::begin_confirmed(cluster, 1, 1)?;
    let old = drill.primary;
    let (paused, delayed) = ((old + 1) % 3, (old + 2) % 3);
    pause(cluster, paused)?;
    cluster.sql(delayed, "ALTER SYSTEM SET recovery_min_apply_delay = '1h'")?;
    cluster.sql(delayed, "SELECT pg_reload_conf()::text")?;
    // Commits are acknowledged although no standby has replayed them.
    drill.wait_writing(clock() + Duration::from_secs(2))?;
    let replayed = "SELECT pg_last_wal_replay_lsn()::text";
    ensure!(cluster.sql(delayed, replayed)? == cluster.sql(delayed, replayed)?);
    cluster.members[old].kill_host()?;
    let new = drill.wait_takeover(cluster)?;
    ensure!(new == paused || new == delayed, "{new}");
    let other = if new == paused { delayed } else { paused };
    resume_replay(cluster, other)?;
    cluster.members[old].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    let (history, outage) = drill.end_complete(cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    ensure!(history.changes_of_primary() > 0, "no other primary");
    cluster
        .sql(new, "ALTER SYSTEM RESET recovery_min_apply_delay")
        .map(drop)
}
step!(failover_with_paused_and_delayed_standbys_loses_no_row);

/// The only acknowledging standby crashes with the primary. After its restart it reports less than
/// it acknowledged, and less than the other standby, until it has read its own WAL. With the apply
/// delay that would take an hour.
#[test]
fn x1_sync_standby_crashing_with_primary_is_not_seen_as_behind() -> Result<()> {
    let mut cluster = ClusterBuilder::new("held-killed").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let old = drill.primary;
    let (confirms, behind) = ((old + 1) % 3, (old + 2) % 3);
    let delay = "ALTER SYSTEM SET recovery_min_apply_delay = '1h'";
    cluster.sql(confirms, delay)?;
    cluster.sql(confirms, "SELECT pg_reload_conf()::text")?;
    drill.wait_writing(clock() + Duration::from_millis(500))?;
    let receiver = cluster.members[behind].postgres_process("walreceiver")?;
    signal(receiver, Signal::SIGSTOP)?;
    let name = cluster.members[behind].name.clone();
    cluster.wait_sync_quorum(
        old,
        "the standby leaves the sync quorum",
        WAIT_TIMEOUT,
        |rule| !rule.members.contains(&name),
    )?;
    drill.wait_writing(clock() + Duration::from_millis(500))?;
    cluster.members[confirms].kill_postmaster()?;
    cluster.members[old].kill_host()?;
    signal(receiver, Signal::SIGCONT)?;
    let new = drill.wait_takeover(&cluster)?;
    if new != confirms {
        resume_replay(&cluster, confirms)?;
    }
    cluster.members[old].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    let (history, outage) = drill.end_complete(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    ensure!(history.changes_of_primary() > 0, "no other primary");
    cluster.finish()
}

#[test]
fn a_paused_standby_seals_after_a_transient_wal_read_error() -> Result<()> {
    let mut cluster = ClusterBuilder::new("held-unreadable")
        .members(2, 1)
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let (old, paused) = (drill.primary, 1 - drill.primary);
    pause(&cluster, paused)?;
    drill.wait_writing(clock() + Duration::from_millis(500))?;
    let wal = cluster.members[paused].data_dir().join("pg_wal");
    let set_segment_modes = |mode| -> Result<()> {
        for entry in fs::read_dir(&wal)? {
            let path = entry?.path();
            if path.is_file() && path.extension().is_none() {
                fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
            }
        }
        Ok(())
    };
    cluster.members[old].kill_host()?;
    set_segment_modes(0o200)?;
    wait_until("a failed read", WAIT_TIMEOUT, || {
        let log = fs::read_to_string(cluster.members[paused].log()).unwrap_or_default();
        log.contains("could not read the end of WAL")
            .then_some(())
            .ok_or(log)
    })?;
    set_segment_modes(0o600)?;
    drill.wait_takeover(&cluster)?;
    cluster.members[old].start()?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// Only the paused standby has the last rows. The other one fetches them, and the operator's pause
/// is kept.
#[test]
fn paused_standby_forwards_its_wal_to_the_promoted_one() -> Result<()> {
    let mut cluster = ClusterBuilder::new("held-source").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let old = drill.primary;
    let (paused, behind) = ((old + 1) % 3, (old + 2) % 3);
    pause(&cluster, paused)?;
    let receiver = cluster.members[behind].postgres_process("walreceiver")?;
    signal(receiver, Signal::SIGSTOP)?;
    let name = cluster.members[behind].name.clone();
    cluster.wait_sync_quorum(
        old,
        "the standby leaves the sync quorum",
        WAIT_TIMEOUT,
        |rule| !rule.members.contains(&name),
    )?;
    drill.wait_writing(clock() + Duration::from_millis(500))?;
    cluster.members[old].kill_host()?;
    signal(receiver, Signal::SIGCONT)?;
    let new = drill.wait_takeover(&cluster)?;
    ensure!(new == behind, "{new} and not {behind}");
    let is_paused = cluster.sql(paused, "SELECT pg_is_wal_replay_paused()::text")?;
    ensure!(is_paused == ["true"], "{is_paused:?}");
    resume_replay(&cluster, paused)?;
    cluster.members[old].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    let (_, outage) = drill.end_complete(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    cluster.finish()
}

/// Deleted rows are still on a delayed standby, which is neither synchronous nor promoted.
#[test]
fn delayed_standby_keeps_deleted_rows_and_is_not_promoted() -> Result<()> {
    let mut cluster = ClusterBuilder::new("late-on-purpose").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (late, other) = ((primary + 1) % 3, (primary + 2) % 3);
    let name = cluster.members[late].name.clone();
    cluster.sql(
        primary,
        "CREATE TABLE kept AS SELECT generate_series(1, 10)",
    )?;
    wait_rows(&cluster, late, "10")?;
    cluster.ctl(&[
        "settings",
        "set",
        "--member",
        &name,
        "apply_delay=1h",
        "--yes",
    ])?;
    wait_until("the delay is applied", WAIT_TIMEOUT, || {
        match cluster.sql(late, "SHOW recovery_min_apply_delay") {
            Ok(delay) if delay == ["1h"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let names_it =
        |rule: &cluster_tests::cluster::sync_quorum::SyncStandbyNames| rule.members.contains(&name);
    cluster.wait_sync_quorum(
        primary,
        "no commit waits for it",
        2 * WAIT_TIMEOUT,
        |rule| !names_it(rule),
    )?;
    cluster.sql(primary, "DELETE FROM kept")?;
    wait_rows(&cluster, other, "0")?;
    ensure!(
        rows(&cluster, late).is_ok_and(|rows| rows == ["10"]),
        "the standby is not delayed"
    );
    let (is_done, output) = refusal(&cluster, &["switchover", "--to", &name, "--yes"])?;
    ensure!(
        !is_done && output.contains("is a delayed standby"),
        "{output}"
    );
    cluster.members[primary].kill_host()?;
    ensure!(
        cluster.wait_other_primary(primary, WAIT_TIMEOUT)? == other,
        "the delayed standby was promoted"
    );
    ensure!(
        rows(&cluster, late).is_ok_and(|rows| rows == ["10"]),
        "the delayed standby replayed early"
    );
    cluster.members[primary].start()?;
    cluster.ctl(&[
        "settings",
        "set",
        "--member",
        &name,
        "apply_delay=",
        "--yes",
    ])?;
    wait_rows(&cluster, late, "0")?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    cluster.finish()
}

fn rows(cluster: &Cluster, member: usize) -> Result<Vec<String>, String> {
    let found = cluster.sql(member, "SELECT count(*) FROM kept");
    found.map_err(|error| error.to_string())
}

fn wait_rows(cluster: &Cluster, member: usize, wanted: &str) -> Result<()> {
    wait_until("the rows", WAIT_TIMEOUT, || match rows(cluster, member)? {
        found if found == [wanted] => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

fn refusal(cluster: &Cluster, words: &[&str]) -> Result<(bool, String)> {
    let output = cluster.ctl_command(words)?.output()?;
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok((output.status.success(), text))
}
