//! Checks each register for linearizability.
//!
//! Uses the search of Wing and Gong (1993) with Lowe's (2017) cache of visited states. An operation
//! with an unknown outcome may take effect at any time after its invocation, or never. A key that
//! exceeds the step limit is reported as unknown.

use std::collections::{BTreeMap, HashSet};

use crate::history::{Edn, Kind, Operation};

use super::verdict::{Finding, Verdict};

/// Step limit of the search for one key.
pub const STEPS: usize = 2_000_000;

/// An operation on a register.
#[derive(Clone, Copy, Debug)]
enum Action {
    Read(Option<i64>),
    Write(i64),
    Swap(i64, i64),
}

impl Action {
    /// Returns the register's new value, or `None` if the action is impossible on `value`.
    fn after(self, value: Option<i64>) -> Option<Option<i64>> {
        match self {
            Action::Read(seen) => (seen == value).then_some(value),
            Action::Write(new) => Some(Some(new)),
            Action::Swap(old, new) => (value == Some(old)).then_some(Some(new)),
        }
    }
}

enum SearchResult {
    Linearizable,
    /// No linearization exists. The furthest attempt stopped at the completion of this operation.
    Stuck(usize),
    BoundHit,
}

/// Checks every key.
pub fn check(operations: &[Operation], steps: usize) -> Verdict {
    let mut keys: BTreeMap<i64, Vec<(&Operation, Action)>> = BTreeMap::new();
    let mut verdict = Verdict::new("register", String::new());
    for operation in operations.iter().filter(|op| op.kind != Kind::Fail) {
        match parse(operation) {
            // A read with an unknown result constrains nothing.
            Some((_, Action::Read(_))) if operation.kind == Kind::Info => {}
            Some((key, action)) => keys.entry(key).or_default().push((operation, action)),
            None => verdict.unknown.push(format!(
                "could not parse operation: {}",
                operation.describe()
            )),
        }
    }
    let counted: usize = keys.values().map(Vec::len).sum();
    verdict.summary = format!("{counted} operations on {} keys", keys.len());
    for (key, all) in &keys {
        match search(all, steps) {
            SearchResult::Linearizable => {}
            SearchResult::Stuck(at) => {
                let evidence = evidence(all, at);
                verdict
                    .violations
                    .push(Finding::new("not-linearizable", evidence));
            }
            SearchResult::BoundHit => {
                verdict
                    .unknown
                    .push(format!("key {key}: the search exceeded {steps} steps"));
            }
        }
    }
    // Report only the shortest examples.
    verdict
        .violations
        .sort_by_key(|finding| finding.evidence.len());
    verdict.violations.truncate(3);
    verdict
}

fn parse(operation: &Operation) -> Option<(i64, Action)> {
    let [key, value] = operation.value.elements()? else {
        return None;
    };
    let action = match (operation.f.as_str(), value) {
        ("read", Edn::Nil) => Action::Read(None),
        ("read", value) => Action::Read(Some(value.integer()?)),
        ("write", value) => Action::Write(value.integer()?),
        ("cas", value) => match value.numbers()?[..] {
            [old, new] => Action::Swap(old, new),
            _ => return None,
        },
        _ => return None,
    };
    Some((key.integer()?, action))
}

/// Invocations and completions in time order, as a doubly linked list from which operations are
/// removed and restored.
struct Entries {
    /// The operation's index, and whether the entry is its completion. Entry 0 is the list head.
    all: Vec<(usize, bool)>,
    next: Vec<usize>,
    previous: Vec<usize>,
    begin: Vec<usize>,
    end: Vec<usize>,
}

impl Entries {
    fn new(operations: &[(&Operation, Action)]) -> Self {
        let mut timed = Vec::new();
        for (index, (operation, _)) in operations.iter().enumerate() {
            timed.push((operation.invoked, false, index));
            timed.push((operation.completed.unwrap_or(u64::MAX), true, index));
        }
        // On a tie, invocations sort first. This permits more orders, never fewer.
        timed.sort_unstable();
        let mut entries = Self {
            all: vec![(usize::MAX, false)],
            next: (1..=timed.len() + 1).collect(),
            previous: (0..=timed.len() + 1)
                .map(|i: usize| i.saturating_sub(1))
                .collect(),
            begin: vec![0; operations.len()],
            end: vec![0; operations.len()],
        };
        for (_, is_end, index) in timed {
            let slot = if is_end {
                &mut entries.end
            } else {
                &mut entries.begin
            };
            slot[index] = entries.all.len();
            entries.all.push((index, is_end));
        }
        entries
    }

    fn take(&mut self, operation: usize) {
        for entry in [self.begin[operation], self.end[operation]] {
            let (previous, next) = (self.previous[entry], self.next[entry]);
            self.next[previous] = next;
            self.previous[next] = previous;
        }
    }

    fn put_back(&mut self, operation: usize) {
        for entry in [self.end[operation], self.begin[operation]] {
            let (previous, next) = (self.previous[entry], self.next[entry]);
            self.next[previous] = entry;
            self.previous[next] = entry;
        }
    }
}

