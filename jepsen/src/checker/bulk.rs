//! Checks that every read of a bulk table finds one complete load, and no acknowledged load is lost.

use std::collections::{BTreeMap, BTreeSet};

use super::Verdict;
use crate::history::{Edn, Kind, Operation};

/// The SQLSTATEs of a missing file, corrupt data and a corrupt index.
const DAMAGE: [&str; 3] = ["58P01", "XX001", "XX002"];

/// Checks the history of one client on tables of `rows` rows, which start at generation 0.
pub fn check(operations: &[Operation], rows: i64) -> Verdict {
    let mut verdict = Verdict::new("bulk", String::new());
    let (mut acknowledged, mut unknown) = (BTreeMap::new(), BTreeSet::new());
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for operation in operations {
        *counts.entry(&operation.f).or_default() += usize::from(operation.kind == Kind::Ok);
        let state = operation.get("sqlstate").and_then(Edn::as_str);
        if let Some(state) = state.filter(|state| DAMAGE.contains(state)) {
            verdict.add_violation(
                "damaged-table",
                [operation.describe(), format!("SQLSTATE {state}")],
            );
        }
        let Edn::Vector(value) = &operation.value else {
            continue;
        };
        let value: Vec<i64> = value.iter().filter_map(Edn::integer).collect();
        match (operation.f.as_str(), operation.kind, &value[..]) {
            ("load", Kind::Ok, &[table, generation]) => {
                acknowledged.insert(table, generation);
            }
            ("load", Kind::Info, &[table, generation]) => {
                unknown.insert((table, generation));
            }
            ("read", Kind::Ok, &[table, lowest, highest, all, correct, indexed]) => {
                let expected = acknowledged.get(&table).copied().unwrap_or(0);
                if lowest != highest || [all, correct, indexed] != [rows; 3] {
                    verdict.add_violation("wrong-content", [operation.describe()]);
                } else if lowest != expected && !unknown.contains(&(table, lowest)) {
                    let expected = format!("expected generation {expected}");
                    verdict.add_violation("lost-load", [operation.describe(), expected]);
                }
            }
            _ => {}
        }
    }
    let counts: Vec<String> = counts
        .iter()
        .map(|(f, count)| format!("{count} {f}"))
        .collect();
    verdict.summary = counts.join(", ");
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::tests::history;

    fn anomalies(load: &str, read: &str) -> Vec<String> {
        let text = format!(
            "0 invoke load [0 1] / 0 {load} load [0 1] / 1 invoke read 0 / 1 ok read {read}"
        );
        let found = check(&history(&text), 9).violations;
        found.into_iter().map(|finding| finding.anomaly).collect()
    }

    #[test]
    fn only_a_load_with_an_unknown_outcome_may_be_absent() {
        assert!(anomalies("ok", "[0 1 1 9 9 9]").is_empty());
        assert!(anomalies("info", "[0 1 1 9 9 9]").is_empty());
        assert!(anomalies("info", "[0 0 0 9 9 9]").is_empty());
        assert_eq!(anomalies("ok", "[0 0 0 9 9 9]"), ["lost-load"]);
    }

    #[test]
    fn mixed_missing_wrong_or_unindexed_rows_are_violations() {
        for read in [
            "[0 0 1 9 9 9]",
            "[0 1 1 8 8 8]",
            "[0 1 1 9 8 9]",
            "[0 1 1 9 9 8]",
        ] {
            assert_eq!(anomalies("ok", read), ["wrong-content"], "{read}");
        }
    }

    #[test]
    fn missing_file_is_a_violation() {
        let mut operations = history("0 invoke read 2 / 0 fail read 2");
        assert!(check(&operations, 9).is_good());
        operations[0]
            .extra
            .push(("sqlstate".to_owned(), Edn::Text("58P01".to_owned())));
        assert!(!check(&operations, 9).is_good());
    }
}
