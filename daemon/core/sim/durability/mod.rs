//! Exhaustive search of a small model of the durability protocol: 3 or 4 members, `k` up to 2, sync
//! quorum changes, epochs, writes and lost disks, in every order within the bounds. It uses the
//! core's `apply` and its checks of timeline ancestry and flush positions. There are no clocks.
//!
//! `cargo test --test sim durability:: -- --nocapture` prints the bounds and state
//! counts. `--ignored` runs the long searches instead.

mod search;
mod states;
mod world;

use std::time::Duration;

use search::{Bounds, SearchResult, Step, search};
use world::{Quorum, Wrong};

const SMALL: Bounds = Bounds {
    members: 3,
    first: (1, &[1, 2]),
    epochs: 2,
    writes: 1,
    changes: 1,
    clones: 0,
    ks: &[0, 1, 2],
    prefix: &[],
};

/// All members seal, and `a` is granted again with `b` and `c` in its sync quorum.
const RESTARTED: &[Step] = &[
    Step::Revoke,
    Step::Stop(0),
    Step::Promise(0),
    Step::Report(0),
    Step::Promise(1),
    Step::Report(1),
    Step::Promise(2),
    Step::Report(2),
    Step::Grant {
        member: 0,
        among: 0b111,
        first: Quorum::empty(1).with(1, 0).with(2, 0),
    },
    Step::Promote {
        member: 0,
        epoch: 2,
    },
];

/// `a` writes WAL that no standby receives. `b` is promoted on the seals of `b` and `c`, with `c`
/// as its synchronous standby.
const DEAD_TAIL: &[Step] = &[
    Step::Write(0),
    Step::Write(0),
    Step::Revoke,
    Step::Promise(1),
    Step::Report(1),
    Step::Promise(2),
    Step::Report(2),
    Step::Grant {
        member: 1,
        among: 0b110,
        first: Quorum::empty(1).with(2, 0),
    },
    Step::Promote {
        member: 1,
        epoch: 2,
    },
    Step::Attach { member: 2, to: 1 },
    Step::Deliver(2),
    Step::SetRule { member: 1, id: 2 },
    Step::InForce(1),
    Step::Activate(1),
];

fn print_result(name: &str, bounds: &Bounds, result: &SearchResult) {
    println!(
        "{name}: {} states, {} steps, depth {}, {} cluster states, {:.1?}{}",
        result.states,
        result.edges,
        result.depth,
        result.cluster_states,
        result.took,
        if result.is_complete { ", complete" } else { "" }
    );
    println!("  {bounds:?}");
    if let Some((property, steps)) = &result.counterexample {
        println!("  violated: {property}; {} steps:", steps.len());
        for step in steps {
            println!("    {step:?}");
        }
    }
}

/// Shorthand for [`Bounds`].
const fn bounds(members: usize, epochs: u8, writes: u8, changes: u8, clones: u8) -> Bounds {
    Bounds {
        members,
        epochs,
        writes,
        changes,
        clones,
        ..SMALL
    }
}

/// The searches that always run.
const USUAL: &[Bounds] = &[
    bounds(3, 2, 1, 2, 0),
    bounds(3, 3, 1, 0, 0),
    bounds(3, 2, 2, 1, 0),
    bounds(3, 2, 1, 1, 1),
    ALL_THREE,
    Bounds {
        prefix: DEAD_TAIL,
        ..bounds(3, 3, 3, 0, 0)
    },
];

/// Four members, with all three standbys in the initial sync quorum.
const ALL_THREE: Bounds = Bounds {
    first: (1, &[1, 2, 3]),
    ..bounds(4, 2, 1, 0, 0)
};

/// The long searches, which take minutes and several GiB.
const DEEP: &[Bounds] = &[
    bounds(3, 3, 2, 0, 0),
    bounds(3, 3, 1, 0, 1),
    bounds(3, 2, 2, 2, 0),
    Bounds {
        changes: 1,
        ..ALL_THREE
    },
    bounds(3, 3, 1, 1, 0),
    Bounds {
        first: (2, &[1, 2]),
        ..bounds(3, 2, 1, 2, 0)
    },
    Bounds {
        first: (0, &[]),
        ..bounds(3, 2, 1, 2, 0)
    },
    bounds(3, 2, 2, 1, 1),
];

