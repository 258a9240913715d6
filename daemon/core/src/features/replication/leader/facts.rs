//! What the leader knows about each standby, as the input of the selection.

use std::collections::BTreeMap;
use std::time::Duration;

use super::selection::{Reachability, STALLED_AFTER, StandbyFacts, VOLUME_HUNG_AFTER};
use crate::base::durability::Mode;
use crate::base::finding::Code;
use crate::base::member::Probe;
use crate::base::{Cause, MemberName, PostgresStatus};
use crate::cluster::report::MemberReport;
use crate::cluster::view::ClusterView;
use crate::features::failover::successor::{self, Fault};
use crate::features::planned_work::state::request::RequestKind;
use crate::features::replication::state::sync_standbys::SyncReport;

/// How long standbys get to connect after a promotion before the sync quorum is reduced.
pub(super) const ATTACH_TIMEOUT: Duration = Duration::from_secs(3);

/// A standby without a report for this long is unreachable, as (renewal intervals, minimum). It is
/// well above the report interval and no longer than a stalled standby may stay synchronous.
const REACHABLE_WITHIN: (u32, Duration) = (2, Duration::from_secs(1));

/// For how many leases a synchronous standby's daemon may be unreachable: longer than its restart.
const DAEMON_ABSENCE_LEASES: u32 = 2;

/// Collects the facts about every standby, from its own report and the primary's.
pub(crate) fn standby_facts(
    view: &ClusterView,
    sync: Option<&SyncReport>,
) -> BTreeMap<MemberName, StandbyFacts> {
    let holder = view.state.granted().map(|epoch_state| &epoch_state.holder);

    let (renewals, minimum) = REACHABLE_WITHIN;
    let within = (view.times.renew * renewals).max(minimum);
    let reachability = |name| match view.reports.get(name) {
        Some(seen) if seen.age <= within => Reachability::Reachable,
        // A leader that is new, or was out of contact, does not have every member's report yet.
        _ if view.leading_for.min(view.listening_for) < within => Reachability::Unknown,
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
            let progress = holder.and_then(|holder| {
                view.fresh(holder)?
                    .health
                    .replication
                    .standby_progress_ms
                    .get(name)
            });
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
                is_in_zone_of_primary: holder
                    .is_some_and(|it| view.state.settings.shares_zone(it, name)),
                reachability: reachability(name),
                cannot_seal: view.silent_for(name) > view.times.lease * DAEMON_ABSENCE_LEASES
                    || report.is_some_and(|report| report.health.fails(Code::InboundCalls)),
                cannot_acknowledge: report
                    .filter(|report| !starts_with_cluster(view, report))
                    .and_then(|report| cannot_confirm(report, late_for)),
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
            } else if is_cut_off_for_good(view, &facts) {
                facts.cannot_acknowledge.get_or_insert_with(|| {
                    "it cannot connect, and no standby could take over".to_owned()
                });
            }
            (name.clone(), facts)
        })
        .collect()
}

/// After a stop of the whole cluster, the primary can be up before the standbys. It must not open without them.
fn starts_with_cluster(view: &ClusterView, report: &MemberReport) -> bool {
    use PostgresStatus::{Starting, Stopped, Stopping};
    let epoch_state = view.state.granted();
    epoch_state.is_some_and(|it| it.reason.is_shutdown() && !it.is_activated)
        && matches!(report.postgres, Stopping | Stopped(_) | Starting { .. })
}

/// A standby leaves the sync quorum before a planned stop, so that no commit waits for it.
fn is_leaving(view: &ClusterView, name: &MemberName, report: Option<&MemberReport>) -> bool {
    let next = view.state.next_request_of(name);
    next.is_some_and(|request| matches!(request.kind, RequestKind::Restart { .. }))
        || report.is_some_and(|report| report.health.membership.is_leaving)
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
/// or is not trying to connect, if this primary is already the second attempt, or if it has no successor.
fn misses_activation(view: &ClusterView, standby: &StandbyFacts) -> bool {
    let Some(epoch_state) = view.state.followable() else {
        return false;
    };
    let is_pointless = standby.progress_age.is_some()
        || standby.connecting_for == Some(Duration::ZERO)
        || epoch_state.reason == Cause::ReplicationLost
        || !has_successor(view);
    let deadline = view.times.lease * if is_pointless { 1 } else { 3 };
    view.state.settings.mode == Mode::Sync
        && !epoch_state.is_activated
        && view
            .grant_age
            .unwrap_or(view.leading_for)
            .min(view.promoted_for)
            >= deadline.max(ATTACH_TIMEOUT)
        && standby
            .late_for
            .map_or(!standby.is_connected, |late| late >= STALLED_AFTER)
}

/// Whether a standby is better off than a primary whose replication has failed.
pub(super) fn has_successor(view: &ClusterView) -> bool {
    successor::is_better_off(view.state, view.fresh_databases(), Fault::Replication)
}

/// In `sync` mode, a primary without a successor continues without the standbys that it has lost.
fn is_cut_off_for_good(view: &ClusterView, standby: &StandbyFacts) -> bool {
    let lasted = standby.late_for.unwrap_or_default().min(view.renewing_for);
    view.state.settings.mode == Mode::Sync
        && view.state.pause.is_none()
        && !standby.is_connected
        && lasted >= view.times.lease * 2
        && !has_successor(view)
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
pub(crate) fn cannot_confirm(report: &MemberReport, late_for: Option<Duration>) -> Option<String> {
    // The primary does not admit the new address yet, which is no fault of its network.
    if late_for.is_some() && report.health.fails(Code::AddressChanged) {
        return Some("its address has changed".to_owned());
    }
    if report.health.fails(Code::Rejoin) {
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
        ("data", report.health.failover.data_volume),
        ("WAL", report.health.failover.wal_volume),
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
