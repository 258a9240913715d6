//! Rejoining as a standby: follow, rewind or clone. The choice is based on the ledger, never on the
//! output of `pg_rewind`.

use std::time::Duration;

use super::{archive_only, cascade, moved};
use crate::base::durability::Mode;
use crate::base::postgres::{Standby, Stopped};
use crate::base::remote_primary::REMOTE;
use crate::base::wal::ledger::{Relation, primary_that_lost};
use crate::base::{EpochState, Lsn, MemberName, PostgresStatus, TimelineId};
use crate::cluster::action::{Action, MemberVerdict, WalFrom, act, idle};
use crate::cluster::reason::Reason;
use crate::cluster::view::{ConfiguredUpstream, Marker, MemberView};
use crate::features::failover::member::{logins, seal, stall};
use crate::features::planned_work::member::requests;
use crate::features::replication::{cloning, overwrite};
use crate::features::restore;
use crate::features::sites::diverged::keep_earlier;

/// How long a standby tries to stream before a WAL gap is assumed. It first has to replay local
/// WAL, and its report and the primary's are taken at different times. In a standby cluster, the
/// divergence check is repeated after this time.
pub const WAL_GAP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a standby waits for new WAL from the archive before it is cloned, so that a brief
/// repository outage does not cause a full clone.
pub const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The next action towards following the promoted primary of `epoch_state`.
pub fn follow(view: &MemberView, epoch_state: &EpochState) -> MemberVerdict {
    moved::unless_outdated(view, next_step(view, epoch_state))
}

fn next_step(view: &MemberView, epoch_state: &EpochState) -> MemberVerdict {
    if view.durable.min_epoch > epoch_state.epoch {
        return idle(Reason::StaleState(epoch_state.epoch));
    }
    if let Some(verdict) = restore::member::preserve_old_data(view, epoch_state) {
        return verdict;
    }
    if let Some(verdict) = requests::on_request(view, epoch_state) {
        return verdict;
    }
    match view.postgres {
        PostgresStatus::Standby(standby) => running(view, epoch_state, standby),
        PostgresStatus::Stopped(_) if !view.set.is_empty => {
            crate::cluster::action::kill_leftovers()
        }
        PostgresStatus::Stopped(stopped) => stopped_server(view, epoch_state, stopped),
        PostgresStatus::Empty => clone(view, epoch_state, "no data directory"),
        PostgresStatus::Unusable {
            why,
            clone_would_cure: true,
        } => clone(view, epoch_state, why),
        PostgresStatus::Unusable {
            why,
            clone_would_cure: false,
        } => idle(Reason::Unusable(why.clone())),
        // A rewound server becomes consistent only at the LSN its source had reached. Another
        // source may not have that WAL, and startup would never finish. The epoch does not
        // identify the source in a standby cluster, nor across its promotion.
        PostgresStatus::Starting {
            rewound_for: Some(epoch),
            ..
        } if *epoch != epoch_state.epoch || has_other_upstream(view, epoch_state) => {
            let operation = format!("rewind from an earlier upstream in epoch {epoch}");
            act(Action::StopDiverged, Reason::InterruptedWork(operation))
        }
        PostgresStatus::Starting { .. } => idle(Reason::Starting),
        PostgresStatus::Stopping => idle(Reason::Stopping),
        PostgresStatus::Unresponsive { for_ms, .. } => {
            crate::cluster::action::unresponsive(stall::idle_part(view, *for_ms))
        }
        PostgresStatus::Unknown { why } => idle(Reason::StatusUnknown(why.clone())),
        PostgresStatus::Primary(_) => act(
            Action::Fence {
                why: "out of recovery".to_owned(),
            },
            Reason::PrimaryWithoutGrant,
        ),
    }
}

/// Whether PostgreSQL is configured for another server than the holder of `epoch_state`.
fn has_other_upstream(view: &MemberView, epoch_state: &EpochState) -> bool {
    match view.configured_upstream {
        None => false,
        Some(ConfiguredUpstream::Member(member, _)) => {
            *member != epoch_state.holder || moved::has_upstream_moved(view)
        }
        Some(ConfiguredUpstream::Remote(source)) => {
            epoch_state.holder.as_str() != REMOTE
                || view.state.settings.standby_cluster.as_ref() != Some(source)
        }
    }
}

fn clone(view: &MemberView, epoch_state: &EpochState, why: &str) -> MemberVerdict {
    if let Some(reason) = overwrite::obstacle(view, epoch_state) {
        return idle(reason);
    }
    cloning::clone(view, epoch_state, None, why.to_owned())
}

