//! Leader rule: ends maintenance windows that have expired.

use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::planned_work::state::maintenance::Maintenance;

/// Ends the first expired maintenance window.
pub fn end_expired(view: &ClusterView) -> Verdict {
    let Some(now) = view.wall_unix_ms else {
        return Verdict::Pass;
    };
    let mut all = view.state.maintenance.iter();
    match all.find(|(_, window)| window.until_unix_ms <= now) {
        Some((member, _)) => propose(
            Command::EndMaintenance {
                member: member.clone(),
                by: Maintenance::BY_EXPIRY.to_owned(),
            },
            Reason::MaintenanceOver(member.clone()),
        ),
        None => Verdict::Pass,
    }
}
