//! Come back as a standby: follow, rewind or clone, chosen from the ledger, never from what
//! pg_rewind says [D3].

use std::time::Duration;

use crate::model::ledger::Relation;
use crate::model::postgres::{Standby, Stopped};
use crate::model::settings::Mode;
use crate::model::view::{Marker, MemberView};
use crate::model::{
    Incarnation, Lsn, MemberName, PostgresStatus, Reign, RequestKind, Rule, TimelineId,
};

use super::member::{Action, MemberVerdict, WalFrom, act, idle};
use super::reason::Reason;
use super::{archive_only, cascade, restore, rollback, room, seal};

/// How long a standby tries to stream before a gap in the primary's WAL is believed: what it replays
/// from its own files first takes time, and its report and the primary's are of different moments. In a standby cluster it
/// proves its place anew then.
pub const GAP_PATIENCE: Duration = Duration::from_secs(10);

/// How long a standby asks an archive that has nothing new for it before it is cloned: a repository that is away for a
/// moment must not cost a copy of everything. Judgement.
pub const ARCHIVE_PATIENCE: Duration = Duration::from_secs(60);

/// The check that fails while a standby cannot rejoin without an operator.
pub const REJOIN_CHECK: &str = "rejoin";

/// Follows the promoted holder of `reign`.
pub fn follow(view: &MemberView, reign: &Reign) -> MemberVerdict {
    if view.durable.min_epoch > reign.epoch {
        return idle(Reason::StaleTruth(reign.epoch));
    }
    if let Some(verdict) = restore::keep(view, reign) {
        return verdict;
    }
    if let Some(verdict) = on_request(view, reign) {
        return verdict;
    }
    match view.postgres {
        PostgresStatus::Standby(standby) => running(view, reign, standby),
        PostgresStatus::Stopped(_) if !view.set.is_empty => super::member::leftovers(),
        PostgresStatus::Stopped(stopped) => stopped_server(view, reign, stopped),
        PostgresStatus::Empty => clone(view, reign, "no data yet"),
        PostgresStatus::Unusable {
            why,
            clone_would_cure: true,
        } => clone(view, reign, why),
        PostgresStatus::Unusable {
            why,
            clone_would_cure: false,
        } => idle(Reason::Unusable(why.clone())),
        // It is consistent only with what its source had written by the end of the rewind. A later
        // primary may never have got that; then it would start for ever.
        PostgresStatus::Starting {
            rewound_for: Some(epoch),
            ..
        } if *epoch != reign.epoch => {
            let what = format!("rewind from the primary of epoch {epoch}");
            act(Action::StopDiverged, Reason::InterruptedWork(what))
        }
        PostgresStatus::Starting { .. } => idle(Reason::Starting),
        PostgresStatus::Stopping => idle(Reason::Stopping),
        PostgresStatus::Unresponsive { for_ms, .. } => super::member::unresponsive(*for_ms),
        PostgresStatus::Unknown { why } => idle(Reason::CannotTell(why.clone())),
        PostgresStatus::Primary(_) => act(
            Action::Fence {
                why: "out of recovery".to_owned(),
            },
            Reason::PrimaryWithoutGrant,
        ),
    }
}

/// A clone that was asked for, and nothing else that was.
pub(super) fn reinit(view: &MemberView, reign: &Reign) -> Option<MemberVerdict> {
    on_request(view, reign).filter(|verdict| matches!(verdict.action, Action::Clone { .. }))
}

/// The oldest open request for this standby, unless it is carried out: then the next one waits until its
/// end is recorded. A member tells of one, the last; two would be carried out in turn for ever while the
/// leader waits for something else, and a standby that is restarted again and again confirms nothing.
fn on_request(view: &MemberView, reign: &Reign) -> Option<MemberVerdict> {
    let request = view.state.next_request_of(view.me)?;
    if view.done_request == Some(&request.id) {
        return None;
    }
    let id = request.id.clone();
    let text = format!("{} by {}", request.kind.verb(), request.by);
    match &request.kind {
        // Without a server there is nothing to restart: the ordinary rules bring one up first, and
        // deal with whatever an earlier life of this daemon has left.
        RequestKind::Restart { .. } if has_server(view) => {
            if confirms(view, reign) && !view.state.is_spared(view.me) {
                let text = format!("{text}, once no commit waits for this member");
                return Some(idle(Reason::OnRequest(text)));
            }
            Some(act(
                Action::RestartStandby { request: Some(id) },
                Reason::OnRequest(text),
            ))
        }
        RequestKind::Reload { .. } => {
            Some(act(Action::Reload { request: id }, Reason::OnRequest(text)))
        }
        RequestKind::Reinit { .. } if may_copy(view, reign) => {
            // Without a source the old copy keeps following the primary.
            Some(room::clone(view, reign, Some(id), text))
                .filter(|verdict| !matches!(verdict.reason, Reason::CorruptSource(_)))
        }
        RequestKind::Restart { .. }
        | RequestKind::Reinit { .. }
        | RequestKind::Switchover { .. }
        | RequestKind::Failover { .. }
        | RequestKind::RestartPending => None,
    }
}