fn relation(
    view: &MemberView,
    timeline: TimelineId,
    end: Lsn,
    epoch_state: &EpochState,
) -> Relation {
    // The ledger does not contain the remote cluster's timelines. History files are compared
    // instead before a standby is attached.
    if view.state.settings.standby_cluster.is_some() {
        return Relation::InHistory;
    }
    view.state
        .ledger
        .relation(timeline, end, epoch_state.timeline)
}

/// The next action of a running standby. Divergence is checked at every start and every epoch
/// change.
fn running(view: &MemberView, epoch_state: &EpochState, standby: &Standby) -> MemberVerdict {
    let is_attached = standby.follows.as_ref().is_some_and(|follows| {
        follows.epoch == epoch_state.epoch
            && cascade::is_source(view, epoch_state, &follows.member)
            && !moved::has_upstream_moved(view)
    });
    if is_attached && standby.has_low_parameter {
        // A restart picks up the higher value, from the configuration or from the control file.
        return act(
            Action::RestartStandby { request: None },
            Reason::ParameterTooLow,
        );
    }
    if is_attached
        && let Some(verdict) = requests::load_slots(view).or_else(|| logins::restart_standby(view))
    {
        return verdict;
    }
    if is_attached {
        // Divergence was checked before attaching, and all WAL replayed since came from the
        // primary.
        return match relation(view, standby.timeline, standby.replayed, epoch_state) {
            Relation::Diverged { fork } if standby.receiver.is_none() => diverged(
                view,
                epoch_state,
                (standby.timeline, standby.replayed),
                fork,
            ),
            Relation::InHistory | Relation::Diverged { .. } | Relation::Unknown => {
                following(view, epoch_state, standby)
            }
        };
    }
    if standby.follows.is_some() || standby.receiver.is_some() {
        return act(
            Action::Detach {
                epoch: epoch_state.epoch,
            },
            Reason::StopReceiving(epoch_state.epoch),
        );
    }
    let Some((timeline, end)) = verified_end_of_wal(view, epoch_state, standby) else {
        return find_end_of_wal(view, epoch_state, standby);
    };
    let relation = relation(view, timeline, end, epoch_state);
    if relation != Relation::InHistory
        && let Some(verdict) = keep_earlier(view, timeline)
    {
        return verdict;
    }
    match relation {
        Relation::InHistory
            if standby.replay_is_held && is_needed_for_commits(view, epoch_state) =>
        {
            seal::replay_everything(epoch_state.epoch)
        }
        Relation::InHistory => {
            let stream = || {
                let to = cascade::source(view, epoch_state);
                let reason = Reason::Follow(to.clone(), epoch_state.epoch);
                attach(to, epoch_state, WalFrom::Primary, reason)
            };
            archive_only::attach(view, epoch_state).unwrap_or_else(stream)
        }
        Relation::Diverged { fork } => diverged(view, epoch_state, (timeline, end), fork),
        Relation::Unknown => clone(
            view,
            epoch_state,
            "its timeline is not in the cluster's history",
        ),
    }
}

/// Whether a new primary in `strict` mode has too few synchronous standbys without this one. A standby
/// starts no WAL receiver while its replay is blocked.
fn is_needed_for_commits(view: &MemberView, epoch_state: &EpochState) -> bool {
    let can_stream = |name: &&MemberName| {
        matches!(
            view.recent(name).map(|report| &report.postgres),
            Some(PostgresStatus::Standby(other)) if !other.replay_is_held || other.receiver.is_some()
        )
    };
    view.state.settings.mode == Mode::Strict
        && !epoch_state.is_activated
        && view.state.live_quorums.last().is_some_and(|rule| {
            let others = rule.set.keys().filter(can_stream).count() as u64;
            rule.set.contains_key(view.me) && others < u64::from(rule.k)
        })
}

/// A diverged standby is stopped to be rewound, unless its WAL proves that a primary was rolled back.
fn diverged(
    view: &MemberView,
    epoch_state: &EpochState,
    end: (TimelineId, Lsn),
    fork: Lsn,
) -> MemberVerdict {
    match primary_that_lost(&view.state.ledger, end, epoch_state.timeline) {
        Some(primary) => idle(Reason::RewindNeedsConsent(primary.clone(), fork)),
        None => act(Action::StopDiverged, Reason::Diverged(fork)),
    }
}

