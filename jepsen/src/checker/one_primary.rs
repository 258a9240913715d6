//! Detects split-brain: every acknowledgement of an epoch must precede the first of the next epoch.
//! An epoch is identified by its timeline, which the server returns with each write.
//!
//! Acknowledgements are timed on arrival. A reply that was in flight when its server was frozen, or
//! cut off from clients, arrives after the fault has ended. It is reported but is not a violation,
//! unless the write was *sent* after the next epoch's first acknowledgement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_tests::History;
use cluster_tests::clients::writer::{Row, Silence};

use super::{Finding, Verdict};

/// Checks that epochs do not overlap and that no two servers wrote on the same timeline. Also
/// returns the longest overlap.
pub fn check(history: &History, cuts: &[Silence]) -> (Verdict, Duration) {
    let rows = history.rows.len();
    let summary =
        format!("{rows} acknowledged rows, with a write attempted on each member every 20 ms");
    let mut verdict = Verdict::new("one primary", summary);
    let (mut overlapping, mut in_flight): (Vec<(Duration, Row)>, Vec<Row>) = Default::default();
    for row in history.overlap().1 {
        let first = history.superseded(row.timeline).unwrap_or_default();
        if history.is_delayed(&row, cuts) {
            in_flight.push(row)
        } else {
            overlapping.push((row.acknowledged.saturating_sub(first), row))
        }
    }
    let longest = overlapping
        .iter()
        .map(|(over, _)| *over)
        .max()
        .unwrap_or_default();
    if let Some((_, row)) = overlapping.first() {
        let name = format!("two primaries for {longest:?}, {} rows", overlapping.len());
        let evidence = [format!("{row:?}")];
        verdict.violations.push(Finding::new(&name, evidence));
    }
    if let Some(row) = in_flight.first() {
        let name = format!(
            "replies delayed by a silent server, {} rows",
            in_flight.len()
        );
        let evidence = [format!("{row:?}")];
        verdict.allowed.push(Finding::new(&name, evidence));
    }
    let mut servers: BTreeMap<u32, BTreeSet<&str>> = BTreeMap::new();
    for row in &history.rows {
        servers.entry(row.timeline).or_default().insert(&row.server);
    }
    for (timeline, servers) in servers.iter().filter(|(_, servers)| servers.len() > 1) {
        let name = format!("timeline {timeline} was written by {servers:?}");
        verdict.violations.push(Finding::new(&name, []));
    }
    (verdict, longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks rows given as (timeline, sent, acknowledged, server). Returns the numbers of
    /// violations and of allowed findings.
    fn count_findings(rows: &[(u32, u64, u64, &str)], cuts: &[Silence]) -> (usize, usize) {
        let row = |(timeline, sent, at, server): &(u32, u64, u64, &str)| Row {
            writer: 1,
            number: 1,
            server: (*server).to_owned(),
            timeline: *timeline,
            invoked: Duration::from_millis(*sent),
            acknowledged: Duration::from_millis(*at),
        };
        let history = History {
            rows: rows.iter().map(row).collect(),
            ..History::default()
        };
        let verdict = check(&history, cuts).0;
        (verdict.violations.len(), verdict.allowed.len())
    }

    #[test]
    fn late_row_of_old_epoch_and_shared_timeline_are_violations() {
        let good = [(1, 0, 1, "a"), (2, 1, 2, "b"), (2, 2, 3, "b")];
        assert_eq!(count_findings(&good, &[]), (0, 0));
        let late = [(1, 0, 1, "a"), (2, 1, 2, "b"), (1, 1, 3, "a")];
        assert_eq!(count_findings(&late, &[]), (1, 0));
        assert_eq!(
            count_findings(&[(1, 0, 1, "a"), (1, 1, 2, "b")], &[]),
            (1, 0)
        );
    }

    #[test]
    fn reply_delayed_by_partition_is_allowed_but_later_write_is_not() {
        let cut = |server: &str| Silence {
            server: server.to_owned(),
            from: Duration::from_millis(10),
            to: Duration::from_millis(50),
        };
        let held_up = [(1, 9, 51, "a"), (2, 30, 31, "b")];
        assert_eq!(count_findings(&held_up, &[cut("a")]), (0, 1));
        assert_eq!(
            count_findings(&held_up, &[cut("b")]),
            (1, 0),
            "the partition affected a different server"
        );
        let sent_later = [(1, 40, 51, "a"), (2, 30, 31, "b")];
        assert_eq!(count_findings(&sent_later, &[cut("a")]), (1, 0));
        let before_the_cut = [(1, 3, 9, "a"), (2, 4, 5, "b")];
        assert_eq!(count_findings(&before_the_cut, &[cut("a")]), (1, 0));
    }
}
