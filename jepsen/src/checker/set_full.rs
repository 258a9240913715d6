//! Checks sets in real time. An element that was acknowledged or read must be in every later read,
//! and no read may contain an element that was never added.
//!
//! Sets are read continuously on the primary, and on every member at the end.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Edn, Kind, Operation};

use super::verdict::Verdict;

/// Which elements may disappear after they were read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vanishing {
    /// No element may disappear.
    Never,
    /// Elements whose addition has an unknown outcome. If a client cancels the wait for synchronous
    /// replication, the commit becomes visible before any standby has it.
    IfUnknown,
}

/// The additions and reads of one set.
#[derive(Default)]
struct Set<'a> {
    adds: BTreeMap<i64, &'a Operation>,
    reads: Vec<(&'a Operation, u64, BTreeSet<i64>)>,
}

/// Checks each set independently.
pub fn check(operations: &[Operation], property: &str, vanishing: Vanishing) -> Verdict {
    let mut sets: BTreeMap<i64, Set> = BTreeMap::new();
    for operation in operations {
        let Some([Edn::Integer(key), value]) = operation.value.elements() else {
            continue;
        };
        let set = sets.entry(*key).or_default();
        match (operation.f.as_str(), value.integer(), value.numbers()) {
            ("add", Some(element), _) => drop(set.adds.insert(element, operation)),
            ("read", _, Some(elements)) if operation.kind == Kind::Ok => {
                let completed = operation.completed.unwrap_or(u64::MAX);
                set.reads
                    .push((operation, completed, elements.into_iter().collect()));
            }
            _ => {}
        }
    }
    let count = |kind: Kind| {
        operations
            .iter()
            .filter(move |o| o.f == "add" && o.kind == kind)
    };
    let warned = count(Kind::Info).filter(|op| op.get("acked-with-warning").is_some());
    let summary = format!(
        "{} sets, {} reads; {} additions acknowledged, {} with an unknown outcome, {} of \
         these with a cancelled wait for replication",
        sets.len(),
        sets.values().map(|set| set.reads.len()).sum::<usize>(),
        count(Kind::Ok).count(),
        count(Kind::Info).count(),
        warned.count()
    );
    let mut verdict = Verdict::new(property, summary);
    for set in sets.values() {
        check_set(set, vanishing, &mut verdict);
    }
    verdict
}

fn check_set(set: &Set, vanishing: Vanishing, verdict: &mut Verdict) {
    // For each element, the earliest completed read that contains it.
    let mut first_seen: BTreeMap<i64, (&Operation, u64)> = BTreeMap::new();
    for (read, completed, elements) in &set.reads {
        for element in elements {
            let seen = first_seen.entry(*element).or_insert((read, *completed));
            if *completed < seen.1 {
                *seen = (read, *completed);
            }
            match set.adds.get(element) {
                Some(add) if add.kind == Kind::Fail => {
                    verdict.add_violation("failed-add-read", vec![add.describe(), read.describe()]);
                }
                Some(add) if add.invoked < *completed => {}
                _ => verdict
                    .add_violation("never-added", vec![format!("{element}"), read.describe()]),
            }
        }
    }
    for (read, _, elements) in &set.reads {
        let missing = set
            .adds
            .iter()
            .filter(|(added, _)| !elements.contains(added));
        for (element, add) in missing {
            let acknowledged = add.completed.filter(|_| add.kind == Kind::Ok);
            if acknowledged.is_some_and(|at| at < read.invoked) {
                verdict.add_violation(
                    "missing-after-acknowledged",
                    vec![
                        add.describe(),
                        read.describe(),
                        format!("the read lacks {element}"),
                    ],
                );
            }
            let may_vanish = vanishing == Vanishing::IfUnknown && add.kind == Kind::Info;
            if let Some((before, seen)) = first_seen.get(element)
                && *seen < read.invoked
                && !may_vanish
            {
                verdict.add_violation(
                    "vanished",
                    vec![
                        add.describe(),
                        before.describe(),
                        read.describe(),
                        format!("{element}"),
                    ],
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::history;
    use super::*;

    fn anomalies(text: &str, vanishing: Vanishing) -> Vec<String> {
        let found = check(&history(text), "set-full", vanishing).violations;
        found.into_iter().map(|finding| finding.anomaly).collect()
    }

    const ADDED: &str = "0 invoke add [1 7] / 0 ok add [1 7] / ";

    #[test]
    fn pending_adds_are_optional_and_sets_are_independent() {
        let good = "0 invoke add [1 7] / 1 invoke read [1 nil] / 1 ok read [1 []] / 1 invoke read [1 nil] / \
                    1 ok read [1 [7]] / 0 ok add [1 7] / 1 invoke read [2 nil] / 1 ok read [2 []] / \
                    2 invoke add [1 8] / 2 info add [1 8] / 1 invoke read [1 nil] / 1 ok read [1 [7]] / \
                    3 invoke read [1 nil] / 3 ok read [1 [7 8]] / 4 invoke add [1 9] / 4 fail add [1 9]";
        assert!(anomalies(good, Vanishing::Never).is_empty());
    }

    #[test]
    fn missing_acknowledged_element_is_detected() {
        let bad = ADDED.to_owned() + "1 invoke read [1 nil] / 1 ok read [1 []]";
        for vanishing in [Vanishing::Never, Vanishing::IfUnknown] {
            assert_eq!(anomalies(&bad, vanishing), ["missing-after-acknowledged"]);
        }
    }

    #[test]
    fn vanished_element_is_detected() {
        let bad = "0 invoke add [1 7] / 0 info add [1 7] / 1 invoke read [1 nil] / 1 ok read [1 [7]] / \
                   2 invoke read [1 nil] / 2 ok read [1 []]";
        assert_eq!(anomalies(bad, Vanishing::Never), ["vanished"]);
        assert!(anomalies(bad, Vanishing::IfUnknown).is_empty());
        // Concurrent reads may differ.
        let good = "0 invoke add [1 7] / 0 info add [1 7] / 1 invoke read [1 nil] / 2 invoke read [1 nil] / \
                    1 ok read [1 [7]] / 2 ok read [1 []]";
        assert!(anomalies(good, Vanishing::Never).is_empty());
    }

    #[test]
    fn reads_of_unwritten_or_failed_elements_are_detected() {
        let bad = "1 invoke read [1 nil] / 1 ok read [1 [7]]";
        assert_eq!(anomalies(bad, Vanishing::Never), ["never-added"]);
        let early = "1 invoke read [1 nil] / 1 ok read [1 [7]] / ".to_owned() + ADDED;
        assert_eq!(anomalies(&early, Vanishing::Never), ["never-added"]);
        let failed =
            "0 invoke add [1 7] / 0 fail add [1 7] / 1 invoke read [1 nil] / 1 ok read [1 [7]]";
        assert_eq!(anomalies(failed, Vanishing::IfUnknown), ["failed-add-read"]);
    }
}