fn attach(
    to: MemberName,
    epoch_state: &EpochState,
    from: WalFrom,
    reason: Reason,
) -> MemberVerdict {
    let action = Action::Attach {
        to,
        epoch: epoch_state.epoch,
        from,
    };
    act(action, reason)
}

/// The next action of an attached standby. If the primary has removed WAL that the standby needs,
/// it falls back to the archive and then to a clone.
fn following(view: &MemberView, epoch_state: &EpochState, standby: &Standby) -> MemberVerdict {
    let changed = archive_only::change(view, epoch_state, standby);
    if let Some(verdict) = changed.or_else(|| cascade::change(view, epoch_state, standby)) {
        return verdict;
    }
    let upstream = standby
        .follows
        .as_ref()
        .map(|follows| follows.member.clone());
    let upstream = upstream.unwrap_or_else(|| epoch_state.holder.clone());
    let follows = || idle(Reason::Following(upstream.clone(), epoch_state.epoch));
    let tries_for = standby.unattached_for_ms.map(Duration::from_millis);
    if view.state.settings.standby_cluster.is_some() {
        let has_timed_out =
            tries_for >= Some(WAL_GAP_TIMEOUT) && !view.state.waits_to_replay(view.me, standby);
        return match (has_timed_out, standby.archive_silent_for_ms) {
            (false, archive) if upstream.as_str() == REMOTE => {
                leave_outdated_source(view, epoch_state, archive.is_some()).unwrap_or_else(follows)
            }
            (false, _) => follows(),
            // Continue from the remote cluster's archive. Histories are compared as soon as the
            // upstream responds.
            (true, Some(_)) => {
                let reason = Reason::NeedsArchive(format!("{upstream} is sending no WAL"));
                attach(upstream, epoch_state, WalFrom::Both, reason)
            }
            // Detach, so that its history is compared with the upstream's before it attaches again.
            (true, None) => act(
                Action::Detach {
                    epoch: epoch_state.epoch,
                },
                Reason::StopReceiving(epoch_state.epoch),
            ),
        };
    }
    let is_streaming = standby.is_streaming();
    let archive = standby.archive_silent_for_ms.map(Duration::from_millis);
    if is_streaming && archive.is_some() {
        // Clear `restore_command`, which could hang the next time the WAL receiver exits.
        let reason = Reason::Follow(upstream.clone(), epoch_state.epoch);
        return attach(upstream, epoch_state, WalFrom::Primary, reason);
    }
    let has_timed_out = tries_for.is_some_and(|tries_for| tries_for >= WAL_GAP_TIMEOUT);
    if is_streaming || !standby.is_out_of_wal || !has_timed_out {
        return follows();
    }
    let end = standby.received.unwrap_or(Lsn::ZERO).max(standby.replayed);
    let oldest = oldest_wal(view, epoch_state).filter(|oldest| end < *oldest);
    let Some(oldest) = oldest.filter(|_| epoch_state.is_activated) else {
        return follows();
    };
    let why = format!("its WAL ends at {end}, but the primary's oldest WAL starts at {oldest}");
    match archive {
        None if view.health.reads_archive() => {
            let reason = Reason::NeedsArchive(why);
            return attach(
                epoch_state.holder.clone(),
                epoch_state,
                WalFrom::Both,
                reason,
            );
        }
        Some(silent_for) if silent_for < ARCHIVE_TIMEOUT => {
            return idle(Reason::NeedsArchive(why));
        }
        Some(_) | None => {}
    }

    clone(view, epoch_state, &why)
}

/// Moves a standby leader to the new hosts, port or slot after `standby_cluster` has changed.
fn leave_outdated_source(
    view: &MemberView,
    epoch_state: &EpochState,
    uses_archive: bool,
) -> Option<MemberVerdict> {
    has_other_upstream(view, epoch_state).then(|| {
        let (source, epoch) = (epoch_state.holder.clone(), epoch_state.epoch);
        let reason = Reason::Follow(source.clone(), epoch);
        // Every attach compares the histories. A detach from the archive would restart the server.
        if uses_archive {
            attach(source, epoch_state, WalFrom::Both, reason)
        } else {
            act(Action::Detach { epoch }, reason)
        }
    })
}

/// The oldest WAL that the primary retains, according to its last report.
fn oldest_wal(view: &MemberView, epoch_state: &EpochState) -> Option<Lsn> {
    match &view.reports.get(&epoch_state.holder)?.report.postgres {
        PostgresStatus::Primary(primary) if primary.timeline == epoch_state.timeline => {
            primary.oldest_wal
        }
        _ => None,
    }
}

