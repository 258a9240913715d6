//! A stop of the whole cluster survives a loss of power, and any majority starts it without loss.

use cluster_core::Command;
use cluster_core::base::lease::Preset;
use cluster_core::cluster::feature_version::SHUTDOWN;
use cluster_core::features::planned_work::commands::ShutdownCommand;
use cluster_core::features::planned_work::state::shutdown::ShutdownStage;
use cluster_core::features::security::commands::SecurityCommand;
use cluster_core::features::security::commands::peers::PeersCommand;

use crate::faults::mutant::Mutant;
use crate::faults::{Fault, FaultKind};
use crate::runner::kinds::Kind;
use crate::world::network::{MS, SECOND};
use crate::world::{Setup, World};

/// The number of databases, witnesses and synchronous standbys.
type Shape = (usize, usize, u32);

/// A healthy cluster, and its primary.
fn serving(seed: u64, (databases, witnesses, k): Shape, mutant: Mutant) -> (World, usize) {
    let setup = Setup {
        kind: Kind::SYNC,
        preset: Preset::Lan,
        databases,
        witnesses,
        k,
        ..Setup::default()
    };
    let mut world = World::new(seed, &setup, mutant);
    world.must_become_healthy();
    // The daemon records this by itself. Without it, the commands would need every member.
    let members = world.log.newest().members.values();
    let (version, nodes) = (SHUTDOWN, members.map(|it| it.node).collect());
    let record = PeersCommand::RecordFeatureVersion { version, nodes };
    assert!(world.operator(SecurityCommand::Peers(record).into()));
    world.run_until(world.now + 10 * SECOND);
    world.trace = Some(Vec::new());
    let primary = world.open_primary().expect("a primary");
    (world, primary)
}

fn request_stop(world: &mut World) {
    let by = "operator".to_owned();
    let is_sent = world.operator(Command::Shutdown(ShutdownCommand::Stop { by }));
    require(world, is_sent, "the stop is proposed");
}

/// A healthy cluster that has just been asked to stop, and its primary.
fn stopping(seed: u64, shape: Shape) -> (World, usize) {
    let (mut world, primary) = serving(seed, shape, Mutant::None);
    request_stop(&mut world);
    (world, primary)
}

fn require(world: &World, holds: bool, what: &str) {
    assert!(
        holds && world.violations.is_empty(),
        "expected that {what}; {:?}\n{}",
        world.violations,
        world.trace.as_deref().unwrap_or_default().join("\n")
    );
}

fn require_stopped(world: &mut World) {
    world.run_until(world.now + 45 * SECOND);
    let stage = world.log.newest().shutdown.as_ref().map(|it| it.stage);
    let runs = world.nodes.iter().any(|it| it.postgres.runs());
    let is_stopped = stage == Some(ShutdownStage::Stopped) && !runs;
    require(world, is_stopped, "the cluster is stopped");
}

fn lose_host(world: &mut World, node: usize) {
    world.inject_fault(&Fault {
        kind: FaultKind::HostLost(node),
        lasts: None,
    });
}

fn request_start(world: &mut World) {
    let by = "operator".to_owned();
    world.operator(Command::Shutdown(ShutdownCommand::Start { by }));
    // This includes the wait for a former primary with unlogged tables.
    world.run_until(world.now + 80 * SECOND);
}

/// Starts the cluster, and then the hosts that are still down. The world checks every acknowledged commit.
fn require_start(world: &mut World) {
    request_start(world);
    require(world, world.open_primary().is_some(), "a primary is open");
    (0..world.nodes.len()).for_each(|node| world.start_host(node));
    world.must_become_healthy();
    require(world, true, "the cluster is healthy");
}

#[test]
fn any_majority_starts_a_stopped_cluster_without_loss() {
    for shape in [(3, 0, 1), (2, 1, 1), (5, 0, 2)] {
        let count = shape.0 + shape.1;
        for (seed, first) in (1..).zip(0..count) {
            let (mut world, _) = stopping(seed, shape);
            require_stopped(&mut world);
            let shutdown = world.log.newest().shutdown.as_ref();
            let is_verified = shutdown.is_some_and(|it| it.problem.is_none());
            require(&world, is_verified, "the stop is verified");
            (0..count).for_each(|node| lose_host(&mut world, node));
            world.run_until(world.now + 5 * SECOND);
            (0..=count / 2).for_each(|offset| world.start_host((first + offset) % count));
            require_stopped(&mut world);
            require_start(&mut world);
            let failure = world.log.newest().last_unplanned_change();
            require(&world, failure.is_none(), "no failover is recorded");
        }
    }
}

#[test]
fn a_stop_completes_although_a_host_is_lost_half_way() {
    for seed in 1..=24 {
        let (mut world, primary) = stopping(seed, (3, 0, 1));
        world.run_until(world.now + SECOND / 4 + seed / 2 * 80 * MS);
        lose_host(&mut world, (primary + seed as usize % 2) % 3);
        require_stopped(&mut world);
        require_start(&mut world);
    }
}

/// Asks a witness and a standby that missed the last commits to start the cluster.
fn started_without_the_final_wal(mutant: Mutant) -> World {
    let (mut world, primary) = serving(1, (2, 1, 1), mutant);
    let standby = 1 - primary;
    lose_host(&mut world, standby);
    world.run_until(world.now + 30 * SECOND);
    request_stop(&mut world);
    require_stopped(&mut world);
    lose_host(&mut world, primary);
    world.start_host(standby);
    require_stopped(&mut world);
    request_start(&mut world);
    world
}

#[test]
fn a_majority_without_the_final_wal_waits_for_it() {
    let mut world = started_without_the_final_wal(Mutant::None);
    require(&world, world.open_primary().is_none(), "no primary is open");
    (0..world.nodes.len()).for_each(|node| world.start_host(node));
    world.must_become_healthy();
    require(&world, true, "the cluster is healthy");
}

#[test]
fn a_start_without_the_final_wal_is_caught() {
    let world = started_without_the_final_wal(Mutant::FinalWalNotCompared);
    let is_loss = |text: &&String| text.contains("S5:") || text.contains("S6:");
    let loss = world.violations.iter().find(is_loss);
    let loss = loss.unwrap_or_else(|| panic!("no commit is lost: {:?}", world.violations));
    println!("FinalWalNotCompared is caught by {loss:.100}");
}

#[test]
fn the_first_commit_after_a_start_has_a_synchronous_standby() {
    for seed in 1..=12 {
        let (mut world, _) = stopping(seed, (3, 0, 1));
        require_stopped(&mut world);
        let (by, limit) = ("operator".to_owned(), world.now + 80 * SECOND);
        world.operator(Command::Shutdown(ShutdownCommand::Start { by }));
        while world.open_primary().is_none() && world.now < limit {
            world.run_until(world.now + 10 * MS);
        }
        let k = world.log.newest().activated_quorum().map(|it| it.k);
        require(&world, k == Some(1), "commits wait for a standby");
    }
}
