//! Checks list-append histories as Elle does. The longest read of each list gives the order of its
//! elements, the orders give dependencies between transactions, and a cycle is an anomaly.
//!
//! | level | forbidden |
//! |---|---|
//! | read committed | G0, G1a, G1b, G1c, dirty update, incompatible order, lost writes |
//! | repeatable read | also G-single, G-nonadjacent, lost update; not G2 (write skew): it is snapshot isolation |
//! | serializable | also G2 |
//!
//! The real-time variants are forbidden too, because all clients use one primary and a transaction
//! sees every commit acknowledged before it began.
//!
//! Sources: Kingsbury and Alvaro, Elle (VLDB 2020); Adya 1999.

mod cycle;
mod graph;
mod order;
mod transaction;

use crate::history::Operation;
use crate::workload::Isolation;

use self::cycle::{Cycle, Shape};
use self::graph::{Dependency, Graph};
use self::order::Reread;
use self::transaction::Transaction;
use super::verdict::{Finding, Verdict};

/// Step limit of the search for each forbidden cycle shape.
const STEPS: usize = 30_000_000;
/// Step limit for allowed shapes, which are only reported.
const ALLOWED_STEPS: usize = 1_000_000;

/// Checks a history against an isolation level.
pub fn check(operations: &[Operation], isolation: Isolation) -> Verdict {
    let (all, unreadable) = transaction::transactions(operations);
    let ok = all.iter().filter(|txn| txn.is_ok()).count();
    let summary = format!("{ok} of {} transactions committed", all.len());
    let mut verdict = Verdict::new(&format!("append at {}", isolation.as_str()), summary);
    verdict.unknown = unreadable;
    let writers = transaction::writers(&all);
    let (orders, incompatible) = order::orders(&all);
    let repeat = match isolation {
        Isolation::ReadCommitted => Reread::Newer,
        Isolation::RepeatableRead | Isolation::Serializable => Reread::Same,
    };
    verdict.violations = incompatible;
    verdict
        .violations
        .extend(order::invalid_reads(&all, &writers));
    verdict.violations.extend(order::inconsistent(&all, repeat));
    verdict.violations.extend(order::lost(&all));
    let updates = order::lost_updates(&all);
    match repeat {
        Reread::Same => verdict.violations.extend(updates),
        Reread::Newer => verdict.allowed.extend(updates),
    }
    let graph = Graph::new(&all, &orders, &writers);
    let (forbidden, allowed) = shapes(isolation);
    for shape in forbidden {
        let cycles = cycle::search(&graph, *shape, STEPS);
        if !cycles.is_complete {
            verdict
                .unknown
                .push(format!("the search for {shape:?} exceeded {STEPS} steps"));
        }
        let found = cycles.found.iter();
        let findings = found.map(|(name, cycle)| describe_cycle(name, cycle, &all, &graph));
        add_new(&mut verdict.violations, findings);
    }
    for shape in allowed {
        let cycles = cycle::search(&graph, *shape, ALLOWED_STEPS);
        let is_new = |name: &String| {
            verdict
                .violations
                .iter()
                .all(|known| known.anomaly != *name)
        };
        let found = cycles.found.iter().filter(|(name, _)| is_new(name));
        let findings = found.map(|(name, cycle)| describe_cycle(name, cycle, &all, &graph));
        add_new(&mut verdict.allowed, findings.collect::<Vec<_>>());
    }
    verdict
}

/// Returns the cycle shapes that a level forbids, and those that it allows.
fn shapes(isolation: Isolation) -> (&'static [Shape], &'static [Shape]) {
    const ALL: &[Shape] = &[
        cycle::G0,
        cycle::G1C,
        cycle::G_SINGLE,
        cycle::G_NONADJACENT,
        cycle::G2,
    ];
    ALL.split_at(match isolation {
        Isolation::ReadCommitted => 2,
        Isolation::RepeatableRead => 4,
        Isolation::Serializable => 5,
    })
}

/// Adds the findings whose anomaly is not yet listed.
fn add_new(findings: &mut Vec<Finding>, found: impl IntoIterator<Item = Finding>) {
    for finding in found {
        if findings
            .iter()
            .all(|known| known.anomaly != finding.anomaly)
        {
            findings.push(finding);
        }
    }
}

/// Lists the transactions of a cycle and explains why each precedes the next.
fn describe_cycle(name: &str, cycle: &Cycle, all: &[Transaction], graph: &Graph) -> Finding {
    let steps: Vec<_> = cycle
        .iter()
        .filter(|(node, _)| *node < graph.transactions)
        .collect();
    let number = |node: usize| {
        steps
            .iter()
            .position(|(step, _)| *step == node)
            .unwrap_or(0)
            + 1
    };
    let mut lines = Vec::new();
    for (index, (node, _)) in steps.iter().enumerate() {
        lines.push(format!(
            "T{}: {}",
            index + 1,
            all[*node].operation.describe()
        ));
    }
    for (index, (node, edge)) in steps.iter().enumerate() {
        let next = number(steps[(index + 1) % steps.len()].0);
        let (key, element) = edge.seen_in;
        let reason = match edge.dependency {
            Dependency::Ww => {
                format!("T{next} appended {element} to list {key} directly after its append")
            }
            Dependency::Wr => format!("T{next} read its element {element} in list {key}"),
            Dependency::Rw => {
                format!("it did not see {element} in list {key}, which T{next} appended")
            }
            Dependency::Rt => format!("it completed before T{next} began"),
        };
        let (label, from) = (edge.dependency.as_str(), number(*node));
        lines.push(format!("T{from} before T{next} ({label}): {reason}"));
    }
    Finding::new(name, lines)
}

#[cfg(test)]
mod tests;
