//! A primary that has lost its grant without knowing it never acknowledges writes alongside its
//! successor. [`Drill::end`] checks this in every test here.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

use crate::drill::{Drill, LEASE, LONGEST_OUTAGE};
use crate::firewall::wait_leader;

/// An action on a member.
type Step = fn(&mut Cluster, usize) -> Result<()>;

/// Breaks the primary, waits for the failover, repairs and checks. Use mode `async`: in other modes
/// an old primary acknowledges nothing even if its guard fails.
fn replaced(cluster: &mut Cluster, inject: Step, repair: Step) -> Result<()> {
    let drill = Drill::begin(cluster)?;
    inject(cluster, drill.primary)?;
    drill.wait_takeover(cluster)?;
    repair(cluster, drill.primary)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (_, outage) = drill.end(cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    Ok(())
}

#[test]
fn guard_fences_the_primary_when_the_daemon_stalls() -> Result<()> {
    let mut cluster = ClusterBuilder::new("daemon-stopped")
        .mode("async")
        .start()?;
    replaced(
        &mut cluster,
        |cluster, primary| cluster.members[primary].stop_daemon(),
        |cluster, old| cluster.members[old].continue_daemon(),
    )?;
    cluster.finish()
}

#[test]
fn guard_killed_postgres_dies_with_it() -> Result<()> {
    let mut cluster = ClusterBuilder::new("guard-killed").start()?;
    let drill = Drill::begin(&cluster)?;
    let fault_at = cluster_tests::clients::writer::clock();
    cluster.expect_error("the guard has died");
    cluster.members[drill.primary].kill_guard()?;
    cluster.members[drill.primary].restart_after_exit(WAIT_TIMEOUT)?;
    drill.wait_writing(fault_at + Duration::from_millis(500))?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (_, outage) = drill.end(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    cluster.finish()
}

/// Nothing restarts the daemon, which exits when it has lost its guard.
#[test]
fn leader_awaits_no_restart_of_a_primary_without_a_guard() -> Result<()> {
    let mut cluster = ClusterBuilder::new("guard-lost").start()?;
    cluster.expect_error("the guard has died");
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let leader = wait_leader(&cluster, drill.primary, drill.primary)?;
    cluster.members[drill.primary].kill_guard()?;
    drill.wait_takeover(&cluster)?;
    let log = std::fs::read_to_string(cluster.members[leader].log())?;
    ensure!(log.contains("primary-silent"), "it did not fail over");
    ensure!(
        !log.contains("its clusterd is restarting"),
        "the leader waited for a primary whose PostgreSQL had stopped"
    );
    cluster.members[drill.primary].restart_after_exit(WAIT_TIMEOUT)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

fn failed_primary_never_acknowledges_alongside_its_successor(cluster: &mut Cluster) -> Result<()> {
    cluster.set_mode("async")?;
    let faults: [(&str, Step, Step); 3] = [
        (
            "its daemon is killed for good, and the guard ends the epoch",
            |cluster, primary| cluster.members[primary].kill_daemon(),
            |cluster, old| cluster.members[old].start(),
        ),
        (
            "guard and daemon are killed together",
            |cluster, primary| {
                cluster.members[primary].kill_guard()?;
                cluster.members[primary].kill_daemon()
            },
            |cluster, old| cluster.members[old].start(),
        ),
        (
            "its host is frozen for three leases, and thawed",
            |cluster, primary| {
                cluster.members[primary].host.freeze()?;
                std::thread::sleep(3 * LEASE);
                Ok(())
            },
            |cluster, old| cluster.members[old].host.thaw(),
        ),
    ];
    for (what, inject, repair) in faults {
        replaced(cluster, inject, repair).context(what)?;
    }
    Ok(())
}
step!(failed_primary_never_acknowledges_alongside_its_successor);

/// When it resumes, all its timeouts have expired and the leader's heartbeats are still unread.
#[test]
fn suspended_member_starts_no_election_on_resume() -> Result<()> {
    let cluster = ClusterBuilder::new("thawed-follower").start()?;
    let drill = Drill::begin(&cluster)?;
    let terms = |cluster: &Cluster| -> Result<Vec<String>> {
        let of = |index| -> Result<String> {
            let text = cluster.get(index, "/metrics")?.body;
            let found = text.lines().find(|it| it.starts_with("clusterd_raft_term"));
            let value = found.and_then(|it| it.rsplit(' ').next());
            Ok(value.context("no term")?.to_owned())
        };
        (0..3).map(of).collect()
    };
    let leader = |cluster: &Cluster| -> Result<String> {
        let status = cluster.ctl(&["status", "-o", "json"])?;
        let status: serde_json::Value = serde_json::from_str(&status)?;
        let leader = status["raft_leader"].as_str();
        Ok(leader.context("no leader")?.to_owned())
    };
    // Wait until leadership has left the primary, if it started there.
    let primary = cluster.members[drill.primary].name.clone();
    wait_until(
        "all members know a leader that is not the primary",
        WAIT_TIMEOUT,
        || {
            let known = leader(&cluster).map_err(|error| format!("{error:#}"))?;
            let terms = terms(&cluster).map_err(|error| format!("{error:#}"))?;
            if known != primary && terms.iter().all(|it| *it == terms[0]) {
                Ok(())
            } else {
                Err(format!("{known} leads, {primary} is primary, {terms:?}"))
            }
        },
    )?;
    let (led_by, before) = (leader(&cluster)?, terms(&cluster)?);
    let third = cluster
        .members
        .iter()
        .position(|it| it.name != primary && it.name != led_by);
    let third = third.context("a third member")?;
    for _ in 0..8 {
        cluster.members[third].stop_daemon()?;
        std::thread::sleep(LEASE / 2);
        cluster.members[third].continue_daemon()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
        ensure!(
            terms(&cluster)? == before,
            "{before:?} {:?}",
            terms(&cluster)?
        );
    }
    ensure!(leader(&cluster)? == led_by, "{led_by} was deposed");
    drill.end(&cluster)?;
    cluster.finish()
}

#[test]
fn external_start_of_an_old_primary_is_read_only() -> Result<()> {
    let mut cluster = ClusterBuilder::new("foreign-start").start()?;
    let drill = Drill::begin(&cluster)?;
    cluster.members[drill.primary].kill_host()?;
    drill.wait_takeover(&cluster)?;
    let old = &cluster.members[drill.primary];
    let socket = old.folder.join("foreign");
    std::fs::create_dir(&socket)?;
    Host::run(old.host.command_as_postgres(Path::new("true")))?;
    std::process::Command::new("chown")
        .arg("postgres")
        .arg(&socket)
        .status()?;
    let mut start = old.host.command_as_postgres(&old.bin.join("pg_ctl"));
    start.arg("-D").arg(old.data_dir()).args(["-w", "-t", "30"]);
    start.arg("-l").arg(socket.join("server.log"));
    let socket_dir = socket.display();
    start.arg("-o").arg(format!(
        "-p 5999 -c listen_addresses='' -c unix_socket_directories={socket_dir}"
    ));
    let status = start.arg("start").stdout(Stdio::null()).status()?;
    ensure!(status.success(), "a foreign start failed altogether");
    let ask = |sql: &str| {
        let mut psql = old.host.command_as_postgres(&old.bin.join("psql"));
        psql.arg("-h")
            .arg(&socket)
            .args(["-p", "5999", "-U", "postgres", "-AtXc", sql]);
        Host::run(psql)
    };
    let in_recovery = ask("SELECT pg_is_in_recovery()")?;
    ensure!(
        in_recovery.trim() == "t",
        "it accepts writes: {in_recovery}"
    );
    let refused = ask("CREATE TABLE foreign_write ()");
    ensure!(format!("{refused:?}").contains("read-only"), "{refused:?}");
    let mut stop = old.host.command_as_postgres(&old.bin.join("pg_ctl"));
    stop.arg("-D")
        .arg(old.data_dir())
        .args(["-m", "immediate", "stop"]);
    Host::run(stop)?;
    cluster.members[drill.primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end(&cluster)?;
    cluster.finish()
}
