//! The rule that ends a running action: it lasts as long as its epoch, its upstream and its request.
//!
//! A member runs one action at a time, so one that waits for a lost server would keep it from sealing.

use super::action::{Action, UpgradeStep};
use super::state::ClusterState;
use super::view::MemberView;
use crate::base::remote_primary::REMOTE;
use crate::base::{Epoch, MemberName, PostgresStatus, RequestId};
use crate::features::planned_work::state::request::RequestKind;

/// Why a running action is no longer wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
pub enum Cancellation {
    /// The epoch was revoked, released or succeeded.
    #[strum(to_string = "its epoch has ended")]
    EpochEnded,
    /// In a standby cluster, the source, the standby leader or the role has changed.
    #[strum(to_string = "the upstream or the role of this site has changed")]
    UpstreamChanged,
    /// The request was cancelled or has failed.
    #[strum(to_string = "its request has ended")]
    RequestEnded,
    /// An operator has forced another reinit.
    #[strum(to_string = "a forced reinit supersedes it")]
    Superseded,
    /// The failover continues without the result.
    #[strum(to_string = "its result is no longer needed")]
    NotNeeded,
    /// The member to fetch WAL from has stopped reporting.
    #[strum(to_string = "its source is unreachable")]
    SourceLost,
}

/// Why `action`, which was chosen in the state `began`, should end now.
pub fn cancellation(
    view: &MemberView,
    began: &ClusterState,
    action: &Action,
) -> Option<Cancellation> {
    let now = view.state;
    match action {
        Action::Attach {
            to: from, epoch, ..
        }
        | Action::Rewind { from, epoch } => {
            upstream_ended(began, now, from, *epoch).or_else(|| role_is_changing(began, now))
        }
        Action::Clone {
            from,
            epoch,
            request,
            in_place,
        } => {
            // A clone in place outlasts its request, because the old data is already gone.
            let withdrawn = request
                .as_ref()
                .and_then(|id| request_ended(now, id))
                .or_else(|| superseded(view, request.as_ref()))
                .filter(|_| in_place.is_none());
            upstream_ended(began, now, from, *epoch)
                .or_else(|| role_is_changing(began, now).filter(|_| from.as_str() == REMOTE))
                .or(withdrawn)
        }
        Action::FastForward { from, .. } => (now.fast_forward != began.fast_forward)
            .then_some(Cancellation::NotNeeded)
            .or(is_lost(view, from).then_some(Cancellation::SourceLost)),
        Action::FetchArchivedWal { request, .. } => {
            request_ended(now, request).or(now.granted().map(|_| Cancellation::NotNeeded))
        }
        Action::ReadEndOfWal { .. } => {
            matches!(view.postgres, PostgresStatus::Standby(standby) if standby.at_end_of_wal)
                .then_some(Cancellation::NotNeeded)
        }
        Action::Promote { epoch, .. } | Action::StartPrimary { epoch, .. } => {
            epoch_ended(now, *epoch)
        }
        Action::Drain { request, .. } => {
            epoch_ended(now, began.epoch()).or_else(|| request_ended(now, request))
        }
        Action::Upgrade(UpgradeStep::Stop { .. } | UpgradeStep::Convert | UpgradeStep::Relink) => {
            let pair = now
                .upgrades
                .latest
                .as_ref()
                .zip(began.upgrades.latest.as_ref());
            pair.is_none_or(|(now, began)| now.id != began.id || !now.stage.precedes_switch())
                .then_some(Cancellation::RequestEnded)
        }
        // These wait for no other server, and what they begin must be finished in any epoch.
        Action::Idle
        | Action::Initdb
        | Action::Adopt
        | Action::Promise { .. }
        | Action::Detach { .. }
        | Action::ReplayEverything { .. }
        | Action::StartSealed
        | Action::StopDiverged
        | Action::KeepDiverged
        | Action::Prepare { .. }
        | Action::Submit(_)
        | Action::RestoreSignal
        | Action::Open { .. }
        | Action::Undrain
        | Action::StopForRestart { .. }
        | Action::StopForDemotion { .. }
        | Action::MarkUsed { .. }
        | Action::Fence { .. }
        | Action::Quarantine { .. }
        | Action::KillForeign
        | Action::StopStandby
        | Action::RestartStandby { .. }
        | Action::Reload { .. }
        | Action::SavePreviousData { .. }
        | Action::InstallRestoredData { .. }
        | Action::ReinstatePreviousData
        | Action::Upgrade(_)
        | Action::RemovePreviousData => None,
    }
}

/// Whether the leader is known to have had no report from `member` for a lease.
pub(crate) fn is_lost(view: &MemberView, member: &MemberName) -> bool {
    view.reports.contains_key(member) && view.recent(member).is_none()
}

fn epoch_ended(now: &ClusterState, epoch: Epoch) -> Option<Cancellation> {
    now.granted()
        .is_none_or(|granted| granted.epoch != epoch)
        .then_some(Cancellation::EpochEnded)
}

/// A standby cluster has no epochs. Its upstream is identified by the standby leader and the source.
fn upstream_ended(
    began: &ClusterState,
    now: &ClusterState,
    from: &MemberName,
    epoch: Epoch,
) -> Option<Cancellation> {
    let has_changed = match (
        &began.settings.standby_cluster,
        &now.settings.standby_cluster,
    ) {
        (None, _) => return epoch_ended(now, epoch),
        (Some(_), None) => true,
        (Some(before), Some(source)) => {
            now.standby_leader != began.standby_leader
                || from.as_str() == REMOTE && source != before
        }
    };
    has_changed.then_some(Cancellation::UpstreamChanged)
}

/// The promotion of a site must not wait for a connection to the lost one.
fn role_is_changing(began: &ClusterState, now: &ClusterState) -> Option<Cancellation> {
    began.settings.standby_cluster.as_ref()?;
    (now.site.confirmation() != began.site.confirmation()
        || now.site.is_frozen() && !began.site.is_frozen())
    .then_some(Cancellation::UpstreamChanged)
}

fn request_ended(now: &ClusterState, id: &RequestId) -> Option<Cancellation> {
    now.requests
        .get(id)
        .is_none_or(|request| !request.is_open())
        .then_some(Cancellation::RequestEnded)
}

fn superseded(view: &MemberView, own: Option<&RequestId>) -> Option<Cancellation> {
    view.state.open_requests().iter().any(|request| {
Some(&request.id) != own && matches!(&request.kind, RequestKind::Reinit { member, force: true, .. } if member == view.me)
}).then_some(Cancellation::Superseded)
}
