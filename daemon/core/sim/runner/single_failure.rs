//! L5: when a healthy cluster permanently loses any one member, writes resume without an operator.
//! The loss of a primary, by any fault, is reported as unplanned.

use cluster_core::PrimaryChange;
use cluster_core::base::durability::Mode;
use cluster_core::features::history::reader::primary_changes;

use crate::faults::mutant::Mutant;
use crate::faults::{Fault, FaultKind};
use crate::runner::kinds::{Kind, setup_of};
use crate::world::World;
use crate::world::network::{MS, SECOND};
use crate::world::random::Random;

/// Covers a `lan` lease and its wait, an election, a promotion and a sync quorum change.
const BOUND: u64 = 30 * SECOND;

/// Number of failures per kind.
const LOSSES: u64 = 300;

/// Fails one member. In `strict` mode, the cluster has one standby more than `k_min`.
fn lose_one(kind: Kind, seed: u64) -> Vec<String> {
    let mut random = Random::new(seed ^ 0x1055);
    let mut setup = setup_of(kind, seed, &mut random);
    setup.with_data = 0;
    setup.changes = false;
    if kind.mode == Mode::Strict {
        setup.databases = setup.databases.max(3);
        setup.witnesses = 0;
        setup.k_min = setup.k_min.min(setup.databases as u32 - 2);
    }
    setup.tags.resize(setup.databases, Default::default());
    let mut world = World::new(seed, &setup, Mutant::None);
    if std::env::var("SIM_TELL").is_ok() {
        world.trace = Some(Vec::new());
    }
    world.must_become_healthy();
    let delay = random.between(MS, 3 * SECOND);
    world.run_until(world.now + delay);
    let primary = world.open_primary();
    let any = random.index(world.nodes.len());
    let victim = primary.filter(|_| random.chance(600)).unwrap_or(any);
    let fault_kind = match random.below(3) {
        0 => FaultKind::HostLost(victim),
        1 => FaultKind::HostFrozen(victim),
        _ => FaultKind::CutOff(victim),
    };
    world.inject_fault(&Fault {
        kind: fault_kind,
        lasts: None,
    });
    let lost = world.now;
    let before = changes(&world).len();
    // A primary that is still open right after the failure does not count.
    world.run_until(lost + SECOND);
    while world.violations.is_empty() && !is_writable(&world, victim) {
        world.run_until(world.now + SECOND / 8);
        if world.now > lost + BOUND {
            let text = format!(
                "L5: writes did not resume after the loss of {}: {}; {:?}",
                world.names[victim],
                world.health_problems().join("; "),
                world.log.newest().live_quorums
            );
            world.violated(&text);
        }
    }
    world.run_until(world.now + 3 * SECOND);
    if world.violations.is_empty() && !is_writable(&world, victim) {
        world.violated("L5: writes stopped again after a single loss");
    }
    if primary == Some(victim) {
        check_reported(&mut world, victim, before);
    }
    for line in world.trace.iter().flatten() {
        println!("{line}");
    }
    world.violations
}

/// Includes the history that the simulation has pruned from the state.
fn changes(world: &World) -> Vec<PrimaryChange> {
    let history = [&world.log.history[..], &world.log.newest().history[..]].concat();
    primary_changes(&history, false, false)
}

/// The change of primary that follows the first `before` must be the unplanned loss of `victim`.
fn check_reported(world: &mut World, victim: usize, before: usize) {
    let change = changes(world).into_iter().nth(before);
    let is_reported = change.as_ref().is_some_and(|change| {
        change.kind.is_unplanned()
            && change.failure_index.is_some()
            && change.from.as_ref() == Some(&world.names[victim])
            && change.to.is_some()
    });
    if !is_reported {
        world.violated(&format!("L5: a lost primary is reported as {change:?}"));
    }
}

/// Whether a member other than `lost` accepts and acknowledges writes.
fn is_writable(world: &World, lost: usize) -> bool {
    let mut open = (0..world.nodes.len()).filter(|node| {
        let host = &world.nodes[*node];
        let writable = host.postgres.writable();
        *node != lost && writable.is_some_and(|writable| writable.is_open)
    });
    open.any(|node| !world.commits_wait(node))
}

fn lose_many(kind: Kind) {
    let traced_seed = std::env::var("SIM_TELL")
        .ok()
        .and_then(|text| text.parse().ok());
    for seed in traced_seed.map_or(1..=LOSSES, |seed: u64| seed..=seed) {
        let violations = lose_one(kind, seed);
        assert!(
            violations.is_empty(),
            "{} {seed}: {}",
            kind.as_str(),
            violations.join("\n")
        );
    }
}

#[test]
fn single_failure_needs_no_operator_in_sync_mode() {
    lose_many(Kind::SYNC);
}

#[test]
fn single_failure_needs_no_operator_in_strict_mode() {
    lose_many(Kind::STRICT);
}

#[test]
fn every_injected_loss_of_a_primary_is_reported_as_unplanned() {
    use FaultKind::*;
    for fault in [
        HostLost,
        HostFrozen,
        DaemonKilled,
        DaemonFrozen,
        PostgresKilled,
        PostgresWedged,
        StorageStuck,
        CutOff,
    ] {
        for seed in 1..=10 {
            let mut setup = setup_of(Kind::SYNC, seed, &mut Random::new(seed));
            (setup.with_data, setup.changes) = (0, false);
            setup.tags = vec![Default::default(); setup.databases];
            let mut world = World::new(seed, &setup, Mutant::None);
            world.must_become_healthy();
            let victim = world.open_primary().expect("a primary");
            let before = changes(&world).len();
            let (kind, lasts) = (fault(victim), None);
            assert!(world.inject_fault(&Fault { kind, lasts }));
            world.run_until(world.now + 3 * BOUND);
            check_reported(&mut world, victim, before);
            let (fault, violations) = (fault(victim), world.violations);
            assert!(violations.is_empty(), "{fault:?} {seed}: {violations:?}");
        }
    }
}
