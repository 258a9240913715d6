//! Calls between daemons are blocked in one direction. The cluster is judged while that lasts.

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::member::GRPC_PORT;
use cluster_tests::{Cluster, ClusterBuilder, Cut, WAIT_TIMEOUT};

use crate::drill::{Drill, LONGEST_OUTAGE};
use crate::firewall::{close_port, require_no_effect, wait_leader};
use crate::hosts::{eventually, wait_status};

/// `inject` gets the Raft leader and the primary. The leader must change, and the primary must not.
fn leader_yields(
    wanted: ClusterBuilder,
    inject: fn(&Cluster, usize, usize) -> Result<()>,
) -> Result<()> {
    let cluster = wanted.start()?;
    let drill = Drill::begin(&cluster)?;
    let leader = wait_leader(&cluster, drill.primary, drill.primary)?;
    require_no_effect(&cluster, &drill, leader, || {
        inject(&cluster, leader, drill.primary)
    })?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

fn block(cluster: &Cluster, from: usize, to: usize) -> Result<()> {
    let address = cluster.members[to].host.address.clone();
    cluster.members[from].cut(&Cut::Calls(vec![address], GRPC_PORT))
}

#[test]
fn leader_whose_port_drops_packets_yields_without_a_failover() -> Result<()> {
    leader_yields(ClusterBuilder::new("calls-drop"), |cluster, leader, _| {
        close_port(cluster, leader, "drop")
    })
}

/// Placement prefers the witness as the leader.
#[test]
fn witness_whose_port_rejects_connections_yields_without_a_failover() -> Result<()> {
    let wanted = ClusterBuilder::new("calls-reject").members(2, 1);
    leader_yields(wanted, |cluster, leader, _| {
        close_port(cluster, leader, "reject with tcp reset")
    })
}

#[test]
fn leader_that_only_the_primary_cannot_call_yields_without_a_failover() -> Result<()> {
    leader_yields(
        ClusterBuilder::new("calls-primary"),
        |cluster, leader, primary| block(cluster, primary, leader),
    )
}

#[test]
fn leader_that_only_the_primary_of_five_can_call_yields_without_a_failover() -> Result<()> {
    let wanted = ClusterBuilder::new("calls-five").members(4, 1);
    leader_yields(wanted, |cluster, leader, primary| {
        let mut others = (0..5).filter(|member| ![leader, primary].contains(member));
        others.try_for_each(|member| block(cluster, member, leader))
    })
}

#[test]
fn leader_that_can_call_nobody_is_replaced_without_a_failover() -> Result<()> {
    leader_yields(
        ClusterBuilder::new("calls-outbound"),
        |cluster, leader, _| {
            cluster.members[leader].cut(&Cut::Calls(cluster.peers_of(leader), GRPC_PORT))
        },
    )
}

/// The rule has no effect until the connections end. A restarted daemon resumes its term as the leader.
#[test]
fn leader_that_accepts_no_new_connections_yields_after_a_restart() -> Result<()> {
    let mut cluster = ClusterBuilder::new("calls-new").start()?;
    let drill = Drill::begin(&cluster)?;
    let leader = wait_leader(&cluster, drill.primary, drill.primary)?;
    close_port(&cluster, leader, "tcp flags & (syn | ack) == syn drop")?;
    cluster.members[leader].kill_daemon()?;
    cluster.members[leader].start()?;
    wait_leader(&cluster, drill.primary, leader)?;
    require_no_effect(&cluster, &drill, leader, || Ok(()))?;
    let (history, _) = drill.end_complete(&cluster)?;
    ensure!(history.timelines().len() == 1, "there was a failover");
    cluster.finish()
}

#[test]
fn follower_or_primary_with_a_closed_port_does_not_take_leadership() -> Result<()> {
    let cluster = ClusterBuilder::new("calls-follower").start()?;
    let drill = Drill::begin(&cluster)?;
    let leader = wait_leader(&cluster, drill.primary, drill.primary)?;
    for member in (0..3).filter(|member| *member != leader) {
        require_no_effect(&cluster, &drill, member, || {
            close_port(&cluster, member, "drop")
        })
        .with_context(|| format!("member {member}"))?;
    }
    drill.end_complete(&cluster)?;
    cluster.finish()
}

#[test]
fn member_with_a_closed_port_is_reported_and_not_relied_on() -> Result<()> {
    let cluster = ClusterBuilder::new("calls-check").mode("sync").start()?;
    let primary = cluster.wait_stable_quorum(1, 2, WAIT_TIMEOUT)?;
    let leader = wait_leader(&cluster, primary, primary)?;
    let follower = 3 - primary - leader;
    let switchover = [
        "switchover",
        "--yes",
        "--to",
        &cluster.members[follower].name,
    ];
    for member in [follower, primary] {
        close_port(&cluster, member, "drop")?;
        wait_status(&cluster, "The Raft leader cannot connect", true)?;
        if member == follower {
            eventually("it is no longer synchronous", || {
                ensure!(
                    cluster
                        .sync_standby_names(primary)?
                        .is(1, &[&cluster.members[leader].name])
                );
                Ok(())
            })?;
        }
        let output = cluster
            .ctl_command(&switchover)?
            .env("CLUSTERCTL_ENDPOINTS", cluster.members[leader].grpc())
            .output()?;
        ensure!(
            !output.status.success() && format!("{output:?}").contains("the Raft leader"),
            "{output:?}"
        );
        cluster.members[member].heal()?;
        wait_status(&cluster, "HEALTHY", true)?;
    }
    cluster.finish()
}

#[test]
fn primary_that_can_call_nobody_is_replaced() -> Result<()> {
    let cluster = ClusterBuilder::new("calls-none").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    wait_leader(&cluster, drill.primary, drill.primary)?;
    let old = &cluster.members[drill.primary];
    old.cut(&Cut::Calls(cluster.peers_of(drill.primary), GRPC_PORT))?;
    drill.wait_takeover(&cluster)?;
    old.heal()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (_, outage) = drill.end_complete(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    cluster.finish()
}