/// It streams in this epoch: the leader can take it out of the rule and let others confirm.
fn confirms(view: &MemberView, reign: &Reign) -> bool {
    let PostgresStatus::Standby(standby) = view.postgres else {
        return false;
    };
    let follows = standby.follows.as_ref();
    follows.is_some_and(|it| it.epoch == reign.epoch)
        && standby.receiver.as_ref().is_some_and(|it| it.is_streaming)
}

fn has_server(view: &MemberView) -> bool {
    matches!(
        view.postgres,
        PostgresStatus::Standby(_) | PostgresStatus::Unresponsive { .. }
    )
}

/// Whether data here may be replaced by what this primary has: once it is activated. In `strict` also
/// before, when nobody is named who could confirm its start: it waits for this very copy then, it has
/// every acknowledged write (its Grant blocked every live rule), and until it is activated nobody is
/// promoted who might lack one. Who was named with data that is gone since cannot confirm; nor can this
/// member, if it is named: it asks because what it has is not the primary's.
pub(super) fn may_copy(view: &MemberView, reign: &Reign) -> bool {
    let of_epoch = |rule: &&Rule| rule.epoch == reign.epoch;
    let newest = view.state.live_rules.iter().rev().find(of_epoch);
    let can_confirm = |(name, life): &(&MemberName, &Incarnation)| {
        let member = view.state.members.get(*name);
        *name != view.me && member.is_some_and(|member| member.incarnation == Some(**life))
    };
    let waits_for_anybody = newest.is_some_and(|rule| {
        (rule.set.iter().filter(can_confirm).count() as u64) < u64::from(rule.k)
    });
    reign.is_activated || view.state.settings.mode == Mode::Strict && waits_for_anybody
}

fn clone(view: &MemberView, reign: &Reign, why: &str) -> MemberVerdict {
    if !may_copy(view, reign) {
        return idle(Reason::WaitingForActivation(reign.epoch));
    }
    room::clone(view, reign, None, why.to_owned())
}

fn relation(view: &MemberView, timeline: TimelineId, end: Lsn, reign: &Reign) -> Relation {
    // The other cluster's timelines are in no ledger here: its history files are compared before a standby is attached.
    if view.state.settings.standby_cluster.is_some() {
        return Relation::OnLine;
    }
    view.state.ledger.relation(timeline, end, reign.timeline)
}

/// A running standby: provenance is checked at every start and every epoch change
/// [model-durability H2].
fn running(view: &MemberView, reign: &Reign, standby: &Standby) -> MemberVerdict {
    let follows_it = standby.follows.as_ref().is_some_and(|follows| {
        follows.epoch == reign.epoch && cascade::is_source(view, reign, &follows.member)
    });
    if follows_it && standby.has_too_little {
        // Its own configuration has more by now, or its control file says how much it must be [X23].
        return act(Action::RestartStandby { request: None }, Reason::TooLittle);
    }
    if follows_it {
        // Checked before it was attached; what it replays since then comes from the primary.
        return match relation(view, standby.timeline, standby.replayed, reign) {
            Relation::Diverged { fork } if standby.receiver.is_none() => {
                diverged(view, reign, (standby.timeline, standby.replayed), fork)
            }
            Relation::OnLine | Relation::Diverged { .. } | Relation::Unknown => {
                following(view, reign, standby)
            }
        };
    }
    if standby.follows.is_some() || standby.receiver.is_some() {
        return act(
            Action::Detach { epoch: reign.epoch },
            Reason::StopReceiving(reign.epoch),
        );
    }
    let Some((timeline, end)) = proven_place(view, reign, standby) else {
        return prove_place(view, reign, standby);
    };
    match relation(view, timeline, end, reign) {
        Relation::OnLine if standby.replay_is_held && is_needed_for_commits(view, reign) => {
            seal::replay_everything(reign.epoch)
        }
        Relation::OnLine => {
            let stream = || {
                let to = cascade::source(view, reign);
                let reason = Reason::Follow(to.clone(), reign.epoch);
                attach(to, reign, WalFrom::Primary, reason)
            };
            archive_only::attach(view, reign).unwrap_or_else(stream)
        }
        Relation::Diverged { fork } => diverged(view, reign, (timeline, end), fork),
        Relation::Unknown => clone(view, reign, "its timeline is not the cluster's"),
    }
}

