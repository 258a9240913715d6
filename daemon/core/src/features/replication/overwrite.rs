//! The gate before this member's data is replaced or deleted: everything that it has acknowledged must
//! be known to exist in another complete copy.

use crate::base::durability::Mode;
use crate::base::wal::ledger::Relation;
use crate::base::{EpochState, Incarnation, MemberName, PostgresStatus, SyncQuorum, WalEnd};
use crate::cluster::reason::Reason;
use crate::cluster::state::ClusterState;
use crate::cluster::view::MemberView;

/// A clone is in sync if it lags its upstream by fewer bytes than this: one WAL segment.
const MAX_LAG_BYTES: u64 = 16 << 20;

/// Why a rewind, a clone or a restore may not replace this member's data yet.
pub(crate) fn obstacle(view: &MemberView, epoch_state: &EpochState) -> Option<Reason> {
    if !has_complete_source(view, epoch_state) {
        return Some(Reason::WaitingForActivation(epoch_state.epoch));
    }
    must_leave_quorum(view, epoch_state).then_some(Reason::LeavingQuorum)
}

/// Whether a failover may still need this copy's seal. Leaving the live sync quorums proves that the
/// remaining members have every commit that it acknowledged.
fn must_leave_quorum(view: &MemberView, epoch_state: &EpochState) -> bool {
    let state = view.state;
    let is_listed = view.durable.incarnation.is_some_and(|own| {
        state
            .live_quorums
            .iter()
            .any(|quorum| quorum.set.get(view.me) == Some(&own))
    });
    // The quorums of a former active site stay live, but protect nothing.
    if !is_listed || state.settings.standby_cluster.is_some() {
        return false;
    }
    let is_streaming =
        matches!(view.postgres, PostgresStatus::Standby(standby) if standby.is_streaming());
    // `strict` keeps a standby that has no replacement, and commits then wait for its new copy.
    let others = state.databases().filter(|(name, _)| {
        *name != view.me && **name != epoch_state.holder && state.sync_priority(name) > 0
    });
    let cannot_leave = state.settings.mode == Mode::Strict
        && (!is_streaming || (others.count() as u64) < u64::from(state.settings.k_min));
    !cannot_leave
}

/// What may happen to the data directory that a clone has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplacedData {
    /// The clone has not caught up, or a restore can still be undone.
    Needed,
    /// The clone has everything that the replaced directory may have acknowledged.
    Redundant,
    /// The cluster continued without some of that WAL. Only an operator may delete the directory.
    LastCopy,
}

/// Judges the directory that was replaced when the primary was at `replaced_at`.
pub fn replaced_data(
    state: &ClusterState,
    postgres: &PostgresStatus,
    replaced_at: Option<WalEnd>,
) -> ReplacedData {
    let active = state
        .granted()
        .filter(|epoch_state| epoch_state.is_activated);
    let (timeline, end) = match postgres {
        _ if state
            .restore
            .as_ref()
            .is_some_and(|restore| restore.is_open()) =>
        {
            return ReplacedData::Needed;
        }
        PostgresStatus::Primary(primary) if active.is_some() => (primary.timeline, primary.flushed),
        PostgresStatus::Standby(standby) => match &standby.receiver {
            Some(receiver)
                if receiver.is_streaming
                    && receiver.flushed.bytes_behind(receiver.latest_end) < MAX_LAG_BYTES =>
            {
                (standby.timeline, receiver.flushed)
            }
            Some(_) | None => return ReplacedData::Needed,
        },
        _ => return ReplacedData::Needed,
    };
    // A standby cluster keeps diverged data by its own rules.
    let Some(at) = replaced_at.filter(|_| state.settings.standby_cluster.is_none()) else {
        return ReplacedData::Redundant;
    };
    match state.ledger.relation(at.timeline, at.lsn, timeline) {
        _ if active.is_none_or(|active| active.timeline != timeline) => ReplacedData::Needed,
        Relation::InHistory if end >= at.lsn => ReplacedData::Redundant,
        Relation::InHistory => ReplacedData::Needed,
        Relation::Diverged { .. } | Relation::Unknown => ReplacedData::LastCopy,
    }
}

/// Whether this primary is known to have every acknowledged commit, which normally requires an
/// activated epoch.
///
/// In `strict` mode a copy may begin earlier if too few listed standbys can acknowledge the promotion
/// LSN, because activation then depends on this copy. That is safe: the grant blocked every live
/// sync quorum, so the primary has every acknowledged commit, and no member that might lack one is
/// promoted before activation. Listed standbys whose incarnation has changed cannot acknowledge,
/// and neither can this member, whose data does not match the primary's.
fn has_complete_source(view: &MemberView, epoch_state: &EpochState) -> bool {
    let of_epoch = |rule: &&SyncQuorum| rule.epoch == epoch_state.epoch;
    let newest = view.state.live_quorums.iter().rev().find(of_epoch);
    let can_acknowledge = |(name, incarnation): &(&MemberName, &Incarnation)| {
        let member = view.state.members.get(*name);
        *name != view.me && member.is_some_and(|member| member.incarnation == Some(**incarnation))
    };
    let lacks_standbys = newest.is_some_and(|rule| {
        (rule.set.iter().filter(can_acknowledge).count() as u64) < u64::from(rule.k)
    });
    epoch_state.is_activated || view.state.settings.mode == Mode::Strict && lacks_standbys
}
