//! Leader rule: changes the synchronous quorum.
//!
//! Every change takes five steps:
//!
//! 1. The leader commits `Propose`.
//! 2. The primary sets the value and verifies that it is in effect.
//! 3. The primary reads its flush LSN.
//! 4. `k` standbys of the new quorum flush that LSN.
//! 5. The leader commits `Activate`.
//!
//! This module decides `Propose`, `Activate` and `Withdraw`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::facts::{ATTACH_TIMEOUT, has_successor, standby_facts};
use super::selection::{Change, Reachability, Selection, StandbyFacts, select_quorum};
use crate::base::postgres::Primary;
use crate::base::{Cause, EpochState, MemberName, PostgresStatus, SyncQuorum, SyncQuorumId};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::{ClusterView, FLAPPING_THRESHOLD};
use crate::features::replication::confirmation::confirmed_by;
use crate::features::replication::state::sync_standbys::SyncReport;

/// The leader's view of synchronous replication on the primary.
struct PrimaryView<'a> {
    latest_epoch: &'a EpochState,
    primary: &'a Primary,
    sync: &'a SyncReport,
    /// The latest sync quorum of the epoch.
    newest: &'a SyncQuorum,
    /// `newest` is only proposed: older sync quorums of the epoch are still live.
    has_open_proposal: bool,
}

/// Advances the sync quorum change in progress, or proposes the next one.
pub fn sync_standbys(view: &ClusterView) -> Verdict {
    let Some(seen) = primary_view(view) else {
        return Verdict::Pass;
    };
    let activation = activate(view, &seen);
    if activation != Verdict::Pass {
        return activation;
    }
    if seen.has_open_proposal && seen.sync.unusable == Some(seen.newest.id) {
        return propose(
            Command::Withdraw {
                epoch: seen.latest_epoch.epoch,
                rule: seen.newest.id,
            },
            Reason::QuorumWithdrawn(seen.newest.to_string()),
        );
    }
    let facts = standby_facts(view, Some(seen.sync));
    match select_quorum(&view.state.settings, seen.newest, &facts) {
        Selection::Unchanged => Verdict::Pass,
        // Another rule reports this, and it must not delay later rules.
        Selection::TooFew { .. } => Verdict::Pass,
        // A pause prevents failover. The sync quorum is still maintained, so that losing a standby
        // does not block commits.
        Selection::PrimaryIsolated { .. } if view.state.pause.is_some() => Verdict::Pass,
        Selection::PrimaryIsolated { lasted } => primary_isolated(view, &seen, lasted),
        Selection::Changed(change) => change_quorum(view, &seen, &facts, change),
    }
}

/// The primary's sync report, if it belongs to the current epoch and postmaster.
pub(crate) fn sync_report<'a>(view: &'a ClusterView) -> Option<&'a SyncReport> {
    let epoch_state = view.state.followable()?;
    let report = view.fresh(&epoch_state.holder)?;
    let PostgresStatus::Primary(primary) = &report.postgres else {
        return None;
    };
    report.sync.as_ref().filter(|sync| {
        sync.epoch == epoch_state.epoch && sync.started_unix_ms == primary.started_unix_ms
    })
}

fn primary_view<'a>(view: &'a ClusterView) -> Option<PrimaryView<'a>> {
    let sync = sync_report(view)?;
    let epoch_state = view.state.followable()?;
    let PostgresStatus::Primary(primary) = &view.fresh(&epoch_state.holder)?.postgres else {
        return None;
    };
    let mut of_epoch = view
        .state
        .live_quorums
        .iter()
        .filter(|rule| rule.epoch == epoch_state.epoch);
    let first = of_epoch.next()?;
    let newest = of_epoch.next_back().unwrap_or(first);
    Some(PrimaryView {
        latest_epoch: epoch_state,
        primary,
        sync,
        newest,
        has_open_proposal: newest.id != first.id,
    })
}

/// Activates the verified sync quorum once enough of its standbys have flushed the reported LSN.
fn activate(view: &ClusterView, seen: &PrimaryView) -> Verdict {
    let Some(proven) = seen.sync.proven else {
        return Verdict::Pass;
    };
    let live = &view.state.live_quorums;
    let Some(rule) = live
        .iter()
        .find(|rule| rule.id == proven.rule && rule.epoch == seen.latest_epoch.epoch)
    else {
        return Verdict::Pass;
    };
    let is_done =
        seen.latest_epoch.is_activated && live.first().map(|first| first.id) == Some(rule.id);
    // If the server has since been given a newer sync quorum, that one is in effect too and the
    // reported LSN does not cover it.
    if is_done || seen.sync.given > rule.id && !is_unusable(seen, rule.id) {
        return Verdict::Pass;
    }
    let by = confirmed_by(
        rule,
        proven.x,
        seen.primary,
        &view.state.ledger,
        view.reports,
    );
    if (by.len() as u64) < u64::from(rule.k) {
        return Verdict::Pass;
    }
    propose(
        Command::Activate {
            epoch: seen.latest_epoch.epoch,
            rule: rule.id,
            at: proven.x,
            by,
        },
        Reason::QuorumVerified(rule.describe()),
    )
}

/// Whether `given` is above `rule` only because a later proposal was abandoned.
fn is_unusable(seen: &PrimaryView, rule: SyncQuorumId) -> bool {
    seen.sync.unusable == Some(seen.sync.given) && rule < seen.sync.given
}

