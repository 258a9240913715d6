//! Breadth-first search of the lease model. No member may be writable while another holds the
//! newest committed epoch, which is stronger than "at most one writable primary".
//!
//! A counterexample is the shortest within the bounds. See section 6 of `docs/internals/design.md`.

use std::hash::{Hash, Hasher};

use crate::lease_model::states::StateCache;
use crate::lease_model::{Bounds, State, Step, Wrong};

/// An open-addressing set of fingerprints. The search spends most of its time here.
struct FingerprintSet {
    slots: Vec<u64>,
    count: usize,
}

impl FingerprintSet {
    fn new() -> FingerprintSet {
        FingerprintSet {
            slots: vec![0; 1 << 16],
            count: 0,
        }
    }

    /// Returns whether the fingerprint is new.
    fn insert(&mut self, fingerprint: u64) -> bool {
        if self.count * 2 > self.slots.len() {
            let old = std::mem::take(&mut self.slots);
            self.slots = vec![0; old.len() * 2];
            for fingerprint in old.into_iter().filter(|fingerprint| *fingerprint != 0) {
                self.insert_slot(fingerprint);
            }
        }
        let is_new = self.insert_slot(fingerprint);
        self.count += usize::from(is_new);
        is_new
    }

    fn insert_slot(&mut self, fingerprint: u64) -> bool {
        let mask = self.slots.len() - 1;
        let mut at = fingerprint as usize & mask;
        while self.slots[at] != 0 {
            if self.slots[at] == fingerprint {
                return false;
            }
            at = (at + 1) & mask;
        }
        self.slots[at] = fingerprint;
        true
    }
}

/// The result of a search.
struct SearchResult {
    states: usize,
    edges: u64,
    depth: usize,
    is_complete: bool,
    counterexample: Option<Vec<Step>>,
}

/// A fast hash. With ten million states, the probability of any collision is about 1 in 100,000.
struct Fingerprint(u64);

impl Fingerprint {
    fn mix(&mut self, value: u64) {
        let product = u128::from(self.0 ^ value) * u128::from(0x9E37_79B9_7F4A_7C15_u64);
        self.0 = (product >> 64) as u64 ^ product as u64 ^ value.rotate_left(29);
    }
}