/// Whether a new primary in `strict` mode has too few synchronous standbys without this one. A standby
/// starts no WAL receiver while its replay is blocked.
fn is_needed_for_commits(view: &MemberView, reign: &Reign) -> bool {
    let can_stream = |name: &&MemberName| {
        let seen = view.reports.get(*name);
        let seen = seen.filter(|seen| *name != view.me && seen.age <= view.times.lease);
        matches!(
            seen.map(|seen| &seen.report.postgres),
            Some(PostgresStatus::Standby(other)) if !other.replay_is_held || other.receiver.is_some()
        )
    };
    view.state.settings.mode == Mode::Strict
        && !reign.is_activated
        && view.state.live_rules.last().is_some_and(|rule| {
            let others = rule.set.keys().filter(can_stream).count() as u64;
            rule.set.contains_key(view.me) && others < u64::from(rule.k)
        })
}

/// A diverged standby is stopped to be rewound, unless its WAL proves that a primary was rolled back.
fn diverged(view: &MemberView, reign: &Reign, end: (TimelineId, Lsn), fork: Lsn) -> MemberVerdict {
    match rollback::primary_that_lost(&view.state.ledger, end, reign.timeline) {
        Some(primary) => idle(Reason::RewindNeedsConsent(primary.clone(), fork)),
        None => act(Action::StopDiverged, Reason::Diverged(fork)),
    }
}

fn attach(to: MemberName, reign: &Reign, from: WalFrom, reason: Reason) -> MemberVerdict {
    let action = Action::Attach {
        to,
        epoch: reign.epoch,
        from,
    };
    act(action, reason)
}

/// Attached, and on the primary's line. Left so for ever when the primary has dropped WAL that this
/// standby never got: the archive may have it, else only a new copy helps.
fn following(view: &MemberView, reign: &Reign, standby: &Standby) -> MemberVerdict {
    let changed = archive_only::change(view, reign, standby);
    if let Some(verdict) = changed.or_else(|| cascade::change(view, reign, standby)) {
        return verdict;
    }
    let upstream = standby.follows.as_ref().map(|it| it.member.clone());
    let upstream = upstream.unwrap_or_else(|| reign.holder.clone());
    let follows = || idle(Reason::Following(upstream.clone(), reign.epoch));
    let tries_for = standby.unattached_for_ms.map(Duration::from_millis);
    if view.state.settings.standby_cluster.is_some() {
        let tried_enough = tries_for.is_some_and(|tries_for| tries_for >= GAP_PATIENCE);
        return match (tried_enough, standby.archive_silent_for_ms) {
            (false, _) => follows(),
            // It goes on with what the other cluster has archived, and its line is compared as soon as that one answers.
            (true, Some(_)) => {
                let reason = Reason::AsksArchive(format!(
                    "{upstream} sends it nothing, the archive is asked"
                ));
                attach(upstream, reign, WalFrom::Both, reason)
            }
            // Its line is compared with the upstream's before it is attached again.
            (true, None) => act(
                Action::Detach { epoch: reign.epoch },
                Reason::StopReceiving(reign.epoch),
            ),
        };
    }
    let is_streaming = standby.receiver.as_ref().is_some_and(|it| it.is_streaming);
    let archive = standby.archive_silent_for_ms.map(Duration::from_millis);
    if is_streaming && archive.is_some() {
        // When its receiver ends next, nothing may be asked that could hang.
        let reason = Reason::Follow(upstream.clone(), reign.epoch);
        return attach(upstream, reign, WalFrom::Primary, reason);
    }
    let tried_enough = tries_for.is_some_and(|tries_for| tries_for >= GAP_PATIENCE);
    if is_streaming || !standby.is_out_of_wal || !tried_enough {
        return follows();
    }
    let end = standby.received.unwrap_or(Lsn::ZERO).max(standby.replayed);
    let oldest = oldest_wal(view, reign).filter(|oldest| end < *oldest);
    let Some(oldest) = oldest.filter(|_| reign.is_activated) else {
        return follows();
    };
    let why = format!("its WAL ends at {end}, and the primary keeps WAL from {oldest} on only");
    match archive {
        None if view.health.reads_archive() => {
            let reason = Reason::AsksArchive(why);
            return attach(reign.holder.clone(), reign, WalFrom::Both, reason);
        }
        Some(silent_for) if silent_for < ARCHIVE_PATIENCE => {
            return idle(Reason::AsksArchive(why));
        }
        Some(_) | None => {}
    }
    // What is here may be the only other copy of a write that was acknowledged.
    let mut rules = view.state.live_rules.iter();
    if rules.any(|rule| rule.set.contains_key(view.me)) {
        return follows();
    }
    clone(view, reign, &why)
}

