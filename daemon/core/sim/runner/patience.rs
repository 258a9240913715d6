//! Disturbances that leave no member better off than the primary must not replace it.

use cluster_core::base::lease::Preset;

use crate::faults::mutant::Mutant;
use crate::faults::{Fault, FaultKind};
use crate::runner::kinds::Kind;
use crate::world::network::{MS, Micros, SECOND};
use crate::world::{Setup, World};

/// Describes the first schedule in which the `faults`, lasting up to `longest`, end the epoch or stop a
/// server.
fn harm(
    mutant: Mutant,
    longest: Micros,
    faults: impl Fn(&World) -> Vec<FaultKind>,
) -> Option<String> {
    (1..=60).find_map(|seed| {
        let (databases, witnesses, k) =
            [(3, 0, 1), (5, 0, 2), (5, 0, 1), (2, 1, 1)][seed as usize % 4];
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
        world.run_until(world.now + 10 * SECOND);
        world.trace = Some(Vec::new());
        let lives = |world: &World| {
            (
                world.log.newest().epoch(),
                world.nodes.iter().map(|it| it.postgres.starts).sum::<u32>(),
            )
        };
        let (before, lasts) = (lives(&world), world.random.between(500 * MS, longest));
        for kind in faults(&world) {
            world.inject_fault(&Fault {
                kind,
                lasts: Some(lasts),
            });
        }
        world.run_until(world.now + lasts + 3 * SECOND);
        let has_resumed = world
            .open_primary()
            .is_some_and(|it| !world.commits_wait(it));
        world.run_until(world.now + 15 * SECOND);
        let is_harmed = !has_resumed || lives(&world) != before || !world.violations.is_empty();
        is_harmed.then(|| {
            format!(
                "seed {seed}, {lasts} us:\n{}",
                world.trace.unwrap_or_default().join("\n")
            )
        })
    })
}

fn everywhere(fault: fn(usize) -> FaultKind) -> impl Fn(&World) -> Vec<FaultKind> {
    move |world| (0..world.nodes.len()).map(fault).collect()
}

pub fn harm_of_blips(mutant: Mutant) -> Option<String> {
    harm(mutant, 8 * SECOND, everywhere(FaultKind::CutOff))
}

#[track_caller]
fn assert_none(harm: Option<String>) {
    assert!(harm.is_none(), "{}", harm.unwrap_or_default());
}

#[test]
fn a_network_blip_replaces_no_primary() {
    assert_none(harm_of_blips(Mutant::None));
}

#[test]
fn a_stall_of_all_hosts_replaces_no_primary() {
    assert_none(harm(
        Mutant::None,
        30 * SECOND,
        everywhere(FaultKind::HostFrozen),
    ));
}

#[test]
fn a_stall_of_all_servers_or_volumes_stops_none() {
    for fault in [FaultKind::PostgresWedged, FaultKind::StorageStuck] {
        assert_none(harm(Mutant::None, 90 * SECOND, everywhere(fault)));
    }
}

#[test]
fn a_leader_that_cannot_reach_the_primary_does_not_replace_it() {
    assert_none(harm(Mutant::None, 30 * SECOND, |world| {
        let (leader, primary) = world
            .ready_leader()
            .zip(world.open_primary())
            .expect("a healthy cluster");
        vec![FaultKind::LinkCut(leader, primary)]
    }));
}

#[test]
fn a_standby_that_was_already_broken_does_not_cost_a_second_promotion() {
    for seed in 1..=30 {
        let setup = Setup {
            kind: Kind::SYNC,
            preset: Preset::Lan,
            ..Setup::default()
        };
        let mut world = World::new(seed, &setup, Mutant::None);
        world.must_become_healthy();
        let primary = world.open_primary().expect("a primary");
        world.nodes[(primary + 1) % 3]
            .postgres
            .impairments
            .is_rejected = true;
        world.run_until(world.now + 12 * SECOND);
        let before = world.log.newest().epoch();
        world.inject_fault(&Fault {
            kind: FaultKind::HostLost(primary),
            lasts: None,
        });
        world.run_until(world.now + 9 * SECOND);
        assert_eq!(world.open_primary(), Some((primary + 2) % 3), "seed {seed}");
        assert_eq!(world.log.newest().epoch(), before.next(), "seed {seed}");
    }
}
