//! With default settings, the cluster stops no primary that would have kept working, and more members
//! never mean less availability.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::sql;
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::faults::disturbance::Disturbance;
use cluster_tests::{Cluster, ClusterBuilder, Cut, Member, WAIT_TIMEOUT};

use crate::drill::{Drill, LEASE, LONGEST_OUTAGE};
use crate::firewall::wait_leader;
use crate::hosts::{eventually, wait_status};

/// Requires that writes continue after `disturb`, and that no server has restarted.
fn survives(cluster: &Cluster, drill: &Drill, disturb: impl FnOnce() -> Result<()>) -> Result<()> {
    let servers = || Vec::from_iter(cluster.members.iter().map(|it| it.postmaster_pid().ok()));
    let before = servers();
    disturb()?;
    drill.wait_writing(clock() + 2 * LEASE)?;
    ensure!(servers() == before, "a server was stopped");
    Ok(())
}

fn disturbed(wanted: ClusterBuilder, disturbances: &[(Disturbance, u64)]) -> Result<()> {
    let cluster = wanted.start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    for &(kind, seconds) in disturbances {
        let disturb = || {
            kind.run(&cluster, drill.primary, Duration::from_secs(seconds))
                .map(drop)
        };
        survives(&cluster, &drill, disturb).with_context(|| format!("{kind:?} for {seconds} s"))?;
    }
    drill.end_complete(&cluster)?;
    cluster.finish()
}

#[test]
fn a_blip_or_a_stall_of_all_hosts_stops_no_server() -> Result<()> {
    disturbed(
        ClusterBuilder::new("blip"),
        &[(Disturbance::LinksDown, 5), (Disturbance::HostsStall, 8)],
    )
}

#[test]
fn slow_logins_or_a_dns_failure_stop_no_server() -> Result<()> {
    disturbed(
        ClusterBuilder::new("slow").host_names(),
        &[(Disturbance::SlowLogins, 15), (Disturbance::DnsFailure, 15)],
    )
}

