//! Compares the ledger's queries with naive ones, and counts their work on a long ledger.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::ledger::{COMPARISONS, Ledger, LedgerEntry, Relation, primary_that_lost};
use super::lsn::Lsn;
use super::timeline::TimelineId;
use crate::base::epoch::Epoch;
use crate::base::ids::Incarnation;

fn grant(ledger: &mut Ledger, timeline: u32, parent: u32, fork: u64) {
    let epoch = Epoch(ledger.entries.len() as u64 + 1);
    ledger.entries.push(LedgerEntry {
        epoch,
        member: "a".parse().expect("name"),
        incarnation: Incarnation(u32::from(fork > 3)),
        timeline: TimelineId(timeline),
        parent: TimelineId(parent),
        start: Lsn(fork / 2),
        fork: (fork != 5).then_some(Lsn(fork)),
    });
}

fn naive_ancestry(ledger: &Ledger, target: TimelineId) -> Vec<(TimelineId, Option<Lsn>)> {
    let (mut line, mut child) = (vec![(target, None)], target);
    while let Some(entry) = ledger.entry(child) {
        line.push((entry.parent, Some(entry.fork())));
        child = entry.parent;
    }
    line
}

fn naive_relation(ledger: &Ledger, own: TimelineId, end: Lsn, target: TimelineId) -> Relation {
    if ledger.position(own, end).is_none() {
        return Relation::Unknown;
    }
    let line = naive_ancestry(ledger, target);
    let end_of = |id: TimelineId| line.iter().find(|(other, _)| *other == id).copied();
    match end_of(own) {
        Some((_, Some(fork))) if end > fork => return Relation::Diverged { fork },
        Some(_) => return Relation::InHistory,
        None => {}
    }
    for (ancestor, fork) in naive_ancestry(ledger, own) {
        if let (Some(fork), Some((_, other))) = (fork, end_of(ancestor)) {
            let fork = fork.min(other.unwrap_or(fork));
            return Relation::Diverged { fork };
        }
    }
    Relation::Unknown
}

fn compare(ledger: &Ledger, own: TimelineId, end: Lsn, target: TimelineId) {
    let line = naive_ancestry(ledger, target);
    assert_eq!(ledger.ancestry(target), line);
    assert_eq!(
        ledger.relation(own, end, target),
        naive_relation(ledger, own, end, target)
    );

    let mut abandoned: Vec<TimelineId> = Vec::new();
    for (id, _) in naive_ancestry(ledger, own) {
        let mut same = line.iter().filter(|(other, _)| *other == id);
        if !same.any(|(_, until)| until.is_none_or(|until| until > end)) {
            abandoned.push(id);
        }
    }
    assert_eq!(ledger.abandoned_timelines(own, target, end), abandoned);

    let mut entries = line.iter().filter_map(|(id, _)| ledger.entry(*id));
    let next = entries.find(|entry| entry.parent == own);
    let has_lost = ledger
        .entry(own)
        .zip(next)
        .is_some_and(|(writer, next)| writer.incarnation == next.incarnation && end > next.fork());
    let found = primary_that_lost(ledger, (own, end), target);
    assert_eq!(found.is_some(), has_lost);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// The ledgers have skipped ids, abandoned branches, unknown parents and unordered entries.
    #[test]
    fn queries_match_the_naive_ones(
        grants in prop::collection::vec((1..3_u32, 1..5_u32, 0..8_u64), 0..12),
        is_reversed in prop::bool::weighted(0.2),
        end in 0..8_u64,
    ) {
        let mut ledger = Ledger::default();
        for (step, back, fork) in grants {
            let timeline = ledger.highest().0 + step;
            grant(&mut ledger, timeline, timeline.saturating_sub(back).max(1), fork);
        }
        if is_reversed {
            ledger.entries.reverse();
        }
        let last = ledger.highest().0 + 1;
        for own in 1..=last {
            for target in 1..=last {
                compare(&ledger, TimelineId(own), Lsn(end), TimelineId(target));
            }
        }
    }
}

#[test]
fn ten_thousand_epochs_cost_linear_work_and_space() {
    const EPOCHS: u32 = 10_000;
    // Even and odd timelines form two branches that meet only at the base: the worst case.
    let mut ledger = Ledger::default();
    for timeline in 2..EPOCHS + 2 {
        let fork = u64::from(timeline) * 100;
        grant(&mut ledger, timeline, (timeline - 2).max(1), fork);
    }
    let (own, target) = (TimelineId(EPOCHS), TimelineId(EPOCHS + 1));
    let half = EPOCHS as usize / 2;
    COMPARISONS.set(0);
    let fork = Lsn(200);
    assert_eq!(
        ledger.relation(own, Lsn(u64::MAX), target),
        Relation::Diverged { fork }
    );
    assert_eq!(ledger.ancestry(target).len(), half + 1);
    assert_eq!(ledger.abandoned_timelines(own, target, fork).len(), half);
    assert_eq!(primary_that_lost(&ledger, (own, fork), target), None);
    let comparisons = COMPARISONS.get();
    assert!(comparisons <= 10 * EPOCHS as usize, "{comparisons}");
    let bytes = serde_json::to_vec(&ledger).expect("JSON").len();
    assert!(bytes <= 200 * EPOCHS as usize, "{bytes}");
}
