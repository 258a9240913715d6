//! Checks that all members end with the same tables, each in a state that the history allows.
//!
//! One client works on each table, and abandons it after a step with an unknown outcome.

use std::collections::BTreeMap;

use crate::history::{Edn, Kind, Operation};

use super::verdict::Verdict;

/// The numbers of columns and indexes, or `None` if the table does not exist.
type Table = Option<(i64, i64)>;

/// Checks each member's final catalog.
pub fn check(operations: &[Operation]) -> Verdict {
    let mut allowed: BTreeMap<i64, Vec<Table>> = BTreeMap::new();
    let mut steps = 0;
    for operation in operations {
        let (Some(table), Some(step)) = (operation.value.integer(), step(&operation.f)) else {
            continue;
        };
        steps += 1;
        let states = allowed.entry(table).or_insert_with(|| vec![None]);
        let after = states.iter().map(|state| step(*state)).collect();
        match operation.kind {
            Kind::Ok => *states = after,
            Kind::Info => states.extend(after),
            Kind::Fail | Kind::Invoke => {}
        }
    }
    let is_read = |op: &&Operation| op.f == "read" && op.kind == Kind::Ok;
    let reads: Vec<(&Operation, BTreeMap<i64, Table>)> = operations
        .iter()
        .filter(is_read)
        .filter_map(|op| Some((op, tables(&op.value)?)))
        .collect();
    let summary = format!(
        "{steps} steps on {} tables, {} catalogs read",
        allowed.len(),
        reads.len()
    );
    let mut verdict = Verdict::new("ddl", summary);
    let node = |read: &Operation| {
        read.get("node")
            .map_or(String::new(), |name| name.to_string())
    };
    for (read, found) in &reads {
        if let Some(unknown) = found.keys().find(|id| !allowed.contains_key(id)) {
            verdict.add_violation(
                "never-made",
                vec![format!("table {unknown} on {}", node(read))],
            );
        }
        for (table, states) in &allowed {
            let actual = found.get(table).copied().flatten();
            if !states.contains(&actual) {
                let text = format!(
                    "table {table} on {}: {actual:?}, expected one of {states:?}",
                    node(read)
                );
                let table_operations = operations
                    .iter()
                    .filter(|op| op.value.integer() == Some(*table));
                let evidence = table_operations.map(Operation::describe).chain([text]);
                verdict.add_violation("unexplained-table", evidence);
            }
        }
        if let Some((first, other)) = reads.first().filter(|(_, other)| other != found) {
            let differs = allowed.keys().find(|id| other.get(id) != found.get(id));
            let text = format!(
                "table {differs:?} differs between {} and {}",
                node(first),
                node(read)
            );
            verdict.add_violation("catalogues-differ", vec![text]);
        }
    }
    verdict
}

/// Returns the state transition of operation `f`.
fn step(f: &str) -> Option<fn(Table) -> Table> {
    match f {
        "create" => Some(|_| Some((1, 0))),
        "add" => Some(|table| table.map(|(columns, indexes)| (columns + 1, indexes))),
        "remove" => Some(|table| table.map(|(columns, indexes)| (columns - 1, indexes))),
        "index" => Some(|table| table.map(|(columns, indexes)| (columns, indexes + 1))),
        "drop" => Some(|_| None),
        _ => None,
    }
}

fn tables(value: &Edn) -> Option<BTreeMap<i64, Table>> {
    let table = |row: &Edn| match row.numbers()?[..] {
        [table, columns, indexes] => Some((table, Some((columns, indexes)))),
        _ => None,
    };
    value.elements()?.iter().map(table).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::history;
    use super::*;

    fn anomalies(text: &str) -> Vec<String> {
        let found = check(&history(text)).violations;
        found.into_iter().map(|finding| finding.anomaly).collect()
    }

    const MADE: &str = "0 invoke create 4 / 0 ok create 4 / 0 invoke add 4 / 0 ok add 4 / ";

    fn read(tables: &str) -> String {
        format!("9 invoke read nil / 9 ok read {tables} / ")
    }

    #[test]
    fn indeterminate_step_may_or_may_not_be_applied() {
        let text = MADE.to_owned() + "0 invoke index 4 / 0 info index 4 / ";
        for seen in ["[[4 2 0]]", "[[4 2 1]]"] {
            assert!(anomalies(&(text.clone() + &read(seen) + &read(seen))).is_empty());
        }
        let dropped = MADE.to_owned() + "0 invoke drop 4 / 0 ok drop 4 / " + &read("[]");
        assert!(anomalies(&dropped).is_empty());
        let failed = MADE.to_owned() + "0 invoke drop 4 / 0 fail drop 4 / " + &read("[[4 2 0]]");
        assert!(anomalies(&failed).is_empty());
    }

    #[test]
    fn tables_not_explained_by_the_history_are_detected() {
        for seen in ["[]", "[[4 1 0]]", "[[4 2 1]]"] {
            let found = anomalies(&(MADE.to_owned() + &read(seen)));
            assert_eq!(found, ["unexplained-table"], "{seen}");
        }
        let more = MADE.to_owned() + &read("[[4 2 0] [5 1 0]]");
        assert_eq!(anomalies(&more), ["never-made"]);
    }

    #[test]
    fn members_that_differ_are_found() {
        let text = MADE.to_owned() + "0 invoke index 4 / 0 info index 4 / ";
        let text = text + &read("[[4 2 0]]") + &read("[[4 2 1]]");
        assert_eq!(anomalies(&text), ["catalogues-differ"]);
    }
}
