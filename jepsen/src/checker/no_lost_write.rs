//! Checks that every member has every acknowledged row at the end of the run.
//!
//! In `async` mode, rows lost in a failover are only counted. Losing a row of the latest timeline
//! is still a violation.

use cluster_tests::History;
use cluster_tests::cluster::compare::Comparison;

use super::{Finding, Mode, Verdict};

/// Classifies the missing rows as violations or as allowed losses.
pub fn check(mode: Mode, history: &History, found: &Comparison) -> Verdict {
    let summary = format!("{} acknowledged rows", history.rows.len());
    let mut verdict = Verdict::new("set", summary);
    let newest = history.timelines().into_iter().max().unwrap_or_default();
    for (member, rows) in &found.missing {
        let forbidden = rows
            .iter()
            .find(|row| mode != Mode::Async || row.timeline == newest);
        let name = format!("{member} lacks {} acknowledged rows", rows.len());
        match (forbidden, rows.first()) {
            (Some(row), _) => {
                let evidence = [format!("{row:?}")];
                verdict.violations.push(Finding::new(&name, evidence));
            }
            (None, Some(row)) => {
                let evidence = [format!("{row:?}")];
                verdict.allowed.push(Finding::new(&name, evidence));
            }
            (None, None) => {}
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cluster_tests::clients::writer::Row;

    use super::*;

    fn row(timeline: u32, number: i64) -> Row {
        Row {
            writer: 1,
            number,
            server: "10.0.0.1".to_owned(),
            timeline,
            invoked: Duration::from_secs(1),
            acknowledged: Duration::from_secs(2),
        }
    }

    /// Checks three rows each on timelines 1 and 2, with `missing` absent from one member.
    fn check_missing(mode: Mode, missing: &[Row]) -> Verdict {
        let rows = [1, 2].into_iter();
        let rows = rows.flat_map(|timeline| (1..=3).map(move |n| row(timeline, n)));
        let history = History {
            rows: rows.collect(),
            ..History::default()
        };
        let mut found = Comparison::default();
        if !missing.is_empty() {
            found.missing.push(("m2".to_owned(), missing.to_vec()));
        }
        check(mode, &history, &found)
    }

    #[test]
    fn one_row_missing_on_one_member_is_a_violation_in_sync_and_strict() {
        for mode in [Mode::Sync, Mode::Strict] {
            assert!(check_missing(mode, &[]).is_good());
            assert_eq!(check_missing(mode, &[row(1, 3)]).violations.len(), 1);
        }
    }

    #[test]
    fn async_mode_may_lose_only_the_tail_of_an_older_epoch() {
        let verdict = check_missing(Mode::Async, &[row(1, 3)]);
        assert_eq!((verdict.violations.len(), verdict.allowed.len()), (0, 1));
        assert_eq!(check_missing(Mode::Async, &[row(2, 3)]).violations.len(), 1);
    }
}
