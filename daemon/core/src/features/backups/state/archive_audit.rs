//! Results of WAL archive audits, which check that every point since the oldest backup is
//! restorable.

use serde::{Deserialize, Serialize};

/// The outcome of the latest audit, and the findings of the latest one that completed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveAudit {
    /// When the latest audit ended, in Unix milliseconds.
    pub looked_unix_ms: u64,
    /// The error, if the latest audit failed.
    pub failure: Option<String>,
    /// The findings of the latest audit that completed.
    pub found: Option<AuditFindings>,
}

/// The findings of a completed audit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditFindings {
    /// When the audit ran, in Unix milliseconds.
    pub at_unix_ms: u64,
    /// Number of backups in the repository.
    pub backups: u64,
    /// Number of required WAL segments that are present.
    pub segments: u64,
    /// The backup and the time (Unix milliseconds) from which point-in-time recovery is
    /// continuously possible. `None` if no backup follows the last WAL gap.
    pub first: Option<(String, u64)>,
    /// Number of missing WAL segments.
    pub missing: u64,
    /// The names of the first missing segments.
    pub names: Vec<String>,
    /// The first other problems found.
    pub problems: Vec<String>,
    /// The first backups that are not clean, although the latest commit can be restored.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl ArchiveAudit {
    /// Merges the members' audit results into the latest outcome, its reporter and the latest
    /// findings.
    pub fn newest<'a, T>(
        all: impl Iterator<Item = (T, &'a ArchiveAudit)>,
    ) -> Option<(T, ArchiveAudit)> {
        let mut newest: Option<(T, ArchiveAudit)> = None;
        for (reporter, audit) in all {
            let Some((merged_by, merged)) = &mut newest else {
                newest = Some((reporter, audit.clone()));
                continue;
            };
            let at = |audit_result: &ArchiveAudit| {
                audit_result.found.as_ref().map(|found| found.at_unix_ms)
            };
            let found = if at(audit) > at(merged) {
                audit.found.clone()
            } else {
                merged.found.clone()
            };
            if audit.looked_unix_ms > merged.looked_unix_ms {
                *merged_by = reporter;
                *merged = audit.clone();
            }
            merged.found = found;
        }
        newest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn audit(looked_unix_ms: u64, found_at: Option<u64>) -> ArchiveAudit {
        ArchiveAudit {
            looked_unix_ms,
            failure: (found_at != Some(looked_unix_ms)).then(|| "away".to_owned()),
            found: found_at.map(|at_unix_ms| AuditFindings {
                at_unix_ms,
                ..AuditFindings::default()
            }),
        }
    }

    #[test]
    fn failed_audit_keeps_earlier_findings_of_another_member() {
        let (before, failed) = (audit(10, Some(10)), audit(20, None));
        for all in [
            [("a", &before), ("b", &failed)],
            [("b", &failed), ("a", &before)],
        ] {
            let (reporter, merged) = ArchiveAudit::newest(all.into_iter()).expect("known");
            assert_eq!((reporter, merged.looked_unix_ms), ("b", 20));
            assert!(merged.failure.is_some());
            assert_eq!(merged.found.map(|found| found.at_unix_ms), Some(10));
        }
        assert_eq!(
            ArchiveAudit::newest(
                [].into_iter()
                    .map(|audit_result: &ArchiveAudit| ("a", audit_result))
            ),
            None
        );
    }
}
