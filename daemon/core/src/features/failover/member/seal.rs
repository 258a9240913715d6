//! Sealing a member for a failover: persist `min_epoch`, stop the WAL receiver and determine the
//! end of WAL.

use crate::base::finding::Code;
use crate::base::postgres::Standby;
use crate::base::sync_quorum::is_wal_prefix;
use crate::base::{Cause, Epoch, MemberName, PostgresStatus, SealReport};
use crate::cluster::action::{Action, MemberVerdict, act, idle};
use crate::cluster::reason::Reason;
use crate::cluster::state::ClusterState;
use crate::cluster::view::{DurableState, MemberView};

/// A server that is not consistent after this many milliseconds is sealed from its files.
const SLOW_START_MS: u64 = 2000;

/// The next action towards being sealed for `target`. The member must no longer be primary.
pub fn seal(view: &MemberView, target: Epoch) -> MemberVerdict {
    if view.durable.incarnation.is_none() {
        return idle(Reason::NothingToSeal("no data directory".to_owned()));
    }
    if view.durable.min_epoch < target {
        return act(Action::Promise { epoch: target }, Reason::Promise(target));
    }
    if view.durable.min_epoch > target {
        return idle(Reason::StaleState(target));
    }
    if let Some(verdict) = super::archived_wal::fetch(view, target) {
        return verdict;
    }
    match view.postgres {
        PostgresStatus::Standby(standby) => {
            if standby.follows.is_some() || standby.receiver.is_some() {
                return act(
                    Action::Detach { epoch: target },
                    Reason::StopReceiving(target),
                );
            }
            match view.seal.filter(|seal| seal.target == target) {
                Some(seal) => unblock_source(view, target, seal, standby)
                    .or_else(|| fast_forward(view, target, seal, standby))
                    .unwrap_or_else(|| idle(Reason::Sealed(target, seal.end))),
                None => read_end_if(standby.replay_lags(), view, target)
                    .unwrap_or_else(|| idle(Reason::ReadingWal)),
            }
        }
        PostgresStatus::Stopped(_) if !view.set.is_empty => {
            crate::cluster::action::kill_leftovers()
        }
        PostgresStatus::Stopped(stopped) => match view.seal.filter(|seal| seal.target == target) {
            // A standby's end of WAL comes from its own recovery, unless it cannot start. A former
            // primary's is read from the files first, so that the leader has it while recovery starts.
            None if stopped.was_in_recovery && !view.health.fails(Code::LastAction)
                || view.cannot_read_wal =>
            {
                act(Action::StartSealed, Reason::StartSealed)
            }
            None => act(
                Action::ReadEndOfWal { target },
                Reason::ReadEndOfWal(target),
            ),
            Some(seal)
                if crate::features::planned_work::member::restart::waits_for_grant(view, seal) =>
            {
                idle(Reason::Sealed(target, seal.end))
            }
            Some(_) => act(Action::StartSealed, Reason::StartSealed),
        },
        PostgresStatus::Starting {
            for_ms,
            rewound_for,
        } => {
            let is_due = *for_ms >= SLOW_START_MS
                && rewound_for.is_none()
                && view.configured_upstream.is_none()
                && view.seal.is_none_or(|seal| seal.target != target);
            read_end_if(is_due, view, target).unwrap_or_else(|| idle(Reason::Starting))
        }
        PostgresStatus::Stopping => idle(Reason::Stopping),
        PostgresStatus::Unresponsive { for_ms, .. } => {
            crate::cluster::action::unresponsive(super::stall::idle_part(view, *for_ms))
        }
        PostgresStatus::Unknown { why } => idle(Reason::StatusUnknown(why.clone())),
        PostgresStatus::Empty => idle(Reason::NothingToSeal(
            "the data directory is empty".to_owned(),
        )),
        PostgresStatus::Unusable { why, .. } => idle(Reason::NothingToSeal(why.clone())),
        PostgresStatus::Primary(_) => act(
            Action::Fence {
                why: "out of recovery".to_owned(),
            },
            Reason::PrimaryWithoutGrant,
        ),
    }
}

/// Reads the end of WAL from the files instead of waiting for replay, which can take hours. The
/// server has no upstream, so no more WAL can arrive.
pub(crate) fn read_end_if(is_due: bool, view: &MemberView, target: Epoch) -> Option<MemberVerdict> {
    (is_due && !view.cannot_read_wal).then(|| {
        act(
            Action::ReadEndOfWal { target },
            Reason::ReadEndOfWal(target),
        )
    })
}

/// Unblocks replay on the source of a fast-forward. After a restart, a standby sends only the WAL
/// that it has replayed.
fn unblock_source(
    view: &MemberView,
    target: Epoch,
    seal: &SealReport,
    standby: &Standby,
) -> Option<MemberVerdict> {
    let wanted = view.state.fast_forward.as_ref()?;
    let is_source = wanted.target == target && wanted.from == *view.me;
    let can_send_all = standby.end_of_wal() >= seal.end;
    (is_source && standby.replay_is_held && !can_send_all).then(|| replay_everything(target))
}

/// Lifts a replay pause or apply delay.
pub(crate) fn replay_everything(epoch: Epoch) -> MemberVerdict {
    act(
        Action::ReplayEverything { epoch },
        Reason::ReplayEverything(epoch),
    )
}

/// Fetches missing WAL if the leader chose this member and another one is ahead. Both must be
/// sealed for the same epoch, and this member seals again afterwards.
fn fast_forward(
    view: &MemberView,
    target: Epoch,
    seal: &SealReport,
    standby: &Standby,
) -> Option<MemberVerdict> {
    let wanted = view.state.fast_forward.as_ref().filter(|wanted| {
        wanted.target == target
            && wanted.member == *view.me
            && Some(wanted.incarnation) == view.durable.incarnation
    })?;
    let is_done = (seal.timeline, seal.end) == (wanted.timeline, wanted.until);
    let is_on_line = is_wal_prefix(
        &view.state.ledger,
        (seal.timeline, seal.end),
        (wanted.timeline, wanted.until),
    );
    if is_done || !is_on_line || crate::cluster::cancel::is_lost(view, &wanted.from) {
        return None;
    }
    // A standby requests more WAL only after replaying what it has.
    if standby.replay_is_held {
        return Some(replay_everything(target));
    }
    Some(act(
        Action::FastForward {
            from: wanted.from.clone(),
            target,
            timeline: wanted.timeline,
            until: wanted.until,
        },
        Reason::FastForward(wanted.member.clone(), wanted.from.clone()),
    ))
}

/// The seal of a running standby, once it is detached and has replayed all its WAL.
pub fn seal_of_standby(
    me: &MemberName,
    durable: &DurableState,
    standby: &Standby,
) -> Option<SealReport> {
    let incarnation = durable.incarnation?;
    let is_detached = standby.follows.is_none() && standby.receiver.is_none();
    (is_detached && standby.at_end_of_wal).then(|| SealReport {
        member: me.clone(),
        incarnation,
        target: durable.min_epoch,
        timeline: standby.timeline,
        end: standby.verified_end(),
        is_running: true,
    })
}

/// The epoch that the old primary of a switchover may promise while PostgreSQL is being killed. That is
/// its next step in any case, and a promise alone is no seal.
pub fn promise_during_fence(state: &ClusterState, me: &MemberName) -> Option<Epoch> {
    let ended = state.own_epoch_state()?;
    (ended.holder == *me && ended.ended_because == Some(Cause::Switchover))
        .then(|| ended.epoch.next())
}
