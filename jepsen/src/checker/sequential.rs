//! Checks chains of writes, each sent after the previous one was acknowledged.
//!
//! A reader that finds a link, on any member, must then find all earlier links. The final reads
//! must contain every acknowledged link.

use std::collections::BTreeMap;

use crate::history::{Edn, Kind, Operation};

use super::verdict::Verdict;

/// Chain numbers, each with the links that a read found.
type Chains = Vec<(i64, Vec<i64>)>;

/// Checks every read of a chain.
pub fn check(operations: &[Operation]) -> Verdict {
    let write = |entry: &Operation| match entry.value.numbers().as_deref() {
        Some([chain, link]) if entry.f == "write" => Some((*chain, *link)),
        _ => None,
    };
    let writes: BTreeMap<(i64, i64), &Operation> = operations
        .iter()
        .filter_map(|entry| Some((write(entry)?, entry)))
        .collect();
    let reads: Vec<(&Operation, Chains)> = operations
        .iter()
        .filter(|entry| entry.kind == Kind::Ok)
        .filter_map(|entry| Some((entry, parse_chains(entry)?)))
        .collect();
    let chains: usize = reads.iter().map(|(_, chains)| chains.len()).sum();
    let summary = format!(
        "{} writes, {} reads of {chains} chains",
        writes.len(),
        reads.len()
    );
    let mut verdict = Verdict::new("sequential", summary);
    for (read, chains) in &reads {
        let describe = |chain: i64, links: &[i64]| {
            let at = read.completed.unwrap_or(0);
            format!(
                "chain {chain}: {links:?} seen by process {} at {at} ns",
                read.process
            )
        };
        for (chain, links) in chains {
            for link in links {
                let is_sent = writes.get(&(*chain, *link)).is_some_and(|entry| {
                    entry.kind != Kind::Fail && Some(entry.invoked) < read.completed
                });
                if !is_sent {
                    verdict.add_violation("never-written", vec![describe(*chain, links)]);
                }
            }
            let newest = links.iter().max().copied().unwrap_or(0);
            if let Some(gap) = (0..newest).find(|link| !links.contains(link)) {
                let description = writes.get(&(*chain, gap)).map(|entry| entry.describe());
                let evidence = [Some(describe(*chain, links)), description];
                verdict.add_violation("gap", evidence.into_iter().flatten());
            }
        }
        if read.f != "read-all" {
            continue;
        }
        let has = |(chain, link): &(i64, i64)| {
            let found = chains.iter().find(|(entry, _)| entry == chain);
            found.is_some_and(|(_, links)| links.contains(link))
        };
        let mut acknowledged = writes.iter().filter(|(_, entry)| entry.kind == Kind::Ok);
        if let Some((_, lost)) = acknowledged.find(|(key, _)| !has(key)) {
            verdict.add_violation("lost-write", vec![lost.describe()]);
        }
    }
    verdict
}

/// Parses the result of a read.
fn parse_chains(read: &Operation) -> Option<Chains> {
    let chain = |value: &Edn| match value.elements() {
        Some([chain, links]) => Some((chain.integer()?, links.numbers()?)),
        _ => None,
    };
    match read.f.as_str() {
        "read" => Some(vec![chain(&read.value)?]),
        "read-all" => read.value.elements()?.iter().map(chain).collect(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::history;
    use super::*;

    fn anomalies(text: &str) -> Vec<String> {
        let found = check(&history(text)).violations;
        found.into_iter().map(|finding| finding.anomaly).collect()
    }

    const WRITTEN: &str =
        "0 invoke write [3 0] / 0 ok write [3 0] / 0 invoke write [3 1] / 0 ok write [3 1] / ";

    #[test]
    fn chains_may_be_short_where_a_standby_is_behind() {
        for seen in ["[]", "[0]", "[1 0]"] {
            let text = format!("{WRITTEN}1 invoke read [3 nil] / 1 ok read [3 {seen}]");
            assert!(anomalies(&text).is_empty(), "{seen}");
        }
        let all = WRITTEN.to_owned() + "1 invoke read-all nil / 1 ok read-all [[3 [1 0]]]";
        assert!(anomalies(&all).is_empty());
    }

    #[test]
    fn a_gap_is_found() {
        let text = WRITTEN.to_owned() + "1 invoke read [3 nil] / 1 ok read [3 [1]]";
        assert_eq!(anomalies(&text), ["gap"]);
    }

    #[test]
    fn lost_and_unwritten_values_are_detected() {
        let lost = WRITTEN.to_owned() + "1 invoke read-all nil / 1 ok read-all [[3 [0]]]";
        assert_eq!(anomalies(&lost), ["lost-write"]);
        let early = "1 invoke read [3 nil] / 1 ok read [3 [0]] / ".to_owned() + WRITTEN;
        assert_eq!(anomalies(&early), ["never-written"]);
        let failed =
            "0 invoke write [3 0] / 0 fail write [3 0] / 1 invoke read [3 nil] / 1 ok read [3 [0]]";
        assert_eq!(anomalies(failed), ["never-written"]);
    }
}
