//! Leader rule: ends maintenance windows that have expired.

use crate::change::Command;
use crate::model::Maintenance;
use crate::model::cluster::view::ClusterView;

use super::{Verdict, propose};
use crate::decide::reason::Reason;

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
