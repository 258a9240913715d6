//! The leader's part of a restart without recovery: it keeps the primary that has unlogged tables.

use std::time::Duration;

use crate::base::{Cause, MemberName, SealReport};
use crate::cluster::feature_version;
use crate::cluster::reason::Reason;
use crate::cluster::view::ClusterView;

/// How long the last primary may start after a majority of the others. Longer than most reboots.
const RESTART_LIMIT: Duration = Duration::from_secs(60);

/// Whether a grant to the member with this seal continues its timeline.
pub(crate) fn continues(view: &ClusterView, seal: &SealReport) -> bool {
    let report = view.fresh(&seal.member);
    report.is_some_and(|report| view.state.would_continue(seal, &report.postgres))
        && feature_version::check(feature_version::PLAIN_DEFAULTS, view.state, view.reports).is_ok()
}

/// The member whose unlogged tables survive if it is granted the next epoch. No other member is
/// better off.
pub(crate) fn keeper_of_unlogged<'a>(view: &'a ClusterView) -> Option<&'a MemberName> {
    let target = view.state.epoch().next();
    let mut reports = view.fresh_databases();
    let keeper = reports.find(|report| {
        let seal = report.seal.as_ref().filter(|seal| seal.target == target);
        report.postgres.holds_unlogged_rows()
            && report.not_promotable.is_empty()
            && !report.health.is_corrupt()
            && seal.is_some_and(|seal| continues(view, seal))
    });
    keeper.map(|report| &report.member)
}

/// After a shutdown of all members, waits for the last primary.
pub(crate) fn awaited(view: &ClusterView) -> Option<Reason> {
    let ended = view.state.own_epoch_state()?;
    let report = view.fresh(&ended.holder);
    let is_back = report.is_some_and(|it| it.seal.is_some() && !it.health.membership.is_leaving);
    let is_due = ended.ended_because == Some(Cause::AllStopped)
        && view.state.moving_request().is_none()
        && view.ended_age.min(view.listening_for) < RESTART_LIMIT;
    (is_due && !is_back).then(|| Reason::AwaitingRestart(ended.holder.clone()))
}
