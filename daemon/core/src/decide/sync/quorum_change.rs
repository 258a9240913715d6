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

use crate::change::Command;
use crate::model::cluster::check::{ADDRESS_CHANGED, INBOUND_CALLS};
use crate::model::cluster::member::Probe;
use crate::model::cluster::postgres::Primary;
use crate::model::cluster::view::{ClusterView, FLAPPING_THRESHOLD};
use crate::model::replication::sync_standbys::{SyncReport, confirmed_by};
use crate::model::settings::Mode;
use crate::model::{
    Cause, EpochState, MemberName, MemberReport, PostgresStatus, RequestKind, SyncQuorum,
    SyncQuorumId,
};

use super::selection::{
    Change, Reachability, STALLED_AFTER, Selection, StandbyFacts, VOLUME_HUNG_AFTER, select_quorum,
};
use crate::decide::reason::Reason;
use crate::decide::verdict::{Verdict, propose};
use crate::model::cluster::check::REJOIN_CHECK;

/// How long standbys get to connect after a grant before the sync quorum is reduced.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(3);

/// A standby without a report for this long is unreachable, as (renewal intervals, minimum). It is
/// well above the report interval and no longer than a stalled standby may stay synchronous.
const REACHABLE_WITHIN: (u32, Duration) = (2, Duration::from_secs(1));

/// For how many leases a synchronous standby's daemon may be unreachable: longer than its restart.
const DAEMON_ABSENCE_LEASES: u32 = 2;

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

/// Collects the facts about every standby, from its own report and the primary's.
pub(crate) fn standby_facts(
    view: &ClusterView,
    sync: Option<&SyncReport>,
) -> BTreeMap<MemberName, StandbyFacts> {
    let zones = &view.state.settings.zones;
    let holder = view.state.granted().map(|epoch_state| &epoch_state.holder);
    let primary_zone = holder.and_then(|holder| zones.get(holder));
    let (renewals, minimum) = REACHABLE_WITHIN;
    let within = (view.times.renew * renewals).max(minimum);
    let reachability = |name| match view.reports.get(name) {
        Some(seen) if seen.age <= within => Reachability::Reachable,
        // A newly elected leader does not have every member's report yet.
        _ if view.leading_for < within => Reachability::Unknown,
        _ => Reachability::Unreachable,
    };
    view.state
        .databases()
        .filter(|(name, _)| Some(*name) != holder)
        .map(|(name, member)| {
            let report = view.fresh(name);
            let found = sync
                .into_iter()
                .flat_map(|sync| &sync.standbys)
                .find(|standby| {
                    standby.member == *name && Some(standby.incarnation) == member.incarnation
                });
            let late_for = found
                .and_then(|standby| standby.late_for_ms)
                .map(Duration::from_millis);
            let is_leaving = is_leaving(view, name, report) || is_reinitialized(view, name);
            let is_connected = found.is_some_and(|standby| standby.is_connected);
            let progress =
                holder.and_then(|holder| view.fresh(holder)?.health.standby_progress_ms.get(name));
            let mut facts = StandbyFacts {
                progress_age: progress.copied().map(Duration::from_millis),
                incarnation: member.incarnation,
                priority: if is_leaving {
                    0
                } else {
                    view.state.sync_priority(name)
                },
                is_leaving,
                in_maintenance: view.state.maintenance.contains_key(name),
                is_in_zone_of_primary: primary_zone.is_some() && zones.get(name) == primary_zone,
                reachability: reachability(name),
                cannot_seal: silent_for(view, name) > view.times.lease * DAEMON_ABSENCE_LEASES
                    || report.is_some_and(|report| report.health.fails(INBOUND_CALLS)),
                cannot_acknowledge: report.and_then(|report| cannot_confirm(report, late_for)),
                is_connected,
                verified_for: found
                    .and_then(|standby| standby.proven_for_ms)
                    .map(Duration::from_millis),
                connecting_for: report
                    .and_then(|report| connecting_for(view, report, is_connected)),
                has_failed: found.is_some_and(|standby| standby.has_failed),
                late_for,
            };
            if is_reinitialized(view, name) {
                facts.cannot_acknowledge = Some("its data is about to be replaced".to_owned());
            } else if misses_activation(view, &facts) {
                facts.cannot_acknowledge.get_or_insert_with(|| {
                    "it did not catch up with the new primary in time".to_owned()
                });
            }
            (name.clone(), facts)
        })
        .collect()
}

fn silent_for(view: &ClusterView, name: &MemberName) -> Duration {
    let seen = view.reports.get(name);
    seen.map_or(view.leading_for, |seen| seen.age.min(view.leading_for))
}

/// A standby leaves the sync quorum before a planned stop, so that no commit waits for it.
fn is_leaving(view: &ClusterView, name: &MemberName, report: Option<&MemberReport>) -> bool {
    let next = view.state.next_request_of(name);
    next.is_some_and(|request| matches!(request.kind, RequestKind::Restart { .. }))
        || report.is_some_and(|report| report.health.is_leaving)
}

/// A standby leaves the sync quorum before its data is replaced, even if it is the last one.
fn is_reinitialized(view: &ClusterView, name: &MemberName) -> bool {
    let next = view.state.next_request_of(name);
    view.state.activated_quorum().is_some()
        && next.is_some_and(|request| matches!(request.kind, RequestKind::Reinit { .. }))
}

