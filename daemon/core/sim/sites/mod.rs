//! Seeded simulation of two paired sites (`docs/internals/sites.md`).
//!
//! The cluster states, the leaders' decisions and the site reports are the core's own. Members are
//! abstract, replication within a site is asynchronous, and local fencing is assumed to work: the
//! single-cluster simulation covers those.
//!
//! `SIM_FIRST` sets the first seed and `SITE_SEEDS` the number of schedules.

mod checks;
mod faults;
pub mod member;
mod operator;
mod servers;
mod site;
mod world;

use std::collections::BTreeMap;

use crate::faults::mutant::Mutant;
use checks::{LOST_COMMIT, OFFER_REUSED, OUTCOMES, SUPERSEDED_OPENS, TWIN_TIMELINE};
use world::{SECOND, World};

const SCHEDULES: u64 = 400;
/// A mutant must be caught within this many schedules.
const MUTANT_SCHEDULES: u64 = 3000;
const FAULT_PERIOD: u64 = 180 * SECOND;
/// Longer than the slowest timeout of a handoff step that a schedule can reach.
const RECOVERY_LIMIT: u64 = 700 * SECOND;

fn variable(name: &str, default: u64) -> u64 {
    let text = std::env::var(name).ok();
    text.map_or(default, |text| text.parse().expect("a number"))
}

/// Runs one schedule until it ends or violates a property.
fn run(seed: u64, mutant: Mutant, is_traced: bool) -> World {
    let mut world = World::new(seed, mutant, is_traced);
    while world.checks.violation.is_none() {
        if world.now < FAULT_PERIOD {
            world.inject_faults();
            world.operate();
        } else if world.has_recovered() {
            break;
        } else if world.now > FAULT_PERIOD + RECOVERY_LIMIT {
            let text = format!(
                "no recovery: {:#?}",
                world.sites.each_ref().map(site::Site::describe)
            );
            world.checks.fail(text);
        } else {
            world.follow_runbook(world.now - FAULT_PERIOD);
        }
        world.tick();
    }
    world
}

#[test]
fn two_sites_keep_every_property() {
    let first = variable("SIM_FIRST", 1);
    let (mut outcomes, mut failures) = (BTreeMap::new(), Vec::new());
    for seed in first..first + variable("SITE_SEEDS", SCHEDULES) {
        let checks = run(seed, Mutant::None, false).checks;
        for outcome in checks.outcomes {
            *outcomes.entry(outcome).or_insert(0_u64) += 1;
        }
        if let Some(violation) = checks.violation {
            if failures.len() < 3 {
                let trace = run(seed, Mutant::None, true).trace.unwrap_or_default();
                let last = &trace[trace.len().saturating_sub(80)..];
                println!("{}\nseed {seed}: {violation}\n", last.join("\n"));
            }
            failures.push(format!("seed {seed}: {violation:.80}"));
        }
    }
    println!("schedules with each outcome: {outcomes:#?}");
    assert!(failures.is_empty(), "{failures:#?}");
    let unreached: Vec<&str> = OUTCOMES
        .into_iter()
        .filter(|outcome| !outcomes.contains_key(outcome))
        .collect();
    let is_short = variable("SITE_SEEDS", SCHEDULES) < SCHEDULES;
    assert!(
        is_short || unreached.is_empty(),
        "never reached: {unreached:?}"
    );
}

fn must_be_caught(mutant: Mutant, property: &str) {
    let first = variable("SIM_FIRST", 1);
    for seed in first..first + MUTANT_SCHEDULES {
        let violation = run(seed, mutant, false).checks.violation;
        if let Some(text) = violation.filter(|text| text.starts_with(property)) {
            println!("{mutant:?} is caught by seed {seed}: {text}");
            return;
        }
    }
    panic!("{mutant:?} survives {MUTANT_SCHEDULES} schedules");
}

#[test]
fn an_unchecked_final_position_is_caught() {
    must_be_caught(Mutant::FinalPositionNotChecked, LOST_COMMIT);
}

/// A handoff in which the only member with the confirmed WAL fails just before the promotion.
/// Random schedules almost never hit the time before that failure restarts the handoff.
fn handoff_without_best_member(seed: u64, mutant: Mutant) -> Option<String> {
    let mut world = World::new(seed, mutant, false);
    let pass = |world: &mut World, ticks: u32| (0..ticks).for_each(|_| world.tick());
    pass(&mut world, 100);
    world.streaming_rate = 0;
    pass(&mut world, 10);
    let primary = world.sites[0].open_primary().expect("a primary");
    world.sites[1].members[0].wal = primary.wal.clone();
    for member in &mut world.sites[0].members {
        member.crash(u64::MAX);
    }
    pass(&mut world, 10);
    world.resolve(1, false);
    pass(&mut world, 20);
    world.sites[1].members[0].crash(u64::MAX);
    // Its report is now too old for its seal to count, but it is not yet considered unreachable.
    pass(&mut world, 2);
    world.continue_handoff(1);
    pass(&mut world, 40);
    world.checks.violation
}

#[test]
fn an_unchecked_confirmed_position_is_caught() {
    for seed in 1..=20 {
        assert_eq!(handoff_without_best_member(seed, Mutant::None), None);
    }
    let mutant = Mutant::ConfirmedPositionNotChecked;
    let mut violations = (1..=20).filter_map(|seed| handoff_without_best_member(seed, mutant));
    let caught = violations.find(|text| text.starts_with(LOST_COMMIT));
    println!(
        "{mutant:?} is caught with: {}",
        caught.expect("a violation")
    );
}

#[test]
fn a_new_leader_promotes_exactly_if_the_resolution_asked_for_it() {
    for (seed, promotes) in (1..=20).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut world = World::new(seed, Mutant::None, false);
        let pass = |world: &mut World, ticks: u32| (0..ticks).for_each(|_| world.tick());
        pass(&mut world, 100);
        for member in &mut world.sites[0].members {
            member.crash(u64::MAX);
        }
        pass(&mut world, 10);
        (0..3).for_each(|_| world.resolve(1, promotes));
        world.change_leader(1, SECOND);
        pass(&mut world, 300);
        assert_eq!(world.checks.violation, None, "seed {seed}");
        let is_open = world.sites[1].open_primary().is_some();
        assert_eq!(is_open, promotes, "seed {seed}");
    }
}

#[test]
fn a_refused_offer_that_stays_valid_is_caught() {
    must_be_caught(Mutant::RefusalNotRecorded, OFFER_REUSED);
}

#[test]
fn an_offer_reclaimed_without_a_refusal_is_caught() {
    must_be_caught(Mutant::ReclaimsWithoutRefusal, OFFER_REUSED);
}

#[test]
fn a_returning_site_that_does_not_ask_is_caught() {
    must_be_caught(Mutant::ReturningSiteDoesNotAsk, SUPERSEDED_OPENS);
}

#[test]
fn timelines_without_parity_are_caught() {
    must_be_caught(Mutant::TimelinesWithoutParity, TWIN_TIMELINE);
}
