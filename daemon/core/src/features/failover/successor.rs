//! The gate before every voluntary stop of a primary: is a successor better off?
//!
//! The primary asks before it steps down, and the Raft leader before it revokes.

use crate::base::PostgresStatus;
use crate::cluster::report::{Health, MemberReport};
use crate::cluster::state::ClusterState;

/// A volume with fewer free bytes is too full for a new primary: a few WAL segments.
const MIN_FREE_BYTES: u64 = 64 << 20;

/// What is wrong with the primary.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault<'a> {
    /// It has not renewed its lease, so it is about to be suspended.
    Silent,
    /// Its server, which has this status, hangs, cannot write or fails its logins.
    Server(&'a PostgresStatus),
    /// No synchronous standby can stream from it.
    Replication,
}

/// Whether one of `others`, which are recent reports, could take over and does not share the fault.
pub(crate) fn is_better_off<'a>(
    state: &ClusterState,
    others: impl IntoIterator<Item = &'a MemberReport>,
    fault: Fault,
) -> bool {
    let mut candidates = others
        .into_iter()
        .filter(|report| may_be_promoted(state, report));
    state.pause.is_none()
        && candidates.any(|report| match (fault, &report.postgres) {
            (Fault::Silent, _) => true,
            (Fault::Replication, PostgresStatus::Standby(_)) => !was_already_missing(state, report),
            (Fault::Server(own), PostgresStatus::Standby(standby)) => {
                // What has filled the primary's volume is in the WAL that the standby has yet to replay.
                let backlog = match own {
                    PostgresStatus::Primary(primary) => {
                        standby.replayed.bytes_behind(primary.flushed)
                    }
                    _ => 0,
                };
                let free = report.health.failover.free_bytes;
                impairment(&report.health).is_none()
                    && free.is_none_or(|free| free.saturating_sub(backlog) >= MIN_FREE_BYTES)
            }
            (Fault::Replication | Fault::Server(_), _) => false,
        })
}

/// Whether neither its tags nor its own report rule out a member's promotion.
pub(super) fn may_be_promoted(state: &ClusterState, report: &MemberReport) -> bool {
    state.never_promoted(&report.member).is_none() && report.not_promotable.is_empty()
}

/// Whether the previous primary did without this standby too, so that the new one is not the cause. The
/// previous epoch's sync quorum stays live until the new primary is activated.
fn was_already_missing(state: &ClusterState, report: &MemberReport) -> bool {
    let previous = state
        .live_quorums
        .first()
        .filter(|it| it.epoch < state.epoch());
    previous.is_some_and(|quorum| {
        let primary = state.ledger.of_epoch(quorum.epoch);
        !quorum.set.contains_key(&report.member)
            && primary.is_none_or(|it| it.member != report.member)
    })
}

/// Which of a member's volumes does not accept writes, if any.
pub(super) fn unwritable_volume(health: &Health) -> Option<&'static str> {
    let volumes = [
        (
            health.failover.data_volume,
            "its data volume is not writable",
        ),
        (health.failover.wal_volume, "its WAL volume is not writable"),
    ];
    volumes.into_iter().find_map(|(probe, text)| {
        probe
            .filter(|it| it.is_stuck || it.has_failed)
            .map(|_| text)
    })
}

/// Why a member's storage is unfit for a primary, if it is.
pub(super) fn storage_fault(health: &Health) -> Option<&'static str> {
    let is_full = health
        .failover
        .free_bytes
        .is_some_and(|free| free < MIN_FREE_BYTES);
    unwritable_volume(health).or(is_full.then_some("its data volume is full"))
}

/// Why a member's host is unfit for a primary, if it is.
pub(super) fn impairment(health: &Health) -> Option<&'static str> {
    storage_fault(health).or(health.failover.login_failure.map(|_| "new sessions fail"))
}