/// The deadline of an activation: in `sync` mode, a new primary opens without a standby that has not
/// caught up, whatever that standby reports.
///
/// The longer deadline leaves time to try another primary. That is pointless if the standby receives WAL
/// or is not trying to connect, or if this primary is already the second attempt.
fn misses_activation(view: &ClusterView, standby: &StandbyFacts) -> bool {
    let Some(epoch_state) = view.state.followable() else {
        return false;
    };
    let is_pointless = standby.progress_age.is_some()
        || standby.connecting_for == Some(Duration::ZERO)
        || epoch_state.reason == Cause::ReplicationLost;
    let deadline = view.times.lease * if is_pointless { 1 } else { 3 };
    view.state.settings.mode == Mode::Sync
        && !epoch_state.is_activated
        && view.grant_age.unwrap_or(view.leading_for) >= deadline.max(ATTACH_TIMEOUT)
        && standby
            .late_for
            .map_or(!standby.is_connected, |late| late >= STALLED_AFTER)
}

/// How long a standby has been configured for this epoch's primary without streaming. Zero while it
/// is configured for another epoch; `None` if it is streaming and the primary reports its walsender.
fn connecting_for(
    view: &ClusterView,
    report: &MemberReport,
    has_walsender: bool,
) -> Option<Duration> {
    let PostgresStatus::Standby(standby) = &report.postgres else {
        return None;
    };
    if standby.is_streaming() {
        // The primary's report can be older than the connection. A WAL receiver that is rejected again
        // and again also shows as streaming, but stays unattached.
        let unattached = Duration::from_millis(standby.unattached_for_ms.unwrap_or(0));
        return (!has_walsender).then_some(unattached);
    }
    let epoch = view.state.epoch();
    let is_pointed = standby
        .follows
        .as_ref()
        .is_some_and(|upstream| upstream.epoch == epoch);
    if !is_pointed {
        return Some(Duration::ZERO);
    }
    standby.unattached_for_ms.map(Duration::from_millis)
}

/// Why a standby cannot acknowledge commits, according to its own report.
pub(in crate::decide) fn cannot_confirm(
    report: &MemberReport,
    late_for: Option<Duration>,
) -> Option<String> {
    // The primary does not admit the new address yet, which is no fault of its network.
    if late_for.is_some() && report.health.fails(ADDRESS_CHANGED) {
        return Some("its address has changed".to_owned());
    }
    if report.health.fails(REJOIN_CHECK) {
        return Some("it cannot rejoin without an operator".to_owned());
    }
    match &report.postgres {
        PostgresStatus::Standby(standby) if standby.has_frozen_receiver => {
            return Some("its WAL receiver is hung".to_owned());
        }
        // A running WAL receiver acknowledges regardless of replay, but a new one starts only after
        // all local WAL is replayed.
        PostgresStatus::Standby(standby)
            if standby.replay_is_held && standby.receiver.is_none() =>
        {
            return Some(
                "its replay is blocked, which keeps the WAL receiver from starting".to_owned(),
            );
        }
        PostgresStatus::Standby(standby) if standby.replay_is_slow => {
            return Some("it is still replaying its local WAL".to_owned());
        }
        PostgresStatus::Standby(_) | PostgresStatus::Unknown { .. } => {}
        PostgresStatus::Empty
        | PostgresStatus::Unusable { .. }
        | PostgresStatus::Stopped(_)
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Primary(_)
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Stopping => {
            return Some(format!(
                "its PostgreSQL state is \"{}\"",
                report.postgres.as_str()
            ));
        }
    }
    let probes = [
        ("data", report.health.data_volume),
        ("WAL", report.health.wal_volume),
    ];
    probes.into_iter().find_map(|(volume, probe)| {
        probe
            .filter(|probe| probe.is_stuck || probe.has_failed || is_volume_hung(probe, late_for))
            .map(|_| format!("its {volume} volume does not accept writes"))
    })
}

/// Whether the volume explains why the standby is late: its last write probe was slow, or none has
/// completed since. This is known before the probe is marked stuck and before the primary's network
/// is blamed.
fn is_volume_hung(probe: &Probe, late_for: Option<Duration>) -> bool {
    let idle = Duration::from_millis(probe.last_ok_age_ms);
    // A new WAL segment costs the receiver four flushes.
    let is_slow = Duration::from_millis(probe.took_ms) * 4 >= STALLED_AFTER;
    late_for.is_some_and(|late| {
        late >= STALLED_AFTER && (is_slow || idle >= late && idle >= VOLUME_HUNG_AFTER)
    })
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
    let age = view.grant_age?;
    if age < ATTACH_TIMEOUT {
        return expected
            .any(|standby| standby.reachability != Reachability::Unreachable)
            .then_some(Verdict::Pass);
    }
    if !expected.any(|standby| standby.reachability == Reachability::Reachable)
        || view.recent_grants.len() >= FLAPPING_THRESHOLD
    {
        return None;
    }
    // A pause prevents failover.
    Some(
        if age < view.times.lease * 2 || view.state.pause.is_some() {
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
        let mut intact = report.health.intact_links.iter();
        intact.any(|name| seen.newest.set.contains_key(name))
    });
    let limit = match (seen.latest_epoch.is_activated, has_intact_link) {
        (true, false) => view.times.lease / 2,
        (true, true) => view.times.lease * 4,
        (false, _) => view.times.lease * 2,
    };
    if lasted < limit {
        return Verdict::Pass;
    }
    replication_lost(seen, lasted)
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
