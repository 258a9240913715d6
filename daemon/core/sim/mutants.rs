//! Verifies that each mutant is caught by the intended property.
//!
//! `cargo xtask mutants` runs them one at a time. `SIM_FIRST` sets the first seed.

use crate::faults::mutant::Mutant;
use crate::runner::kinds::Kind;
use crate::runner::schedules::run;

/// A mutant must be caught within this many schedules.
const MUTANT_SCHEDULES: u64 = 400;

/// Asserts that the mutant violates one of `properties`.
fn must_be_caught(mutant: Mutant, properties: &[&str]) {
    must_be_caught_in(Kind::ASYNC, mutant, properties);
}

fn must_be_caught_in(kind: Kind, mutant: Mutant, properties: &[&str]) {
    must_be_caught_within(MUTANT_SCHEDULES, kind, mutant, properties);
}

fn must_be_caught_within(schedules: u64, kind: Kind, mutant: Mutant, properties: &[&str]) {
    let mut seen = Vec::new();
    let first = std::env::var("SIM_FIRST").ok();
    let first = first.and_then(|text| text.parse().ok()).unwrap_or(1);
    for seed in first..first + schedules {
        let outcome = run(kind, seed, mutant, false);
        if let Some(first) = outcome.violations.first() {
            if properties.iter().any(|property| first.contains(property)) {
                println!(
                    "{mutant:?} is caught by seed {seed} of {}: {first:.150}",
                    kind.as_str()
                );
                return;
            }
            seen.push(first.clone());
        }
    }
    panic!("{mutant:?} survives {schedules} schedules; other violations: {seen:?}");
}

#[test]
fn a_guard_that_never_kills_is_caught() {
    must_be_caught(Mutant::GuardNeverKills, &["S3:"]);
}

#[test]
fn resuming_without_a_renewal_is_caught() {
    must_be_caught(Mutant::ResumesOnOwnState, &["S3:"]);
}

#[test]
fn a_deaf_leader_that_accuses_is_caught() {
    let harm =
        crate::runner::patience::harm_of_blips(Mutant::DeafLeaderAccuses).expect("a failover");
    println!("DeafLeaderAccuses is caught by {harm:.100}");
}

#[test]
fn a_grant_without_waiting_is_caught() {
    must_be_caught(Mutant::GrantWithoutWaiting, &["S4:"]);
}

#[test]
fn a_new_leader_that_does_not_wait_is_caught() {
    must_be_caught(Mutant::NewLeaderDoesNotWait, &["S4:"]);
}

#[test]
fn a_leader_that_answers_without_a_quorum_is_caught() {
    must_be_caught(Mutant::LeaderAnswersAlone, &["S3:", "S4:"]);
}

#[test]
fn promotion_without_persisting_used_epoch_is_caught() {
    must_be_caught(Mutant::PromoteWithoutUsed, &["S2:"]);
}

#[test]
fn a_receiver_that_outlives_the_seal_is_caught() {
    must_be_caught(Mutant::ReceiverSurvivesDetach, &["S7:", "L1:"]);
}

#[test]
fn start_without_standby_signal_is_caught() {
    must_be_caught(Mutant::StartWithoutSignal, &["S10:"]);
}

#[test]
fn a_primary_that_starts_without_a_deadline_is_caught() {
    let (kind, mutant) = (Kind::SYNC, Mutant::StartsPrimaryUnarmed);
    must_be_caught_within(10 * MUTANT_SCHEDULES, kind, mutant, &["S3:"]);
}

#[test]
fn continuing_a_timeline_after_a_crash_is_caught() {
    must_be_caught(Mutant::ContinuesAfterCrash, &["S2:"]);
}

#[test]
fn a_primary_that_opens_before_activation_is_caught() {
    must_be_caught(Mutant::OpenBeforeActivation, &["S10:"]);
}

#[test]
fn clone_from_non_primary_is_caught() {
    must_be_caught(Mutant::CloneFromAnybody, &["S11:"]);
}

#[test]
fn discarding_unarchived_wal_is_caught() {
    must_be_caught_in(Kind::SYNC, Mutant::DropsUnarchivedWal, &["S17:"]);
}

#[test]
fn cluster_that_never_fails_over_is_caught() {
    must_be_caught(Mutant::NobodyTakesOver, &["L1:"]);
}

#[test]
fn acknowledging_without_standby_is_caught() {
    must_be_caught_in(Kind::SYNC, Mutant::AcknowledgesAlone, &["S5:", "S6:"]);
}

#[test]
fn disk_that_loses_flushed_writes_is_caught() {
    must_be_caught_in(Kind::SYNC, Mutant::DiskLies, &["S5:", "S6:", "S8:"]);
}

#[test]
fn a_receiver_that_outlives_the_seal_is_caught_in_sync_too() {
    must_be_caught_in(
        Kind::SYNC,
        Mutant::ReceiverSurvivesDetach,
        &["S5:", "S6:", "S7:"],
    );
}

#[test]
fn acknowledging_without_standby_is_caught_in_strict_mode() {
    must_be_caught_in(Kind::STRICT, Mutant::AcknowledgesAlone, &["k_min:"]);
}

#[test]
fn a_strict_cluster_that_degrades_is_caught() {
    must_be_caught_in(Kind::STRICT, Mutant::StrictDegrades, &["k_min:"]);
}

#[test]
fn a_lease_in_place_of_the_blocking_seals_is_caught() {
    let properties = ["S5:", "S6:"];
    must_be_caught_in(Kind::SYNC, Mutant::LeaseReplacesBlocking, &properties);
    must_be_caught_in(Kind::SYNC_JUMPS, Mutant::LeaseReplacesBlocking, &properties);
    must_be_caught_in(
        Kind::STRICT_JUMPS,
        Mutant::LeaseReplacesBlocking,
        &properties,
    );
}

/// This mutant is safe with correct clocks, which is why clock jumps are simulated.
#[test]
fn seals_that_trust_the_lease_are_caught_when_clocks_jump_and_only_then() {
    let properties = ["S5:", "S6:"];
    // A grant usually waits for all reachable members, so the clock alone rarely decides.
    let (kind, mutant) = (Kind::SYNC_JUMPS, Mutant::SealsTrustTheLease);
    must_be_caught_within(20 * MUTANT_SCHEDULES, kind, mutant, &properties);
    for seed in 1..=MUTANT_SCHEDULES {
        let outcome = run(Kind::SYNC, seed, Mutant::SealsTrustTheLease, false);
        let lost = outcome
            .violations
            .iter()
            .find(|text| properties.iter().any(|property| text.contains(property)));
        assert_eq!(
            lost, None,
            "seed {seed}: data was lost without a clock fault"
        );
    }
}
