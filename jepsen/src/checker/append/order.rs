//! Checks that need no graph: the order of each list's elements, and reads that fit no order.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::transaction::{Step, Transaction, Writers};
use crate::checker::verdict::Finding;
use crate::history::Kind;

/// The elements of each list in append order, taken from its longest read.
pub type Orders = BTreeMap<i64, Vec<i64>>;

/// Returns the order of each list, and findings for reads that are not a prefix of that order.
pub fn orders(all: &[Transaction]) -> (Orders, Vec<Finding>) {
    let mut longest: BTreeMap<i64, (&[i64], usize)> = BTreeMap::new();
    for (index, transaction) in all.iter().enumerate() {
        for (key, list) in transaction.reads() {
            let best = longest.entry(key).or_insert((list, index));
            if list.len() > best.0.len() {
                *best = (list, index);
            }
        }
    }
    let mut found = Vec::new();
    for transaction in all {
        for (key, list) in transaction.reads() {
            let (whole, by) = longest[&key];
            if !whole.starts_with(list) {
                let evidence = [
                    transaction.operation.describe(),
                    all[by].operation.describe(),
                ];
                found.push(named(
                    &format!("incompatible-order of list {key}"),
                    evidence,
                ));
            }
        }
    }
    let orders = longest.into_iter();
    let orders = orders.map(|(key, (list, _))| (key, list.to_vec()));
    (orders.collect(), shortest(found))
}

/// Finds invalid reads: elements of failed transactions (G1a), intermediate states (G1b), elements
/// that were never appended, duplicates, and committed elements that follow a failed one (dirty
/// update).
pub fn invalid_reads(all: &[Transaction], writers: &Writers) -> Vec<Finding> {
    let mut found = Vec::new();
    for (reader, transaction) in all.iter().enumerate() {
        for (key, list) in transaction.reads() {
            let describe = || transaction.operation.describe();
            let mut seen = HashSet::new();
            if let Some(twice) = list.iter().find(|item| !seen.insert(**item)) {
                found.push(named(
                    &format!("element {twice} of list {key} twice"),
                    [describe()],
                ));
            }
            let mut dirty = None;
            for element in list {
                let Some(writer) = writers.get(&(key, *element)) else {
                    let name = format!("element {element} of list {key} was never appended");
                    found.push(named(&name, [describe()]));
                    continue;
                };
                let by = &all[*writer];
                match (by.operation.kind, dirty) {
                    (Kind::Fail, _) => {
                        found.push(named(
                            "G1a aborted-read",
                            [by.operation.describe(), describe()],
                        ));
                        dirty = Some(by);
                    }
                    (Kind::Ok, Some(failed)) => {
                        let evidence = [
                            failed.operation.describe(),
                            by.operation.describe(),
                            describe(),
                        ];
                        found.push(named("dirty-update", evidence));
                    }
                    _ => {}
                }
            }
            let last = list
                .last()
                .and_then(|item| Some((item, writers.get(&(key, *item))?)));
            if let Some((element, writer)) = last.filter(|(_, writer)| **writer != reader)
                && all[*writer].appended(key).last() != Some(*element)
            {
                let evidence = [all[*writer].operation.describe(), describe()];
                found.push(named("G1b intermediate-read", evidence));
            }
        }
    }
    shortest(found)
}

/// Finds internally inconsistent transactions. A read must end with the transaction's own appends.
/// With repeatable reads, it must also equal the previous read plus those appends.
pub fn inconsistent(all: &[Transaction], reads_repeat: Reread) -> Vec<Finding> {
    let mut found = Vec::new();
    for transaction in all.iter().filter(|txn| txn.is_ok()) {
        let mut read: HashMap<i64, Vec<i64>> = HashMap::new();
        let mut own: HashMap<i64, Vec<i64>> = HashMap::new();
        for step in &transaction.steps {
            match step {
                Step::Append { key, element } => {
                    own.entry(*key).or_default().push(*element);
                    if let Some(list) = read.get_mut(key) {
                        list.push(*element);
                    }
                }
                Step::Read {
                    key,
                    list: Some(list),
                } => {
                    let is_own = own.get(key).is_none_or(|own| list.ends_with(own));
                    let before = read.insert(*key, list.clone());
                    let is_same = before.is_none_or(|before| before == *list);
                    if !is_own || reads_repeat == Reread::Same && !is_same {
                        found.push(named("internal", [transaction.operation.describe()]));
                    }
                }
                Step::Read { .. } => {}
            }
        }
    }
    shortest(found)
}