/// Whether this leader confirmed a lease renewal within the last renewal interval. `base_age` is
/// also reset by an election, a daemon start or a grant, none of which counts.
fn has_fresh_renewal(view: &ClusterView) -> bool {
    view.base_age < view.times.renew
        && view.base_age < view.leading_for
        && view.grant_age.is_none_or(|age| view.base_age < age)
}

fn change_quorum(
    view: &ClusterView,
    seen: &PrimaryView,
    facts: &BTreeMap<MemberName, StandbyFacts>,
    change: Change,
) -> Verdict {
    let weakens = !change.leaving.is_empty() || change.k < seen.newest.k;
    if weakens && !has_fresh_renewal(view) {
        return Verdict::Pass;
    }
    let is_only_late =
        |(name, _): &(MemberName, String)| facts.get(name).is_some_and(StandbyFacts::is_only_late);
    if seen.latest_epoch.is_activated
        && settled_for(view, seen).is_zero()
        && change.leaving.iter().any(is_only_late)
    {
        return Verdict::Pass;
    }
    // One change at a time, except that a removal may supersede a proposal that cannot be
    // activated.
    if seen.has_open_proposal && !weakens {
        return Verdict::Pass;
    }
    if change.k < seen.newest.k
        && let Some(verdict) = while_standbys_attach(view, seen, facts)
    {
        return verdict;
    }
    let rule = SyncQuorum {
        id: SyncQuorumId(view.state.last_quorum.0 + 1),
        epoch: seen.latest_epoch.epoch,
        k: change.k,
        set: change.set.clone(),
    };
    propose(Command::Propose { rule }, reason(seen.newest, change))
}

/// Delays reducing `k` before activation, while eligible standbys may still be connecting.
///
/// If reachable standbys still do not connect, the primary's network is suspect and another primary
/// is tried. After several such failovers the fault must lie elsewhere, and the epoch is activated
/// without them.
fn while_standbys_attach(
    view: &ClusterView,
    seen: &PrimaryView,
    facts: &BTreeMap<MemberName, StandbyFacts>,
) -> Option<Verdict> {
    // After a restore no other member has the data, and none is cloned before activation.
    let is_restored = view.state.awaited_copy().is_some();
    if view.state.settings.wanted_k() == 0 || seen.latest_epoch.is_activated || is_restored {
        return None;
    }
    let may_connect = |standby: &&StandbyFacts| {
        standby.priority > 0 && standby.cannot_acknowledge.is_none() && !standby.acknowledges()
    };
    let mut expected = facts.values().filter(may_connect);
    let age = view.grant_age?.min(view.promoted_for);
    if age < ATTACH_TIMEOUT {
        return expected
            .any(|standby| standby.reachability != Reachability::Unreachable)
            .then_some(Verdict::Pass);
    }
    if !expected.any(|standby| standby.reachability == Reachability::Reachable)
        || view.recent_grants.len() >= FLAPPING_THRESHOLD
        || view.state.pause.is_none() && !has_successor(view)
    {
        return None;
    }
    // A pause prevents failover.
    Some(
        if age.min(settled_for(view, seen)) < view.times.lease * 2 || view.state.pause.is_some() {
            Verdict::Pass
        } else {
            replication_lost(seen, age)
        },
    )
}

fn reason(newest: &SyncQuorum, change: Change) -> Reason {
    match (change.joining.is_empty(), change.leaving.is_empty()) {
        _ if change.k == 0 => Reason::Degrade(change.leaving),
        _ if newest.k == 0 => Reason::Restore(change.joining),
        (true, true) => Reason::ConfirmationsChange(newest.k, change.k),
        (false, true) => Reason::StandbyJoins(change.joining),
        (true, false) => Reason::StandbyLeaves(change.leaving),
        (false, false) => Reason::StandbySwapped(change.joining, change.leaving),
    }
}

/// Fails over after half a lease if the primary's network is at fault. A primary that is not
/// activated gets longer, because its standbys have yet to connect and an early failover would only
/// prolong the outage. An intact connection points to a busy disk at either end, which a failover
/// does not help, so then only a hang ends the epoch.
fn primary_isolated(view: &ClusterView, seen: &PrimaryView, lasted: Duration) -> Verdict {
    let has_intact_link = view.fresh(&seen.latest_epoch.holder).is_some_and(|report| {
        let mut intact = report.health.replication.intact_links.iter();
        intact.any(|name| seen.newest.set.contains_key(name))
    });
    let limit = match (seen.latest_epoch.is_activated, has_intact_link) {
        (true, false) => view.times.lease / 2,
        (true, true) => view.times.lease * 4,
        (false, _) => view.times.lease * 2,
    };
    if lasted.min(settled_for(view, seen)) < limit || !has_successor(view) {
        return Verdict::Pass;
    }
    replication_lost(seen, lasted)
}

/// For how long a late standby has been evidence of a fault. After an interruption of the lease or
/// the server, replication gets one lease to recover, because TCP retransmits with a backoff.
fn settled_for(view: &ClusterView, seen: &PrimaryView) -> Duration {
    if !seen.latest_epoch.is_activated {
        // The limits before the activation include that lease.
        return view.renewing_for;
    }
    view.renewing_for.saturating_sub(view.times.lease)
}

fn replication_lost(seen: &PrimaryView, lasted: Duration) -> Verdict {
    propose(
        Command::Revoke {
            epoch: seen.latest_epoch.epoch,
            reason: Cause::ReplicationLost,
        },
        Reason::ReplicationLost(lasted),
    )
}
