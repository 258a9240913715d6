//! Decides when the control loops must wake immediately and when they may poll slowly.
//!
//! The loops choose their other intervals. The simulation uses the same predicates, so that
//! simulated clusters react no faster than real ones.

use std::time::Duration;

use super::report::MemberReport;
use super::state::ClusterState;
use crate::base::PostgresStatus;
use crate::features::replication::state::sync_standbys::{ObservedStandby, SyncReport};
use crate::features::sites::state::RemoteServer;
use crate::features::upgrade::state::UpgradeStage;

/// The leader loop's interval when nothing is happening; shortened when the primary is about to be
/// considered lost.
pub const LEADER_INTERVAL: Duration = Duration::from_millis(250);

/// Whether a report has changed enough to be sent and evaluated immediately instead of at the next
/// tick.
pub fn is_significant_change(before: &MemberReport, now: &MemberReport) -> bool {
    let kind = |report: &MemberReport| std::mem::discriminant(&report.postgres);
    kind(before) != kind(now)
        || before.min_epoch != now.min_epoch
        || before.used != now.used
        || before.seal != now.seal
        || before.set_is_empty != now.set_is_empty
        || before.incarnation != now.incarnation
        || before.system_identifier != now.system_identifier
        || before.busy.is_some() != now.busy.is_some()
        || before.drained != now.drained
        || before.done_request != now.done_request
        || before.not_promotable != now.not_promotable
        || before.tags != now.tags
        || before.addresses != now.addresses
        || remote_server(before) != remote_server(now)
        || !same_sync_status(before, now)
}

/// The standby that the target of a demotion has, whose position the leader waits for.
fn remote_server(report: &MemberReport) -> Option<RemoteServer> {
    let server = report.health.sites.remote.as_ref()?.server;
    server.filter(|server| !server.is_primary)
}

/// Whether the synchronous replication status is unchanged, ignoring ages.
fn same_sync_status(before: &MemberReport, now: &MemberReport) -> bool {
    match (sync_progress(before), sync_progress(now)) {
        (Some((before, caught_up_before)), Some((now, caught_up_now))) => {
            let SyncReport {
                epoch,
                started_unix_ms,
                given,
                proven,
                unusable,
                standbys,
            } = before;
            caught_up_before == caught_up_now
                && *epoch == now.epoch
                && *started_unix_ms == now.started_unix_ms
                && *given == now.given
                && *proven == now.proven
                && *unusable == now.unusable
                && standbys.len() == now.standbys.len()
                && standbys.iter().zip(&now.standbys).all(same_standby_status)
        }
        (before, now) => before.is_none() && now.is_none(),
    }
}

/// A primary's sync report, and how many standbys have flushed the LSN needed to activate the
/// verified sync quorum.
fn sync_progress(report: &MemberReport) -> Option<(&SyncReport, usize)> {
    let sync = report.sync.as_ref()?;
    let PostgresStatus::Primary(primary) = &report.postgres else {
        return None;
    };
    let caught_up = sync.proven.map_or(0, |proven| {
        let senders = primary.senders.iter();
        senders.filter(|sender| sender.flushed >= proven.x).count()
    });
    Some((sync, caught_up))
}

fn same_standby_status((before, now): (&ObservedStandby, &ObservedStandby)) -> bool {
    let ObservedStandby {
        member,
        incarnation,
        is_connected,
        proven_for_ms,
        late_for_ms,
        has_failed,
    } = before;
    *member == now.member
        && *incarnation == now.incarnation
        && *is_connected == now.is_connected
        && proven_for_ms.is_some() == now.proven_for_ms.is_some()
        && late_for_ms.is_some() == now.late_for_ms.is_some()
        && *has_failed == now.has_failed
}

/// Whether the leader may poll slowly, because no failover or request is in progress.
pub fn leader_may_idle(state: &ClusterState) -> bool {
    (is_settled(state) || is_converting(state))
        && !state.requests.values().any(|request| request.is_open())
}

/// Polling would take CPU from `pg_upgrade`, whose end changes the state.
fn is_converting(state: &ClusterState) -> bool {
    state.upgrade_in(UpgradeStage::Converting).is_some()
}

/// Whether the cluster has an open primary or a standby leader, and keeps its role.
fn is_settled(state: &ClusterState) -> bool {
    let has_source = match state.granted() {
        Some(epoch_state) => epoch_state.is_activated,
        None => state.current_standby_leader().is_some(),
    };
    has_source && !state.site.is_changing_role()
}

/// Whether a member may poll slowly, given the reason code of its latest verdict, if any.
pub fn member_may_idle(state: &ClusterState, verdict: Option<&str>) -> bool {
    let is_steady = verdict.is_some_and(|code| matches!(code, "serving" | "following" | "witness"));
    let is_parked = matches!(
        verdict,
        Some(
            "stopped-in-pause"
                | "suspended"
                | "backing-off"
                | "rewind-needs-consent"
                | "source-refused"
                | "volume-missing"
                | "diverged-waits"
        )
    );
    (state.system_identifier.is_none()
        || is_parked
        || is_converting(state)
        || is_settled(state) && is_steady)
        && state.moving_request().is_none()
}
