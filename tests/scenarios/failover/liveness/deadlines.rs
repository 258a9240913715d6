//! Members that cannot start, recover or be cloned do not hold up the cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use cluster_tests::cluster::member::signal;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;

use super::{require_value, wait_status};
use crate::drill::Drill;

#[test]
fn a_restart_is_clean_and_a_primary_that_cannot_start_gives_way() -> Result<()> {
    let cluster = ClusterBuilder::new("cannot-start").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let (index, primary) = (drill.primary, &cluster.members[drill.primary]);
    let vacuums = "SELECT pg_stat_get_vacuum_count('written'::regclass)::text";
    cluster.sql(index, "VACUUM written")?;
    cluster.ctl(&["restart", &primary.name, "--yes"])?;
    ensure!(cluster.wait_stable_quorum(1, 2, WAIT_TIMEOUT)? == index);
    require_value(&cluster, index, vacuums, "1")?;

    // PostgreSQL needs this directory only at startup.
    let notify = primary.data_dir().join("pg_notify");
    let moved = primary.volume().join("pg_notify");
    fs::rename(&notify, &moved)?;
    ensure!(cluster.ctl(&["restart", &primary.name, "--yes"]).is_err());
    drill.wait_takeover(&cluster)?;
    wait_status(&cluster, "could not open directory \"pg_notify\"")?;
    fs::rename(&moved, &notify)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

#[test]
fn a_crashed_primary_with_unsent_wal_gives_way_to_a_synchronous_standby() -> Result<()> {
    let cluster = ClusterBuilder::new("crash-ahead").mode("sync").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let primary = &cluster.members[drill.primary];
    cluster.sql(
        drill.primary,
        "CREATE TABLE bulk AS SELECT generate_series(1, 500000)",
    )?;
    let senders = cluster.sql(drill.primary, "SELECT pid::text FROM pg_stat_replication")?;
    for pid in senders {
        signal(pid.parse()?, Signal::SIGSTOP)?;
    }
    cluster.sql(
        drill.primary,
        "SET synchronous_commit = local; INSERT INTO bulk VALUES (0)",
    )?;
    primary.kill_postmaster()?;
    drill.wait_takeover(&cluster)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

#[test]
fn a_failing_clone_reports_its_cause_and_moves_to_another_source() -> Result<()> {
    let mut cluster = ClusterBuilder::new("clone-retry").mode("sync").start()?;
    let primary = cluster.wait_stable_quorum(1, 2, WAIT_TIMEOUT)?;
    let (wiped, other) = ((primary + 1) % 3, (primary + 2) % 3);
    let unreadable = [primary, other].map(|index| cluster.members[index].data_dir().join("core.1"));
    for path in &unreadable {
        fs::write(path, "owned by root")?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    }
    cluster.members[wiped].kill_host()?;
    fs::remove_dir_all(cluster.members[wiped].data_dir())?;
    cluster.members[wiped].start()?;
    wait_status(&cluster, "could not open file \"./core.1\"")?;
    fs::remove_file(&unreadable[1])?;
    cluster.wait_streaming(2, WAIT_TIMEOUT)?;
    cluster.finish()
}

#[test]
fn a_standby_whose_daemon_hangs_stops_being_synchronous() -> Result<()> {
    let mut cluster = ClusterBuilder::new("hung-daemon")
        .setting("k = 1")
        .members(3, 2)
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let primary = drill.primary;
    let (hung, other) = ((primary + 1) % 3, (primary + 2) % 3);
    cluster.members[hung].stop_daemon()?;
    let activated = format!("1 of [{}];", cluster.members[other].name);
    let ask = [
        "history",
        "--endpoints",
        &cluster.members[other].grpc(),
        "-o",
        "tsv",
    ];
    wait_until("one synchronous standby", WAIT_TIMEOUT, || {
        let history = cluster.ctl(&ask).map_err(|error| error.to_string())?;
        let last = history.lines().rfind(|line| line.contains("rule-"));
        let is_done = last.is_some_and(|line| line.contains(&activated));
        is_done.then_some(()).ok_or(history)
    })?;
    cluster.members[primary].kill_host()?;
    ensure!(drill.wait_takeover(&cluster)? == other);
    cluster.members[hung].continue_daemon()?;
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}
