//! Checks the data loss estimates that `async` mode records at failover.
//!
//! Every lost row must be covered by the estimate of a later grant. That need not be the next
//! grant: a primary that is promoted again in place keeps its unreplicated rows, and may lose them
//! later.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::clients::writer::Row;
use serde_json::Value;

use super::{Finding, Verdict};

/// Tolerance for late member reports on an overloaded test machine.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// A grant, as recorded in the cluster's history.
#[derive(Clone, Debug)]
pub struct Granted {
    /// The timeline of the new epoch.
    pub timeline: u32,
    /// The time of the grant, on the harness clock.
    pub at: Duration,
    /// The estimate of data loss, if any.
    pub loss: Option<String>,
}

impl Granted {
    /// Whether the estimate covers `row`. An estimate is either a lower bound in bytes or a time
    /// span.
    fn covers(&self, row: &Row) -> bool {
        let Some(loss) = &self.loss else {
            return false;
        };
        let seconds = loss.split_once("in the last ").and_then(|(_, rest)| {
            let number = rest.split(' ').next()?.parse().ok()?;
            Some(Duration::from_secs_f64(number))
        });
        let age = self.at.saturating_sub(row.acknowledged);
        loss.starts_with("at least ")
            || seconds.is_none_or(|estimate| age <= estimate + REPORT_DELAY)
    }
}

/// Parses the grants from `clusterctl history -o json`. `zero` is the wall time at which the
/// harness clock started.
///
/// # Errors
/// The output has an unexpected format.
pub fn grants(history: &str, zero: Duration) -> Result<Vec<Granted>> {
    let entries: Vec<Value> =
        serde_json::from_str(history).context("could not parse the cluster history")?;
    let granted = entries.iter().filter(|entry| entry["what"] == "granted");
    let read = |entry: &Value| {
        let at = Duration::from_millis(entry["at_unix_ms"].as_u64()?);
        let reason = entry["reason"].as_str()?;
        Some(Granted {
            timeline: u32::try_from(entry["timeline"].as_u64()?).ok()?,
            at: at.saturating_sub(zero),
            loss: reason
                .split_once("may be lost: ")
                .map(|parts| parts.1.to_owned()),
        })
    };
    let read: Option<Vec<Granted>> = granted.map(read).collect();
    read.context("a grant has no timeline, time or reason")
}

/// Checks each lost row against the grants that followed it.
pub fn check<'a>(grants: &[Granted], lost: impl IntoIterator<Item = &'a Row>) -> Verdict {
    let mut seen = BTreeSet::new();
    let rows: Vec<&Row> = lost
        .into_iter()
        .filter(|row| seen.insert((row.writer, row.number)))
        .collect();
    let mut verdict = Verdict::new("estimated loss", format!("{} lost rows", rows.len()));
    let mut unchecked = 0;
    for row in rows {
        let mut later = grants.iter().filter(|grant| grant.timeline > row.timeline);
        let next = later.clone().min_by_key(|grant| grant.timeline);
        let Some(next) = next.filter(|grant| grant.timeline == row.timeline + 1) else {
            unchecked += 1;
            continue;
        };
        if later.any(|grant| grant.covers(row)) {
            continue;
        }
        // One example is enough.
        if verdict.violations.is_empty() {
            let anomaly = "a lost row is not covered by any grant's estimate";
            let evidence = [format!("{row:?}"), format!("{next:?}")];
            verdict.violations.push(Finding::new(anomaly, evidence));
        }
    }
    if unchecked > 0 {
        let anomaly =
            format!("{unchecked} rows belong to epochs that are no longer in the history");
        verdict.allowed.push(Finding::new(&anomaly, []));
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(timeline: u32, at_ms: u64) -> Row {
        Row {
            writer: 1,
            number: i64::try_from(at_ms).expect("small"),
            server: "a".to_owned(),
            timeline,
            invoked: Duration::from_millis(at_ms),
            acknowledged: Duration::from_millis(at_ms),
        }
    }

    const HISTORY: &str = r#"[
        {"what": "granted", "timeline": 2, "at_unix_ms": 19000, "reason": "primary-silent; may be lost: what m1 acknowledged in the last 1.5 s"},
        {"what": "activated", "timeline": 2, "at_unix_ms": 19100, "reason": ""},
        {"what": "granted", "timeline": 3, "at_unix_ms": 29000, "reason": "switchover"}]"#;

    #[test]
    fn lost_rows_must_be_within_the_reported_estimate() {
        let grants = grants(HISTORY, Duration::from_secs(10)).expect("the history is valid");
        assert_eq!(grants.len(), 2);
        assert!(check(&grants, &[row(1, 8000)]).is_good());
        assert!(
            !check(&grants, &[row(1, 5000)]).is_good(),
            "the row is older than the estimate"
        );
        assert!(
            !check(&grants, &[row(2, 18_900)]).is_good(),
            "the grant has no estimate"
        );
        let mut later = grants.clone();
        later.push(Granted {
            timeline: 4,
            at: Duration::from_secs(20),
            loss: Some("what m1 acknowledged in the last 1.5 s".to_owned()),
        });
        assert!(
            check(&later, &[row(2, 18_900)]).is_good(),
            "the row survived a promotion in place and was lost later"
        );
    }
}
