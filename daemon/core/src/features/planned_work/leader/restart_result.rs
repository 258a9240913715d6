//! Judges a restart by the server that it has produced.

use std::time::Duration;

use crate::base::PostgresStatus;
use crate::base::finding::Code;
use crate::cluster::report::MemberReport;
use crate::cluster::retry::CANNOT_START;

/// How long a restart waits for a server that makes no progress.
pub(super) const START_LIMIT: Duration = Duration::from_secs(600);

/// `None` while the start can still succeed.
pub(super) fn restart_result(report: &MemberReport) -> Option<Result<(), String>> {
    let name = &report.member;
    match (&report.postgres, &report.health.settings.refusal) {
        (PostgresStatus::Primary(primary), None) if !primary.is_open => None,
        (PostgresStatus::Primary(_) | PostgresStatus::Standby(_), None) => Some(Ok(())),
        (PostgresStatus::Primary(_) | PostgresStatus::Standby(_), Some(refusal)) => {
            Some(Err(format!(
                "{name} could not start with {refusal}; it runs with its previous values. Correct \
                 the settings, or remove the cause and run `clusterctl restart {name}`"
            )))
        }
        (PostgresStatus::Stopped(_), _)
            if report.not_promotable.iter().any(|it| it == CANNOT_START) =>
        {
            let problem = report
                .health
                .status
                .checks
                .get(Code::LastAction.name())
                .and_then(|it| it.problem());
            let cause = problem.map_or(&report.verdict, |problem| &problem.message);
            Some(Err(format!("{name} {CANNOT_START}: {cause}")))
        }
        _ => None,
    }
}