/// What a transaction sees when it reads a list again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reread {
    /// The same snapshot, regardless of concurrent commits.
    Same,
    /// Possibly the effects of concurrent commits.
    Newer,
}

/// Finds reads that lack an element acknowledged before the read began.
pub fn lost(all: &[Transaction]) -> Vec<Finding> {
    let mut acknowledged: HashMap<i64, Vec<(u64, i64, usize)>> = HashMap::new();
    for (index, transaction) in all.iter().enumerate().filter(|(_, txn)| txn.is_ok()) {
        let Some(completed) = transaction.operation.completed else {
            continue;
        };
        for step in &transaction.steps {
            if let Step::Append { key, element } = step {
                let list = acknowledged.entry(*key).or_default();
                list.push((completed, *element, index));
            }
        }
    }
    let mut found = Vec::new();
    for transaction in all {
        for (key, list) in transaction.reads() {
            let present: HashSet<&i64> = list.iter().collect();
            let before = acknowledged.get(&key).into_iter().flatten();
            let missing = before
                .filter(|(completed, ..)| *completed < transaction.operation.invoked)
                .find(|(_, element, _)| !present.contains(element));
            if let Some((_, element, writer)) = missing {
                let evidence = [
                    all[*writer].operation.describe(),
                    transaction.operation.describe(),
                ];
                found.push(named(
                    &format!("lost-write {element} of list {key}"),
                    evidence,
                ));
            }
        }
    }
    shortest(found)
}

/// Finds pairs of committed transactions that read the same state of a list and both appended to
/// it.
pub fn lost_updates(all: &[Transaction]) -> Vec<Finding> {
    let mut readers: HashMap<(i64, usize), usize> = HashMap::new();
    let mut found = Vec::new();
    for (index, transaction) in all.iter().enumerate().filter(|(_, txn)| txn.is_ok()) {
        let mut read = HashSet::new();
        for (key, list) in transaction.external_reads() {
            if !read.insert(key) || transaction.appended(key).next().is_none() {
                continue;
            }
            if let Some(other) = readers.insert((key, list.len()), index) {
                let evidence = [
                    all[other].operation.describe(),
                    transaction.operation.describe(),
                ];
                found.push(named(&format!("lost-update of list {key}"), evidence));
            }
        }
    }
    shortest(found)
}

fn named<const N: usize>(anomaly: &str, evidence: [String; N]) -> Finding {
    Finding::new(anomaly, evidence)
}

/// Keeps the shortest finding of each kind, annotated with the number of occurrences.
fn shortest(found: Vec<Finding>) -> Vec<Finding> {
    let mut kinds: BTreeMap<String, (usize, Finding)> = BTreeMap::new();
    let length = |entry: &Finding| entry.evidence.iter().map(String::len).sum::<usize>();
    for finding in found {
        let words = finding.anomaly.split(' ');
        let kind: String = words
            .filter(|token| token.parse::<i64>().is_err())
            .collect();
        match kinds.get_mut(&kind) {
            None => {
                kinds.insert(kind, (1, finding));
            }
            Some((count, best)) => {
                *count += 1;
                if length(&finding) < length(best) {
                    *best = finding;
                }
            }
        }
    }
    let annotate = |(count, mut finding): (usize, Finding)| {
        if count > 1 {
            finding.anomaly.push_str(&format!(", one of {count}"));
        }
        finding
    };
    kinds.into_values().map(annotate).collect()
}