#[test]
fn no_interleaving_loses_an_acknowledged_write() {
    let mut reached = std::collections::BTreeSet::new();
    let limit = Duration::from_secs(600);
    for bounds in USUAL {
        let result = search(*bounds, Wrong::Nothing, 2, limit);
        print_result("protocol", bounds, &result);
        assert!(result.counterexample.is_none());
        assert!(result.is_complete, "not finished within {limit:?}");
        reached.extend(result.reached);
    }
    println!("reached: {reached:?}");
    assert_eq!(reached.len(), 8, "situations reached: {reached:?}");
}

#[test]
#[ignore = "takes minutes and several GiB"]
fn no_deep_interleaving_loses_an_acknowledged_write() {
    let limit = Duration::from_secs(1800);
    for bounds in DEEP {
        let result = search(*bounds, Wrong::Nothing, 2, limit);
        print_result("protocol", bounds, &result);
        assert!(result.counterexample.is_none());
        assert!(result.is_complete, "not finished within {limit:?}");
    }
}

/// Returns each mutant with the smallest bounds that expose it.
fn mutants() -> Vec<(Wrong, Bounds)> {
    vec![
        (Wrong::OldRuleNotBlocked, bounds(3, 2, 1, 1, 0)),
        (Wrong::NewRuleNotBlocked, bounds(3, 2, 1, 1, 0)),
        (Wrong::ActivatedBeforeX, bounds(3, 2, 1, 1, 0)),
        (Wrong::SealedWithReceiver, bounds(3, 2, 1, 0, 0)),
        (
            Wrong::LsnWithoutTimeline,
            Bounds {
                prefix: DEAD_TAIL,
                ..bounds(3, 3, 3, 0, 0)
            },
        ),
        (Wrong::NoActivationBarrier, bounds(3, 3, 1, 0, 0)),
        (
            Wrong::NamesWithoutSlots,
            Bounds {
                first: (2, &[1, 2]),
                ..bounds(3, 2, 1, 0, 0)
            },
        ),
        (
            Wrong::NoJointRule,
            Bounds {
                first: (1, &[1]),
                ..bounds(3, 2, 1, 1, 0)
            },
        ),
        (
            Wrong::NameBeforeProvenance,
            Bounds {
                prefix: DEAD_TAIL,
                ..bounds(3, 3, 3, 1, 0)
            },
        ),
        (Wrong::GrantReused, bounds(3, 3, 1, 0, 0)),
        (Wrong::GrantWithoutIncarnation, bounds(3, 2, 1, 0, 1)),
        (
            Wrong::ReportReused,
            Bounds {
                prefix: RESTARTED,
                ..bounds(3, 3, 1, 0, 0)
            },
        ),
        (Wrong::OlderRuleApplied, bounds(3, 2, 1, 1, 0)),
        (Wrong::ProposalSupersedes, bounds(3, 2, 1, 2, 0)),
        (Wrong::LiveDroppedAtGrant, bounds(3, 3, 1, 0, 0)),
        (Wrong::NamesWithoutLife, bounds(3, 2, 1, 0, 1)),
        (Wrong::DegradesAlone, bounds(3, 2, 1, 0, 0)),
        (Wrong::XBeforeInForce, bounds(3, 2, 1, 1, 0)),
        (Wrong::SetAndWithdrawn, bounds(3, 2, 1, 1, 0)),
        (Wrong::RunningPrimarySeals, bounds(3, 2, 1, 0, 0)),
    ]
}

/// The search detects a faulty protocol: each mutant loses a write. `DURABILITY_MUTANT` selects
/// one.
#[test]
fn every_mutant_is_caught() {
    let only = std::env::var("DURABILITY_MUTANT").ok();
    let is_wanted = |mutant: Wrong| {
        only.as_ref()
            .is_none_or(|only| *only == format!("{mutant:?}"))
    };
    let mut wanted = mutants();
    wanted.retain(|(mutant, _)| is_wanted(*mutant));
    assert!(!wanted.is_empty(), "unknown mutant {only:?}");
    for (mutant, bounds) in wanted {
        let result = search(bounds, mutant, 2, Duration::from_secs(120));
        print_result(&format!("{mutant:?}"), &bounds, &result);
        let Some((property, steps)) = &result.counterexample else {
            panic!("{mutant:?} is not caught");
        };
        println!(
            "{mutant:?} is caught in {} steps: violated: {property}",
            steps.len()
        );
    }
}
