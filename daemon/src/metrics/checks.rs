//! Failover readiness checks.

use cluster_core::decide::explain::{self, Outcome};
use cluster_core::model::MemberName;
use cluster_core::model::lease::Moment;

use crate::board::Board;

use super::sheet::{Sheet, seconds};

pub(super) fn checks(sheet: &mut Sheet, board: &Board, now: Moment) {
    let all = board.look(now, explain::checks);
    let rows = all.iter().filter_map(|check| {
        let value = match check.outcome {
            Outcome::Failed(_) => 1.0,
            Outcome::Passed | Outcome::Warning(_) => 0.0,
            Outcome::Unknown(_) => return None,
        };
        let member = check.member.as_ref().map_or("", MemberName::as_str);
        Some((vec![check.name.as_str(), member], value))
    });
    sheet.gauges(
        "clusterd_check_failed",
        "1 if a failover readiness check fails. The member is empty for a check of the whole cluster.",
        &["check", "member"],
        &rows.collect::<Vec<_>>(),
    );
    let scrub = board
        .own
        .integrity()
        .and_then(|report| report.last_scrub.as_ref());
    if let Some(scrub) = scrub.filter(|scrub| scrub.error.is_none()) {
        sheet.gauge(
            "clusterd_scrub_time",
            "When this member's latest scrub ended, in seconds since 1970.",
            seconds(scrub.ended_unix_ms),
        );
    }
}
