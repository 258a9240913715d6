//! Checks that every read, on any member, sums to the initial total and has no negative balance.
//!
//! This holds in every mode, because a failover can lose only the most recent transactions.

use crate::history::{Edn, Kind, Operation};

use super::verdict::Verdict;

/// Checks every read.
pub fn check(operations: &[Operation], total: i64) -> Verdict {
    let is_read = |op: &&Operation| op.f == "read" && op.kind == Kind::Ok;
    let reads: Vec<&Operation> = operations.iter().filter(is_read).collect();
    let mut verdict = Verdict::new("bank", format!("{} reads", reads.len()));
    for read in reads {
        let found = match balances(&read.value) {
            Some(balances) if balances.iter().any(|balance| *balance < 0) => "negative-balance",
            Some(balances) if balances.iter().sum::<i64>() == total => continue,
            Some(_) => "wrong-total",
            None => "unreadable",
        };
        verdict.add_violation(
            found,
            [read.describe(), format!("expected a total of {total}")],
        );
    }
    verdict
}

fn balances(value: &Edn) -> Option<Vec<i64>> {
    let Edn::Map(accounts) = value else {
        return None;
    };
    accounts
        .iter()
        .map(|(_, balance)| balance.integer())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::history;
    use super::*;

    fn anomalies(text: &str) -> Vec<String> {
        let found = check(&history(text), 20).violations;
        found.into_iter().map(|finding| finding.anomaly).collect()
    }

    #[test]
    fn equal_totals_pass_on_every_member() {
        let good = "0 invoke read nil / 0 ok read {1 10 2 10} / 1 invoke transfer {:from 1 :to 2 :amount 5} / \
                    0 invoke read nil / 0 ok read {1 5 2 15} / 1 info transfer nil / \
                    2 invoke read nil / 2 fail read nil";
        assert!(anomalies(good).is_empty());
    }

    #[test]
    fn wrong_total_and_negative_balance_are_detected() {
        assert_eq!(
            anomalies("0 invoke read nil / 0 ok read {1 5 2 10}"),
            ["wrong-total"]
        );
        let debt = "0 invoke read nil / 0 ok read {1 -5 2 25}";
        assert_eq!(anomalies(debt), ["negative-balance"]);
        assert_eq!(
            anomalies("0 invoke read nil / 0 ok read nil"),
            ["unreadable"]
        );
    }
}
