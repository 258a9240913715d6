//! Verifies that each mutant of a site change or a recovery is caught by the intended property.

use cluster_core::features::sites::state::HandoffStep;

use super::checks::{LAST_COPY, LOST_COMMIT, OFFER_REUSED, SUPERSEDED_OPENS, TWIN_TIMELINE};
use super::deployment::{Deployment, Profile};
use super::recovery_checks::{
    ARCHIVE_IGNORED, FALSELY_LOSSLESS, LOST_HOST_GRANTS, PAIRED_SITE_IGNORED, TWO_GENERATIONS,
};
use super::{run, variable};
use crate::faults::mutant::Mutant;
use crate::world::Setup;
use crate::world::network::SECOND;

/// A mutant must be caught within this many schedules.
const MUTANT_SCHEDULES: u64 = 1500;

fn must_be_caught(profile: Profile, mutant: Mutant, property: &str) {
    let first = variable("SIM_FIRST", 1);
    for seed in first..first + MUTANT_SCHEDULES {
        let violation = run(seed, profile, mutant, false).checks.violation;
        if let Some(text) = violation.filter(|text| text.starts_with(property)) {
            println!("{mutant:?} is caught by seed {seed}: {text}");
            return;
        }
    }
    panic!("{mutant:?} survives {MUTANT_SCHEDULES} schedules");
}

/// Two paired sites of three members.
fn calm_pair(seed: u64, mutant: Mutant) -> Deployment {
    let setups = vec![Setup::default(); 2];
    Deployment::of(seed, (Profile::Forced, setups), mutant, false)
}

/// A handoff in which the only member with the confirmed WAL loses its data before the promotion.
fn handoff_without_best_member(seed: u64, mutant: Mutant) -> Option<String> {
    let mut all = calm_pair(seed, mutant);
    let leader = all.sites[1].state().standby_leader.clone();
    let world = &mut all.sites[1].world;
    let best = leader.and_then(|name| world.index_of(&name));
    let best = best.expect("a standby leader");
    for (node, host) in world.nodes.iter_mut().enumerate() {
        host.postgres.impairments.is_rejected = node != best;
    }
    all.pass(2 * SECOND);
    all.lose_site(0, None);
    all.pass(SECOND);
    all.resolve(1, false, 1000);
    all.pass(3 * SECOND);
    let handoff = all.sites[1].state().site.handoff.as_ref();
    assert!(handoff.is_some_and(|handoff| handoff.is_done(HandoffStep::Resolution)));
    let world = &mut all.sites[1].world;
    world.crash_host(best);
    world.nodes[best].postgres.unusable = Some(false);
    world.start_host(best);
    for _ in 0..15 {
        all.pass(SECOND);
        all.continue_steps(1);
    }
    all.checks.violation
}

#[test]
fn an_unchecked_confirmed_position_is_caught() {
    let mutant = Mutant::ConfirmedPositionNotChecked;
    for seed in 1..=10 {
        assert_eq!(handoff_without_best_member(seed, Mutant::None), None);
    }
    let mut violations = (1..=10).filter_map(|seed| handoff_without_best_member(seed, mutant));
    let caught = violations.find(|text| text.starts_with(LOST_COMMIT));
    let caught = caught.expect("a violation");
    println!("{mutant:?} is caught with: {caught}");
}

#[test]
fn a_new_leader_promotes_exactly_if_the_resolution_asked_for_it() {
    for (seed, promotes) in (1..=10).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut all = calm_pair(seed, Mutant::None);
        all.lose_site(0, None);
        all.pass(5 * SECOND);
        all.resolve(1, promotes, 1000);
        let world = &mut all.sites[1].world;
        let leader = world.ready_leader().expect("a leader");
        world.heartbeat(leader);
        world.campaign((leader + 1) % 3);
        all.pass(20 * SECOND);
        assert_eq!(all.checks.violation, None, "seed {seed}");
        let is_open = all.sites[1].world.open_primary().is_some();
        assert_eq!(is_open, promotes, "seed {seed}");
    }
}

#[test]
fn an_unchecked_final_position_is_caught() {
    must_be_caught(
        Profile::Planned,
        Mutant::FinalPositionNotChecked,
        LOST_COMMIT,
    );
}

#[test]
fn a_refused_offer_that_stays_valid_is_caught() {
    must_be_caught(Profile::Planned, Mutant::RefusalNotRecorded, OFFER_REUSED);
}

#[test]
fn an_offer_reclaimed_without_a_refusal_is_caught() {
    must_be_caught(
        Profile::Planned,
        Mutant::ReclaimsWithoutRefusal,
        OFFER_REUSED,
    );
}

#[test]
fn a_returning_site_that_does_not_ask_is_caught() {
    must_be_caught(
        Profile::Forced,
        Mutant::ReturningSiteDoesNotAsk,
        SUPERSEDED_OPENS,
    );
}

#[test]
fn timelines_without_parity_are_caught() {
    must_be_caught(
        Profile::Forced,
        Mutant::TimelinesWithoutParity,
        TWIN_TIMELINE,
    );
}

#[test]
fn diverged_data_that_is_not_kept_is_caught() {
    must_be_caught(Profile::Forced, Mutant::DivergedDataNotKept, LAST_COPY);
}

#[test]
fn trust_in_a_stale_quorum_is_caught() {
    must_be_caught(
        Profile::Recovery,
        Mutant::StaleQuorumProvesNoLoss,
        FALSELY_LOSSLESS,
    );
}

#[test]
fn an_unread_archive_is_caught() {
    must_be_caught(
        Profile::Recovery,
        Mutant::RecoveryIgnoresArchive,
        ARCHIVE_IGNORED,
    );
}

#[test]
fn a_paired_site_that_is_not_asked_is_caught() {
    must_be_caught(
        Profile::PairedRecovery,
        Mutant::RecoveryIgnoresPairedSite,
        PAIRED_SITE_IGNORED,
    );
}

#[test]
fn timelines_that_are_not_skipped_are_caught() {
    must_be_caught(
        Profile::Recovery,
        Mutant::RecoverySkipsNoTimelines,
        TWIN_TIMELINE,
    );
}

#[test]
fn a_second_plan_is_caught() {
    must_be_caught(
        Profile::Recovery,
        Mutant::SecondPlanAccepted,
        TWO_GENERATIONS,
    );
}

#[test]
fn a_returning_host_that_does_not_ask_is_caught() {
    must_be_caught(
        Profile::Recovery,
        Mutant::ReturningHostDoesNotAsk,
        LOST_HOST_GRANTS,
    );
}