#[test]
fn a_stall_of_all_servers_stops_none() -> Result<()> {
    let cluster = ClusterBuilder::new("stall").start()?;
    let drill = Drill::begin(&cluster)?;
    survives(&cluster, &drill, || {
        cluster.members.iter().try_for_each(Member::stop_postgres)?;
        std::thread::sleep(Duration::from_secs(20));
        cluster
            .members
            .iter()
            .rev()
            .for_each(Member::continue_postgres);
        Ok(())
    })?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// Disconnects the standbys, delays every login by `seconds`, and runs `statements`. One session
/// does everything, because a new one would be delayed too.
fn delay_logins(cluster: &Cluster, primary: usize, seconds: u8, statements: &[&str]) -> Result<()> {
    let address = &cluster.members[primary].host.address;
    let config = cluster.login().config(address, POSTGRES_PORT);
    let fault = [
        &format!("ALTER SYSTEM SET pre_auth_delay = {seconds}"),
        "SELECT pg_reload_conf()",
        "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_replication",
    ];
    let statements = Vec::from_iter(fault.iter().chain(statements).map(|it| (*it).to_owned()));
    cluster.run(async move {
        let session = sql::connect(&config, WAIT_TIMEOUT).await?;
        for statement in statements {
            sql::column(&session, &statement, WAIT_TIMEOUT)
                .await
                .context(statement)?;
        }
        Ok(())
    })
}

/// WAL receivers time out in a stall, and then log in behind all the clients that have queued up.
#[test]
fn standbys_that_wait_for_their_login_cause_no_failover() -> Result<()> {
    let cluster = ClusterBuilder::new("queued").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let statements = [
        // This commit waits until a standby is back.
        "CREATE TABLE after_the_login ()",
        "ALTER SYSTEM RESET pre_auth_delay",
        "SELECT pg_reload_conf()",
    ];
    survives(&cluster, &drill, || {
        delay_logins(&cluster, drill.primary, 6, &statements)
    })?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

#[test]
fn a_primary_that_never_logs_its_standbys_in_is_replaced() -> Result<()> {
    let mut cluster = ClusterBuilder::new("no-login").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let began = clock();
    delay_logins(&cluster, drill.primary, 60, &[])?;
    drill.wait_takeover(&cluster)?;
    let outage = drill.outage_since(began);
    let expected = 3 * LEASE..4 * LEASE + LONGEST_OUTAGE;
    ensure!(expected.contains(&outage), "replaced after {outage:?}");

    let old = &mut cluster.members[drill.primary];
    old.kill_host()?;
    std::fs::write(old.data_dir().join("postgresql.auto.conf"), "")?;
    old.start()?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

#[test]
fn a_slow_restart_of_the_daemon_causes_no_failover() -> Result<()> {
    let mut cluster = ClusterBuilder::new("slow-restart").start()?;
    let drill = Drill::begin(&cluster)?;
    wait_leader(&cluster, drill.primary, drill.primary)?;
    let primary = &mut cluster.members[drill.primary];
    let server = primary.postmaster_pid()?;
    primary.terminate_daemon()?;
    std::thread::sleep(LEASE);
    primary.start()?;
    drill.wait_writing(clock() + LEASE)?;
    ensure!(
        primary.postmaster_pid()? == server,
        "the primary was stopped"
    );
    drill.end_complete(&cluster)?;
    cluster.finish()
}

#[test]
fn five_members_survive_a_partial_partition_and_the_loss_of_two() -> Result<()> {
    let mut cluster = ClusterBuilder::new("five").members(5, 0).start()?;
    let drill = Drill::begin_confirmed(&cluster, 2, 4)?;
    let (primary, leader) = (
        drill.primary,
        wait_leader(&cluster, drill.primary, drill.primary)?,
    );
    let others: Vec<usize> = (0..5)
        .filter(|it| ![primary, leader].contains(it))
        .collect();
    let (room, far) = ([primary, others[0]], [leader, others[1]]);
    let cut = Cut::Peers(
        far.map(|it| cluster.members[it].host.address.clone())
            .into(),
    );
    survives(&cluster, &drill, || {
        room.iter()
            .try_for_each(|it| cluster.members[*it].cut(&cut))
    })?;
    cluster.members.iter().try_for_each(Member::heal)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;

    room.iter()
        .try_for_each(|it| cluster.members[*it].kill_host())?;
    drill.wait_takeover(&cluster)?;
    room.iter()
        .try_for_each(|it| cluster.members[*it].start())?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.ctl(&["settings", "set", "--yes", "sync_standbys=1"])?;
    wait_status(&cluster, "could survive more failures", true)?;
    cluster.finish()
}

#[test]
fn a_commit_within_one_zone_is_reported_and_can_be_forbidden() -> Result<()> {
    let mut cluster = ClusterBuilder::new("zones").mode("strict").start()?;
    let primary = cluster.wait_stable_quorum(1, 2, WAIT_TIMEOUT)?;
    let far = (primary + 1) % 3;
    let forbid = ["settings", "set", "--yes", "require_other_zone=true"];
    ensure!(cluster.ctl(&forbid).is_err(), "accepted without zones");
    for (index, member) in cluster.members.iter().enumerate() {
        cluster.ctl(&[
            "settings",
            "set",
            "--yes",
            &format!("zones.{}={}", member.name, u8::from(index == far)),
        ])?;
    }
    let waits_for_far = |cluster: &Cluster| {
        eventually("commits wait for the other zone", || {
            ensure!(
                cluster
                    .sync_standby_names(primary)?
                    .is(1, &[&cluster.members[far].name])
            );
            Ok(())
        })
    };
    waits_for_far(&cluster)?;
    cluster.members[far].kill_host()?;
    wait_status(&cluster, "only one zone", true)?;
    cluster.members[far].start()?;
    wait_status(&cluster, "only one zone", false)?;

    cluster.ctl(&forbid)?;
    cluster.members[far].kill_host()?;
    wait_status(&cluster, "are waiting for synchronous standbys", true)?;
    wait_status(&cluster, "require_other_zone=false", true)?;
    std::thread::sleep(2 * LEASE);
    waits_for_far(&cluster)?;
    cluster.members[far].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

#[test]
fn a_failed_task_is_shown_and_a_failed_leader_loop_blocks_no_failover() -> Result<()> {
    // The shipped binaries cannot inject the fault.
    let debug_build = cluster_tests::programs::build_folder("clusterd")?;
    let mut cluster = ClusterBuilder::new("tasks").programs(debug_build).start()?;
    cluster.expect_error("a test has injected a fault");
    cluster.expect_error("panicked at");
    let fail = |member: &Member, task| std::fs::write(member.state_dir().join("fail-task"), task);
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let leader = wait_leader(&cluster, drill.primary, drill.primary)?;
    survives(&cluster, &drill, || {
        Ok(fail(&cluster.members[drill.primary], "probe volumes")?)
    })?;
    wait_status(&cluster, "A task of clusterd has failed", true)?;

    fail(&cluster.members[leader], "leader loop")?;
    cluster.members[leader].restart_after_exit(WAIT_TIMEOUT)?;
    cluster.members[drill.primary].kill_host()?;
    drill.wait_takeover(&cluster)?;
    cluster.members[drill.primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}