/// Since where the holder of `reign` keeps WAL, as it told lately.
fn oldest_wal(view: &MemberView, reign: &Reign) -> Option<Lsn> {
    match &view.reports.get(&reign.holder)?.report.postgres {
        PostgresStatus::Primary(primary) if primary.timeline == reign.timeline => {
            primary.oldest_wal
        }
        _ => None,
    }
}

/// Where the WAL of a standby that follows nobody ends: where its replay has come to an end, else, while
/// replay is held back, what was read from its files.
fn proven_place(view: &MemberView, reign: &Reign, standby: &Standby) -> Option<(TimelineId, Lsn)> {
    if standby.at_end_of_wal {
        return Some((standby.timeline, standby.proven_end()));
    }
    let read = view.seal.filter(|seal| seal.target == reign.epoch)?;
    standby.replay_is_held.then_some((read.timeline, read.end))
}

/// What has to be done to know it.
fn prove_place(view: &MemberView, reign: &Reign, standby: &Standby) -> MemberVerdict {
    let epoch = reign.epoch;
    if standby.replay_is_held && view.durable.min_epoch < epoch {
        return act(Action::Promise { epoch }, Reason::Promise(epoch));
    }
    seal::held(view, epoch, standby).unwrap_or_else(|| idle(Reason::ReadingWal))
}

/// A stopped server is started sealed first: only recovery can say where its WAL ends. One that was
/// stopped because it had diverged is rewound.
fn stopped_server(view: &MemberView, reign: &Reign, stopped: &Stopped) -> MemberVerdict {
    let was_diverged = stopped.clean && stopped.was_in_recovery && view.needs_rewind;
    if !was_diverged {
        return act(Action::StartSealed, Reason::StartSealed);
    }
    if view.rewind_impossible {
        return clone(view, reign, "a rewind is not possible");
    }
    if !may_copy(view, reign) {
        return idle(Reason::WaitingForActivation(reign.epoch));
    }
    let timeline = stopped
        .min_recovery_timeline
        .unwrap_or(stopped.checkpoint_timeline);
    if view.state.settings.standby_cluster.is_some() {
        return clone(view, reign, "its WAL has left the other cluster's line");
    }
    match relation(view, timeline, stopped.min_recovery_end, reign) {
        // The control file lags: the records that left the line lie only in WAL files. pg_rewind
        // would see no need and leave them, and the next start would replay them again.
        Relation::OnLine => clone(view, reign, "pg_rewind would not see that it has diverged"),
        Relation::Diverged { fork } => act(
            Action::Rewind {
                from: reign.holder.clone(),
                epoch: reign.epoch,
            },
            Reason::Rewind(reign.holder.clone(), fork),
        ),
        Relation::Unknown => clone(view, reign, "its timeline is not the cluster's"),
    }
}

/// An interrupted step: the directory is never started with its marker [D4].
pub fn interrupted(view: &MemberView, marker: Marker) -> MemberVerdict {
    let (what, reason) = match marker {
        Marker::Initdb => interrupted_work("initdb"),
        Marker::Clone => interrupted_work("clone"),
        Marker::Rewind => interrupted_work("rewind"),
        Marker::Strayed => {
            let what = "it was out of recovery without a grant";
            (what.to_owned(), Reason::Strayed(what.to_owned()))
        }
    };
    if !view.set.is_empty {
        return act(Action::Fence { why: what }, reason);
    }
    if marker == Marker::Initdb && view.state.system_identifier.is_none() {
        return if view.state.initializer.as_ref() == Some(view.me) {
            act(Action::Initdb, Reason::MakeFirstData)
        } else {
            idle(Reason::NoPrimaryYet)
        };
    }
    match view
        .state
        .followable()
        .filter(|reign| reign.holder != *view.me)
    {
        Some(reign) if view.durable.min_epoch <= reign.epoch => clone(view, reign, &what),
        Some(_) | None => idle(reason),
    }
}

fn interrupted_work(what: &str) -> (String, Reason) {
    let text = format!("work was interrupted: {what}");
    (text, Reason::InterruptedWork(what.to_owned()))
}
