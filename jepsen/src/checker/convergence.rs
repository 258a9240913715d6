//! Checks that all members end with identical rows, WAL and timeline histories.

use cluster_tests::cluster::compare::Comparison;

use super::{Finding, Verdict};

/// Reports each difference as a violation.
pub fn check(found: &Comparison) -> Verdict {
    let summary = format!(
        "{} rows on the primary, {} WAL segments compared byte for byte",
        found.rows, found.segments
    );
    let mut verdict = Verdict::new("same everywhere", summary);
    let rows = found.differing.iter();
    let rows =
        rows.map(|(member, rows)| format!("{member} differs from the primary in {rows} rows"));
    let wal = found
        .wal
        .iter()
        .map(|difference| format!("WAL: {difference}"));
    let all = rows
        .chain(wal)
        .map(|difference| Finding::new(&difference, []));
    verdict.violations.extend(all);
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differing_rows_or_bytes_are_violations() {
        let found = Comparison {
            differing: vec![("m2".to_owned(), 1)],
            wal: vec!["00000002.history differs on m3".to_owned()],
            ..Comparison::default()
        };
        let verdict = check(&found);
        assert_eq!(verdict.violations.len(), 2, "{verdict}");
        assert!(check(&Comparison::default()).is_good());
    }
}