/// The end of WAL of a detached standby: where replay ended or, if replay is blocked, the position
/// read from `pg_wal`.
fn verified_end_of_wal(
    view: &MemberView,
    epoch_state: &EpochState,
    standby: &Standby,
) -> Option<(TimelineId, Lsn)> {
    if standby.at_end_of_wal {
        return Some((standby.timeline, standby.verified_end()));
    }
    let read = view.seal.filter(|seal| seal.target == epoch_state.epoch)?;
    standby.replay_is_held.then_some((read.timeline, read.end))
}

/// The next action towards determining the end of WAL.
fn find_end_of_wal(
    view: &MemberView,
    epoch_state: &EpochState,
    standby: &Standby,
) -> MemberVerdict {
    let epoch = epoch_state.epoch;
    if standby.replay_is_held && view.durable.min_epoch < epoch {
        return act(Action::Promise { epoch }, Reason::Promise(epoch));
    }
    seal::read_end_if(standby.replay_is_held, view, epoch)
        .unwrap_or_else(|| idle(Reason::ReadingWal))
}

/// A stopped server is first started without an upstream, because only recovery can determine its
/// end of WAL. A server that was stopped for diverging is rewound.
fn stopped_server(view: &MemberView, epoch_state: &EpochState, stopped: &Stopped) -> MemberVerdict {
    let was_diverged = stopped.clean && stopped.was_in_recovery && view.needs_rewind;
    // A standby cluster acts only on a comparison with the upstream (see `diverged`).
    if !was_diverged || view.state.settings.standby_cluster.is_some() {
        return act(Action::StartSealed, Reason::StartSealed);
    }
    if view.rewind_impossible {
        return clone(view, epoch_state, "pg_rewind is not possible");
    }
    if let Some(reason) = overwrite::obstacle(view, epoch_state) {
        return idle(reason);
    }
    let timeline = stopped
        .min_recovery_timeline
        .unwrap_or(stopped.checkpoint_timeline);
    match relation(view, timeline, stopped.min_recovery_end, epoch_state) {
        // The control file lags behind the diverged WAL records. `pg_rewind` would do nothing, and
        // the next start would replay them again.
        Relation::InHistory => clone(
            view,
            epoch_state,
            "pg_rewind would not detect the divergence",
        ),
        Relation::Diverged { fork } => act(
            Action::Rewind {
                from: epoch_state.holder.clone(),
                epoch: epoch_state.epoch,
            },
            Reason::Rewind(epoch_state.holder.clone(), fork),
        ),
        Relation::Unknown => clone(
            view,
            epoch_state,
            "its timeline is not in the cluster's history",
        ),
    }
}

/// The next action for a data directory with a marker of interrupted work or quarantine. It is
/// never started while the marker exists.
pub fn interrupted(
    view: &MemberView,
    marker: Marker,
    followed: Option<&EpochState>,
) -> MemberVerdict {
    let (operation, reason) = match marker {
        Marker::Initdb => interrupted_work("initdb"),
        Marker::Clone => interrupted_work("clone"),
        Marker::Rewind => interrupted_work("rewind"),
        Marker::Strayed => {
            let operation = "it left recovery without a grant";
            (operation.to_owned(), Reason::Strayed(operation.to_owned()))
        }
    };
    if !view.set.is_empty {
        return act(Action::Fence { why: operation }, reason);
    }
    if marker == Marker::Initdb && view.state.system_identifier.is_none() {
        return if view.state.initializer.as_ref() == Some(view.me) {
            act(Action::Initdb, Reason::RunInitdb)
        } else {
            idle(Reason::NoPrimaryYet)
        };
    }
    match followed.filter(|epoch_state| epoch_state.holder != *view.me) {
        Some(epoch_state) if view.durable.min_epoch <= epoch_state.epoch => {
            // An interrupted reinit continues with the source that it asked for.
            requests::reinit(view, epoch_state)
                .filter(|_| marker == Marker::Clone)
                .unwrap_or_else(|| clone(view, epoch_state, &operation))
        }
        Some(_) | None => idle(reason),
    }
}

fn interrupted_work(operation: &str) -> (String, Reason) {
    let text = format!("{operation} was interrupted");
    (text, Reason::InterruptedWork(operation.to_owned()))
}