impl Hasher for Fingerprint {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.mix(u64::from_le_bytes(word));
        }
    }

    fn write_u8(&mut self, value: u8) {
        self.mix(u64::from(value) + 0x100);
    }

    fn write_u32(&mut self, value: u32) {
        self.mix(u64::from(value) + 0x1_0000_0000);
    }

    fn write_u64(&mut self, value: u64) {
        self.mix(value);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

fn fingerprint_of(state: &State) -> u64 {
    let mut hasher = Fingerprint(0x517C_C1B7_2722_0A95);
    state.hash(&mut hasher);
    hasher.finish() | 1
}

fn search(bounds: &Bounds, mutant: Wrong, max_states: usize) -> SearchResult {
    let mut states = StateCache::new(bounds.begins_short);
    let mut seen = FingerprintSet::new();
    let first = State::first(bounds, &states);
    seen.insert(fingerprint_of(&first));
    // The predecessor of each visited state, and the step that led from it.
    let mut parents: Vec<(u32, Step)> = vec![(0, Step::Tick)];
    let mut frontier = vec![(0_u32, first)];
    let (mut edges, mut depth) = (0, 0);
    while !frontier.is_empty() && parents.len() < max_states {
        depth += 1;
        let mut next = Vec::new();
        for (from, state) in frontier {
            for step in state.steps(bounds, &states, mutant) {
                edges += 1;
                let after = state.after(step, bounds, &mut states, mutant);
                if !seen.insert(fingerprint_of(&after)) {
                    continue;
                }
                parents.push((from, step));
                let index = (parents.len() - 1) as u32;
                if after.has_split_brain(&states) {
                    let counterexample = Some(path_to(&parents, index));
                    return SearchResult {
                        states: parents.len(),
                        edges,
                        depth,
                        is_complete: false,
                        counterexample,
                    };
                }
                next.push((index, after));
            }
        }
        frontier = next;
        if std::env::var("SIM_VERBOSE").is_ok() {
            println!(
                "depth {depth}: {} new, {} total",
                frontier.len(),
                parents.len()
            );
        }
    }
    SearchResult {
        states: parents.len(),
        edges,
        depth,
        is_complete: frontier.is_empty(),
        counterexample: None,
    }
}

fn path_to(parents: &[(u32, Step)], mut index: u32) -> Vec<Step> {
    let mut steps = Vec::new();
    while index != 0 {
        let (before, step) = parents[index as usize];
        steps.push(step);
        index = before;
    }
    steps.reverse();
    steps
}

const SLOW_HOLDER: [bool; 3] = [false, true, true];

/// The witness is the only leader. The holder's clock is slow and all others are fast.
fn one_term() -> Bounds {
    let bound = |name, default_value| limit(name).unwrap_or(default_value);
    Bounds {
        ticks: bound("SIM_LEASE_TICKS", 4),
        terms: 1,
        epochs: 2,
        in_flight: usize::from(bound("SIM_LEASE_FLIGHTS", 1)),
        restarts: 0,
        presets: 0,
        begins_short: false,
        releases: false,
        leader: 2,
        campaigns: [true; 3],
        fast: SLOW_HOLDER,
    }
}

/// The other member may become leader.
fn two_terms() -> Bounds {
    Bounds {
        terms: 2,
        campaigns: [false, true, false],
        ..one_term()
    }
}

/// The lease starts at one tick and may become longer.
fn short(bounds: Bounds) -> Bounds {
    Bounds {
        begins_short: true,
        ticks: limit("SIM_LEASE_TICKS").unwrap_or(2),
        ..bounds
    }
}

/// Reads a bound from the environment, for longer searches.
fn limit(name: &str) -> Option<u8> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// Maximum number of states per search of the correct protocol. `SIM_LEASE_MOST` overrides it.
const MAX_STATES: usize = 300_000;

/// Every mutant must be caught within this many states.
const MAX_MUTANT_STATES: usize = 6_000_000;

fn must_hold(name: &str, bounds: &Bounds) {
    let max_states = std::env::var("SIM_LEASE_MOST")
        .ok()
        .and_then(|text| text.parse().ok());
    let result = search(bounds, Wrong::Nothing, max_states.unwrap_or(MAX_STATES));
    let completeness = if result.is_complete {
        "complete"
    } else {
        "truncated, no violation up to this depth"
    };
    println!(
        "{name}: {} states, {} steps, depth {}, {completeness}; {bounds:?}",
        result.states, result.edges, result.depth
    );
    if let Some(path) = result.counterexample {
        panic!("{name}: two primaries after {path:#?}");
    }
}

fn must_fail(mutant: Wrong, bounds: &Bounds) {
    let result = search(bounds, mutant, MAX_MUTANT_STATES);
    let Some(path) = result.counterexample else {
        panic!("{mutant:?} survives {} states, {bounds:?}", result.states);
    };
    println!(
        "{mutant:?} is caught in {} steps: two primaries; {} states: {path:?}",
        path.len(),
        result.states
    );
}

#[test]
fn the_lease_holds_for_every_mix_of_clocks() {
    for mix in 0..8 {
        let fast = [mix & 1 != 0, mix & 2 != 0, mix & 4 != 0];
        must_hold("clocks", &Bounds { fast, ..one_term() });
    }
}

#[test]
fn the_lease_holds_over_three_terms() {
    must_hold(
        "terms",
        &Bounds {
            terms: 3,
            ticks: 3,
            ..two_terms()
        },
    );
}

#[test]
fn lease_holds_with_any_election_candidate() {
    must_hold(
        "anybody",
        &Bounds {
            campaigns: [true; 3],
            ticks: 3,
            ..two_terms()
        },
    );
}

#[test]
fn the_lease_holds_with_two_renewals_in_flight() {
    must_hold(
        "flights",
        &Bounds {
            in_flight: 2,
            ticks: 3,
            ..two_terms()
        },
    );
}

#[test]
fn the_lease_holds_with_restarts_in_the_same_term() {
    must_hold(
        "restarts",
        &Bounds {
            restarts: 2,
            ticks: 3,
            ..one_term()
        },
    );
}

#[test]
fn the_lease_holds_with_a_restart_and_an_election() {
    must_hold(
        "restart",
        &Bounds {
            restarts: 1,
            ticks: 3,
            ..two_terms()
        },
    );
}

#[test]
fn the_lease_holds_while_its_length_changes() {
    must_hold(
        "shorter",
        &Bounds {
            presets: 1,
            ticks: 3,
            ..one_term()
        },
    );
    must_hold(
        "longer",
        &short(Bounds {
            presets: 1,
            ..two_terms()
        }),
    );
}

#[test]
fn the_lease_holds_while_its_length_changes_over_a_restart() {
    must_hold(
        "longer",
        &short(Bounds {
            presets: 1,
            restarts: 1,
            ..one_term()
        }),
    );
}

#[test]
fn the_lease_holds_with_release_and_a_grant_to_the_same_member() {
    must_hold(
        "release",
        &Bounds {
            releases: true,
            epochs: 3,
            ticks: 3,
            ..one_term()
        },
    );
}

#[test]
fn a_lease_counted_from_the_reply_is_caught() {
    must_fail(Wrong::CountedFromTheReply, &one_term());
}

#[test]
fn a_leader_that_answers_without_a_quorum_is_caught() {
    must_fail(
        Wrong::AnswersWithoutQuorum,
        &Bounds {
            ticks: 3,
            ..two_terms()
        },
    );
}

#[test]
fn a_round_begun_before_the_request_is_caught() {
    must_fail(
        Wrong::RoundBegunBeforeTheRequest,
        &Bounds {
            ticks: 3,
            ..two_terms()
        },
    );
}

#[test]
fn a_new_leader_that_does_not_wait_is_caught() {
    must_fail(Wrong::NewLeaderDoesNotWait, &two_terms());
}

#[test]
fn a_restarted_leader_that_counts_from_zero_is_caught() {
    must_fail(
        Wrong::RestartedLeaderCountsFromZero,
        &Bounds {
            restarts: 1,
            ..one_term()
        },
    );
}

#[test]
fn a_wait_without_drift_is_caught() {
    must_fail(Wrong::WaitWithoutDrift, &one_term());
}

#[test]
fn a_guard_that_depends_on_the_daemon_is_caught() {
    must_fail(Wrong::GuardDependsOnTheDaemon, &one_term());
}

#[test]
fn lease_length_missing_from_reply_is_caught() {
    must_fail(
        Wrong::LeaseLengthNotInTheAnswer,
        &Bounds {
            presets: 1,
            ..one_term()
        },
    );
}

/// A restarted leader must also wait for a lease length set by an entry that it has yet to
/// re-apply.
#[test]
fn a_longer_lease_applied_only_after_the_restart_is_caught() {
    must_fail(
        Wrong::ReadyForgetsALongerLease,
        &short(Bounds {
            presets: 1,
            restarts: 1,
            ..one_term()
        }),
    );
}

#[test]
fn a_new_leader_that_forgets_the_previous_length_is_caught() {
    must_fail(
        Wrong::ForgetsThePreviousLength,
        &Bounds {
            presets: 1,
            ..two_terms()
        },
    );
}

#[test]
fn a_leader_that_is_ready_at_once_after_a_restart_is_caught() {
    must_fail(
        Wrong::ReadyAfterARestart,
        &short(Bounds {
            presets: 1,
            restarts: 1,
            ..one_term()
        }),
    );
}

/// A grant that was never renewed is revoked and reassigned without a wait, so a member that
/// promotes on the grant alone may be too late.
#[test]
fn a_promotion_without_a_renewal_is_caught() {
    must_fail(
        Wrong::PromotesWithoutARenewal,
        &Bounds {
            epochs: 3,
            in_flight: 0,
            ..one_term()
        },
    );
}

#[test]
fn resuming_without_a_renewal_is_caught() {
    must_fail(Wrong::ResumesOnOwnState, &one_term());
}
