//! Seeded simulation of the permanent loss of a Raft majority (decision record 0018).
//!
//! The cluster states, the leaders' decisions and the recovery plans are the core's own. Hosts, the
//! archive and Raft replication are abstract, and local fencing is assumed to work.
//!
//! `SIM_FIRST` sets the first seed and `RECOVERY_SEEDS` the number of schedules.

mod archive;
mod checks;
mod operator;
mod schedule;
mod servers;
mod world;

use std::collections::BTreeMap;

use crate::faults::mutant::Mutant;
use checks::{
    ARCHIVE_IGNORED, LOST_COMMIT, LOST_HOST_GRANTS, NUMBER_REUSED, OUTCOMES, TWO_GENERATIONS,
};
use world::World;

const SCHEDULES: u64 = 600;
/// A mutant must be caught within this many schedules.
const MUTANT_SCHEDULES: u64 = 2000;

fn variable(name: &str, default: u64) -> u64 {
    let text = std::env::var(name).ok();
    text.map_or(default, |text| text.parse().expect("a number"))
}

fn run(seed: u64, mutant: Mutant, is_traced: bool) -> World {
    let mut world = World::new(seed, mutant, is_traced);
    world.run_history();
    world.run_recovery();
    if world.checks.violation.is_none() {
        world.run_return();
    }
    world
}

#[test]
fn recoveries_keep_every_property() {
    let (first, count) = (
        variable("SIM_FIRST", 1),
        variable("RECOVERY_SEEDS", SCHEDULES),
    );
    let (mut outcomes, mut failures) = (BTreeMap::new(), Vec::new());
    for seed in first..first + count {
        let checks = run(seed, Mutant::None, false).checks;
        for outcome in checks.outcomes {
            *outcomes.entry(outcome).or_insert(0_u64) += 1;
        }
        if let Some(violation) = checks.violation {
            if failures.len() < 4 {
                let trace = run(seed, Mutant::None, true).trace.unwrap_or_default();
                let last = &trace[trace.len().saturating_sub(50)..];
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
    assert!(
        count < SCHEDULES || unreached.is_empty(),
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
fn trust_in_a_stale_quorum_is_caught() {
    must_be_caught(Mutant::StaleQuorumProvesNoLoss, LOST_COMMIT);
}

#[test]
fn an_unread_archive_is_caught() {
    must_be_caught(Mutant::RecoveryIgnoresArchive, ARCHIVE_IGNORED);
}

#[test]
fn timelines_that_are_not_skipped_are_caught() {
    must_be_caught(Mutant::RecoverySkipsNoTimelines, NUMBER_REUSED);
}

#[test]
fn a_second_plan_is_caught() {
    must_be_caught(Mutant::SecondPlanAccepted, TWO_GENERATIONS);
}

#[test]
fn a_returning_host_that_does_not_ask_is_caught() {
    must_be_caught(Mutant::ReturningHostDoesNotAsk, LOST_HOST_GRANTS);
}
