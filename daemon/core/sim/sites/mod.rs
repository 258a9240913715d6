//! Seeded simulation of site changes and quorum recoveries (`docs/internals/sites.md`). Each site is
//! an instance of the main world.
//!
//! `SIM_FIRST` sets the first seed and `SITE_SEEDS` the number of schedules. `SITE_TRACE` is the
//! number of lines to print of a failed schedule.

mod checks;
mod deployment;
mod faults;
mod link;
mod mutants;
mod operator;
mod outcomes;
mod recovery;
mod recovery_checks;

use std::collections::{BTreeMap, BTreeSet};

use strum::IntoEnumIterator;

use crate::faults::mutant::Mutant;
use crate::world::network::{Micros, SECOND};
use deployment::{Deployment, Profile};
use outcomes::{Outcome, WAITS};

const SCHEDULES: u64 = 600;
/// Not every range of seeds reaches the rare wait `site-lacks-wal`.
const FIRST_SEED: u64 = 1201;
/// Schedules that found a fault, and that every full run includes.
const REGRESSIONS: [u64; 3] = [58, 416, 1058];
/// A schedule's seed selects one of these.
const PROFILES: [Profile; 6] = [
    Profile::Planned,
    Profile::Forced,
    Profile::Forced,
    Profile::PairedRecovery,
    Profile::Recovery,
    Profile::Recovery,
];
/// Longer than the slowest timeout of a handoff step that a schedule can reach.
const RECOVERY_LIMIT: Micros = 500 * SECOND;

fn variable(name: &str, default: u64) -> u64 {
    let text = std::env::var(name).ok();
    text.map_or(default, |text| text.parse().expect("a number"))
}

/// Runs one schedule until it ends or violates a property.
fn run(seed: u64, profile: Profile, mutant: Mutant, is_traced: bool) -> Deployment {
    let mut all = Deployment::new(seed, profile, mutant, is_traced);
    let (fault_period, loses_majority) = match profile {
        Profile::Planned | Profile::Forced => (100 * SECOND, false),
        Profile::PairedRecovery => (60 * SECOND, true),
        Profile::Recovery => (25 * SECOND, true),
    };
    for site in &mut all.sites {
        site.world.plan.apply_lag = all.random.index(2) as u64 * 300;
        site.world.site().lacks_space = profile == Profile::Forced && all.random.chance(200);
    }
    let faults_end = all.now + fault_period;
    let doomed_from = all.now + all.random.below(fault_period / 2);
    while all.now < faults_end && all.checks.violation.is_none() {
        if loses_majority && all.recovery.is_none() && all.now >= doomed_from {
            all.doom_majority();
        }
        all.inject_faults();
        all.operate();
        all.step();
    }
    all.end_faults();
    let mut settled_since = all.now;
    while all.checks.violation.is_none() && all.now < settled_since + 2 * SECOND {
        let problems = all.unsettled();
        if !problems.is_empty() {
            settled_since = all.now;
        }
        if settled_since > faults_end + RECOVERY_LIMIT {
            all.checks.fail(format!("no recovery: {problems:?}"));
        }
        all.follow_runbook(all.now - faults_end);
        all.pass(SECOND);
    }
    all
}

#[test]
fn sites_and_recoveries_keep_every_property() {
    let (first, count) = (
        variable("SIM_FIRST", FIRST_SEED),
        variable("SITE_SEEDS", SCHEDULES),
    );
    let (mut outcomes, mut waits) = (BTreeMap::new(), BTreeSet::new());
    let mut failures = Vec::new();
    let regressions = REGRESSIONS.into_iter().filter(|_| count >= SCHEDULES);
    for seed in (first..first + count).chain(regressions) {
        let profile = PROFILES[seed as usize % PROFILES.len()];
        let checks = run(seed, profile, Mutant::None, false).checks;
        for outcome in checks.outcomes {
            *outcomes.entry(outcome).or_insert(0_u64) += 1;
        }
        waits.extend(checks.waits);
        let Some(violation) = checks.violation else {
            continue;
        };
        if failures.is_empty() {
            let trace = run(seed, profile, Mutant::None, true).trace;
            let trace = trace.unwrap_or_default();
            let skipped = trace
                .len()
                .saturating_sub(variable("SITE_TRACE", 80) as usize);
            println!("{}\n", trace[skipped..].join("\n"));
        }
        failures.push(format!("seed {seed} ({profile:?}): {violation:.300}"));
    }
    println!("schedules with each outcome: {outcomes:#?}");
    assert!(failures.is_empty(), "{failures:#?}");
    if count >= SCHEDULES {
        let unreached = Outcome::iter().filter(|outcome| !outcomes.contains_key(outcome));
        assert_eq!(unreached.collect::<Vec<_>>(), [], "never reached");
        assert_eq!(waits, BTreeSet::from(WAITS));
    }
}
