//! The disaster recovery report. Its serialized form is the JSON report.

use cluster_core::Estimate;
use cluster_proto::v1;
use serde::{Serialize, Serializer};

use crate::units::format_timestamp;

/// Recovery objectives against everything that put them to the test in a period.
#[derive(Clone, Debug, Serialize)]
pub(super) struct RecoveryReport {
    pub cluster: String,
    pub cluster_id: String,
    pub generated_unix_ms: u64,
    /// The member whose records were read.
    pub answered_by: String,
    /// Whether that member lacked a quorum, so that recent records may be missing.
    pub is_stale: bool,
    pub since_unix_ms: u64,
    pub until_unix_ms: u64,
    /// Whether the cluster still has all records of the period. If not, `caveats` says why.
    pub is_complete: bool,
    /// What the report cannot show.
    pub caveats: Vec<String>,
    pub objectives: Objectives,
    /// The objectives as `dr status` shows them now.
    pub current: Vec<v1::Objective>,
    /// Failovers and crash restarts that no drill caused.
    pub failovers: Vec<Entry>,
    /// Site switchovers, demotions, promotions, handoffs and quorum recoveries.
    pub site_operations: Vec<Entry>,
    pub drills: Vec<Entry>,
    pub restore_tests: Vec<Entry>,
}

/// The title and the entries of one part of the report.
pub(super) type Section<'a> = (&'static str, &'a [Entry]);

impl RecoveryReport {
    pub(super) fn sections(&self) -> [Section<'_>; 4] {
        [
            ("Real failovers", &self.failovers),
            (
                "Site operations and quorum recoveries",
                &self.site_operations,
            ),
            ("Drills", &self.drills),
            ("Restore tests", &self.restore_tests),
        ]
    }

    pub(super) fn period(&self) -> String {
        let (since, until) = (self.since_unix_ms, self.until_unix_ms);
        format!("{} to {}", format_timestamp(since), format_timestamp(until))
    }

    /// One row per section, with the columns [`TOTALS`].
    pub(super) fn totals(&self) -> Vec<Vec<String>> {
        let row = |(title, entries): Section<'_>| {
            let mut cells = vec![title.to_owned()];
            cells.push(entries.len().to_string());
            cells.extend(Verdict::ALL.map(|verdict| {
                let same = entries.iter().filter(|entry| entry.verdict == verdict);
                same.count().to_string()
            }));
            cells
        };
        self.sections().into_iter().map(row).collect()
    }
}

/// The columns of [`RecoveryReport::totals`].
pub(super) const TOTALS: [&str; 6] = [
    "Records",
    "Total",
    "Met",
    "Missed",
    "Unknown",
    "No objective",
];

/// The settings `rto` and `rpo`. `None` if not set.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Objectives {
    pub rto_ms: Option<u64>,
    pub rpo_ms: Option<u64>,
}

/// Ordered so that the greater of two verdicts is that of both together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    NoObjective,
    Met,
    Unknown,
    Missed,
}

impl Verdict {
    /// In the order of [`TOTALS`].
    const ALL: [Verdict; 4] = [
        Verdict::Met,
        Verdict::Missed,
        Verdict::Unknown,
        Verdict::NoObjective,
    ];

    pub(super) fn of(value: Estimate, objective_ms: Option<u64>) -> Verdict {
        match objective_ms.map(|limit| value.is_within(limit)) {
            None => Verdict::NoObjective,
            Some(Some(true)) => Verdict::Met,
            Some(Some(false)) => Verdict::Missed,
            Some(None) => Verdict::Unknown,
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Verdict::NoObjective => "no objective",
            Verdict::Met => "met",
            Verdict::Unknown => "unknown",
            Verdict::Missed => "missed",
        }
    }
}

impl Serialize for Verdict {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// A recovery time or a data loss, compared with its objective.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Measurement {
    #[serde(flatten)]
    pub value: Estimate,
    pub objective_ms: Option<u64>,
    pub verdict: Verdict,
}

/// The outcome of a drill or a restore test that succeeded.
pub(super) const PASSED: &str = "passed";
/// The outcome of a drill or a restore test that did not.
pub(super) const FAILED: &str = "failed";

/// What happened, before it is compared with the objectives.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Occurrence {
    pub kind: String,
    /// The start of a change of primary or a drill, or the end of a restore test.
    pub at_unix_ms: u64,
    pub outcome: String,
    /// The operator, `schedule`, `handoff` or `cluster`.
    pub by: String,
    pub detail: String,
}

/// One row of the report.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Entry {
    #[serde(flatten)]
    pub what: Occurrence,
    pub rto: Measurement,
    pub rpo: Measurement,
    /// Of both objectives together. A failure counts as missed.
    pub verdict: Verdict,
}

impl Occurrence {
    pub(super) fn judge(self, rto: Estimate, rpo: Estimate, objectives: Objectives) -> Entry {
        let measurement = |value: Estimate, objective_ms| Measurement {
            value,
            objective_ms,
            verdict: Verdict::of(value, objective_ms),
        };
        let rto = measurement(rto, objectives.rto_ms);
        let rpo = measurement(rpo, objectives.rpo_ms);
        let verdict = if self.outcome == FAILED {
            Verdict::Missed
        } else {
            rto.verdict.max(rpo.verdict)
        };
        Entry {
            what: self,
            rto,
            rpo,
            verdict,
        }
    }
}
