//! Failover readiness checks.

use cluster_core::decide::explain::{self, Outcome};
use cluster_core::model::MemberName;
use cluster_core::model::lease::Moment;

use crate::board::Board;

use super::sheet::Sheet;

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
}