fn search(operations: &[(&Operation, Action)], steps: usize) -> SearchResult {
    let mut entries = Entries::new(operations);
    let mut done = vec![0_u64; operations.len() / 64 + 1];
    let mut value: Option<i64> = None;
    let mut visited: HashSet<(Vec<u64>, Option<i64>)> = HashSet::new();
    let mut path: Vec<(usize, Option<i64>)> = Vec::new();
    let mut stuck = 0;
    let mut entry = entries.next[0];
    for _ in 0..steps {
        let Some((index, is_end)) = entries.all.get(entry).copied() else {
            return SearchResult::Linearizable;
        };
        if !is_end {
            if let Some(after) = operations[index].1.after(value) {
                done[index / 64] |= 1 << (index % 64);
                if visited.insert((done.clone(), after)) {
                    path.push((index, value));
                    value = after;
                    entries.take(index);
                    entry = entries.next[0];
                    continue;
                }
                done[index / 64] &= !(1 << (index % 64));
            }
            entry = entries.next[entry];
            continue;
        }
        // Unknown completions sort last, so every other operation has been linearized.
        if operations[index].0.completed.is_none() {
            return SearchResult::Linearizable;
        }
        stuck = stuck.max(entry);
        let Some((last, before)) = path.pop() else {
            return SearchResult::Stuck(entries.all[stuck].0);
        };
        value = before;
        done[last / 64] &= !(1 << (last % 64));
        entries.put_back(last);
        entry = entries.next[entries.begin[last]];
    }
    SearchResult::BoundHit
}

/// Describes the operation that cannot be linearized, the concurrent ones and the three before.
fn evidence(operations: &[(&Operation, Action)], at: usize) -> Vec<String> {
    let stuck = operations[at].0;
    let end = stuck.completed.unwrap_or(u64::MAX);
    let mut before: Vec<&Operation> = Vec::new();
    let mut concurrent: Vec<&Operation> = Vec::new();
    for (operation, _) in operations.iter().filter(|op| op.0.invoked <= end) {
        match operation.completed {
            Some(completed) if completed < stuck.invoked => before.push(operation),
            _ if std::ptr::eq(*operation, stuck) => {}
            _ => concurrent.push(operation),
        }
    }
    before.sort_by_key(|op| op.completed);
    let last = before.iter().rev().take(3).rev();
    let mut lines: Vec<String> = last
        .map(|op| format!("before: {}", op.describe()))
        .collect();
    lines.extend(
        concurrent
            .iter()
            .map(|op| format!("concurrent: {}", op.describe())),
    );
    lines.push(format!("not linearizable: {}", stuck.describe()));
    lines
}

#[cfg(test)]
mod tests {
    use super::super::tests::history;
    use super::*;

    fn is_good(text: &str) -> bool {
        let verdict = check(&history(text), STEPS);
        assert!(verdict.unknown.is_empty(), "{verdict}");
        verdict.violations.is_empty()
    }

    #[test]
    fn sequential_history_is_linearizable_and_stale_read_is_not() {
        let written = "0 invoke read [7 nil] / 0 ok read [7 nil] / 0 invoke write [7 1] / 0 ok write [7 1] / ";
        assert!(is_good(&format!(
            "{written} 1 invoke read [7 nil] / 1 ok read [7 1]"
        )));
        assert!(!is_good(&format!(
            "{written} 1 invoke read [7 nil] / 1 ok read [7 nil]"
        )));
        assert!(!is_good(&format!(
            "{written} 1 invoke read [7 nil] / 1 ok read [7 2]"
        )));
        assert!(is_good(&format!(
            "{written} 1 invoke read [8 nil] / 1 ok read [8 nil]"
        )));
    }

    #[test]
    fn concurrent_operations_take_one_of_either_order() {
        let both =
            "0 invoke write [1 1] / 1 invoke write [1 2] / 0 ok write [1 1] / 1 ok write [1 2] / ";
        let read = |value| format!("2 invoke read [1 nil] / 2 ok read [1 {value}] / ");
        assert!(is_good(&(both.to_owned() + &read(1))));
        assert!(is_good(&(both.to_owned() + &read(2))));
        assert!(!is_good(&(both.to_owned() + &read(1) + &read(2))));
    }

    #[test]
    fn indeterminate_write_may_apply_but_failed_write_must_not() {
        let begun = "0 invoke write [1 1] / 0 info write [1 1] / ";
        let read = |value: &str| format!("2 invoke read [1 nil] / 2 ok read [1 {value}] / ");
        assert!(is_good(&(begun.to_owned() + &read("nil") + &read("1"))));
        assert!(is_good(&(begun.to_owned() + &read("nil"))));
        assert!(!is_good(&(begun.to_owned() + &read("1") + &read("nil"))));
        let failed = "0 invoke write [1 1] / 0 fail write [1 1] / ";
        assert!(!is_good(&(failed.to_owned() + &read("1"))));
    }

    #[test]
    fn compare_and_set_requires_the_expected_value() {
        let written = "0 invoke write [1 1] / 0 ok write [1 1] / ";
        let swap =
            |old, new| format!("1 invoke cas [1 [{old} {new}]] / 1 ok cas [1 [{old} {new}]] / ");
        assert!(is_good(&(written.to_owned() + &swap(1, 2) + &swap(2, 3))));
        assert!(!is_good(&(written.to_owned() + &swap(1, 2) + &swap(1, 3))));
    }

    #[test]
    fn aborted_search_is_inconclusive() {
        let all: String = (0..12)
            .map(|n| format!("{n} invoke write [1 {n}] / {n} info write [1 {n}] / "))
            .collect();
        let text = all + "99 invoke read [1 nil] / 99 ok read [1 77]";
        let verdict = check(&history(&text), 1000);
        assert!(
            !verdict.is_good() && verdict.violations.is_empty(),
            "{verdict}"
        );
    }
}
