//! Leader rule: records in the history which members block a failover.
//!
//! Each member is recorded once per epoch, so that a flapping member cannot flood the history.

use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::failover::fault_tolerance::blocked;
use crate::features::failover::state::MissingMembers;

/// Records a blocked failover once it has lasted a full lease; a shorter wait is part of a normal
/// failover.
pub fn record(view: &ClusterView) -> Verdict {
    if view.ended_age < view.times.lease
        || crate::features::upgrade::leader::awaited(view).is_some()
    {
        return Verdict::Pass;
    }
    let Some(blockage) = blocked(view) else {
        return Verdict::Pass;
    };
    let record = MissingMembers {
        epoch: view.state.epoch(),
        members: blockage.missing.into_iter().map(|(name, _)| name).collect(),
    };
    let before = view.state.missing_told.as_ref();
    if before.is_some_and(|previous| {
        previous.epoch == record.epoch && previous.members.is_superset(&record.members)
    }) {
        return Verdict::Pass;
    }
    let names = record.members.iter().cloned().collect();
    propose(
        Command::ReportMissing(Box::new(record), blockage.at_risk),
        Reason::ReportMissing(names),
    )
}
