//! What the member's loop remembers from one turn to the next; nothing here must survive a restart.

use std::time::Duration;

use cluster_core::decide::MemberVerdict;
use cluster_core::decide::pace::member_may_rest;
use cluster_core::decide::pause::PauseGuard;
use cluster_core::decide::retry::Retries;
use cluster_core::decide::standby_watch::StandbyWatch;
use cluster_core::model::confirmation::SyncReport;
use cluster_core::model::lease::{LeaseTimes, Moment};
use cluster_core::model::member::SealReport;
use cluster_core::model::view::{Durable, Lowering, LoweringRun, NoRoom};
use cluster_core::model::{
    ClusterState, Epoch, Lsn, MemberName, PostgresStatus, RequestId, RequestKind, TimelineId,
};
use tokio::time::Instant;

use crate::board::VerdictLine;
use crate::lease::now;

use super::act::Done;
use super::observe::Observation;
use super::promoting::REFUSED;
use super::rule_keeper::Kept;

/// A look this often when nothing happens but clients' writes.
const CALM: Duration = Duration::from_millis(200);
/// So much WAL between two looks is as good as none. Judgement: a few commits, one of them the daemon's own each second.
const LITTLE: u64 = 16 * 1024;
/// A look this often while something is under way.
pub(super) const BRISK: Duration = Duration::from_millis(10);
/// A look this often while an action runs that nobody looks into: its end is told.
pub(super) const WORKING: Duration = Duration::from_millis(40);
/// A look this often while a rule change is open; it may stay open for long.
pub(super) const CHANGING: Duration = Duration::from_millis(30);
/// A standby that gave another one no WAL is asked again after this.
const SOURCE_AGAIN: Duration = Duration::from_secs(60);
/// A clone that did not fit is tried again after this where there is more room by now.
pub(super) const TRY_ROOM: Duration = Duration::from_secs(5);
/// The same where the data volume shows no more room: another volume may.
pub(super) const TRY_NO_ROOM: Duration = Duration::from_secs(60);

/// After its program refused a promotion this member is not chosen for so long. Judgement: every other one has been asked
/// by then; with nobody else it is asked again.
const ASK_AGAIN: Duration = Duration::from_secs(10);

/// A standby whose replay is held can seal only by reading its WAL, so a failed read is repeated.
const WAL_READ_RETRY: Duration = Duration::from_secs(2);

/// What is remembered between turns.
#[derive(Default)]
pub(super) struct Memory {
    pub(super) seal: Option<SealReport>,
    pub(super) needs_rewind: bool,
    pub(super) rewind_impossible: bool,
    /// When the end of WAL last could not be read from the files.
    pub(super) wal_read_failed_at: Option<Instant>,
    pub(super) prepared: Option<Epoch>,
    pub(super) drained: Option<(RequestId, Lsn)>,
    pub(super) done_request: Option<RequestId>,
    pub(super) last_flush: Option<(TimelineId, Lsn)>,
    pub(super) system_identifier: Option<u64>,
    pub(super) verdict: Option<VerdictLine>,
    pub(super) answered_at: Option<Moment>,
    /// The last failure's words, so that a lasting one is logged once.
    pub(super) failure: Option<String>,
    /// When the server log was last searched for a streaming error.
    pub(super) log_read_at: Option<Moment>,
    pub(super) retries: Retries,
    pub(super) pause: PauseGuard,
    /// The epoch whose Release is on its way to the leader.
    pub(super) releasing: Option<Epoch>,
    /// The epoch that was given back by a fence, and why.
    pub(super) gave_up: Option<(Epoch, String)>,
    /// When the operator's program last did not want a promotion.
    pub(super) refused_at: Option<Instant>,
    /// The primary was stopped so that lower values can be recorded.
    pub(super) lowering: Option<Lowering>,
    /// A clone did not fit, and when that was.
    pub(super) no_room: Option<(NoRoom, Instant)>,
    /// A standby of whom no clone could be made, until one was made of somebody else.
    pub(super) spent_donor: Option<MemberName>,
    /// The standby that was to give this one WAL and gave none, and when it was left.
    pub(super) spent_source: Option<(MemberName, Instant)>,
    /// What was seen of the standbys, while PostgreSQL is a primary here.
    pub(super) standbys: Option<StandbyWatch>,
    /// How far WAL had come at the newest look, and whether it was hardly less at the one before.
    wal: (Option<Lsn>, bool),
    /// The newest look and when it was, until something is done to the server or to its files.
    pub(super) last_look: Option<(Instant, Observation)>,
}

impl Memory {
    pub(super) fn cannot_read_wal(&self) -> bool {
        self.wal_read_failed_at
            .is_some_and(|at| at.elapsed() < WAL_READ_RETRY)
    }

    /// Takes over what a look proves.
    pub(super) fn learn(&mut self, me: &MemberName, looked: &Observation, durable: &Durable) {
        if looked.answered_at.is_some() {
            self.answered_at = looked.answered_at;
        }
        let wal = wal_of(&looked.postgres);
        self.wal = (
            wal,
            self.wal.0.is_some() == wal.is_some() && moved(self.wal.0, wal) < LITTLE,
        );
        // A seal is for one promise and one life of the directory.
        let is_void = self.seal.as_ref().is_some_and(|seal| {
            seal.target != durable.min_epoch || Some(seal.incarnation) != durable.incarnation
        });
        if is_void {
            self.seal = None;
            self.wal_read_failed_at = None;
        }
        match &looked.postgres {
            PostgresStatus::Primary(primary) => {
                self.last_flush = Some((primary.timeline, primary.flushed));
                let epoch = durable.promoted;
                let known = self.standbys.take();
                let known = known.filter(|known| known.is_of(epoch, primary));
                let mut standbys =
                    known.unwrap_or_else(|| StandbyWatch::new(epoch, primary, now()));
                standbys.look(primary, now());
                self.standbys = Some(standbys);
                self.seal = None;
                self.wal_read_failed_at = None;
            }
            PostgresStatus::Standby(standby) => {
                self.standbys = None;
                self.prepared = None;
                self.drained = None;
                if standby.follows.is_some() || standby.receiver.is_some() {
                    self.seal = None;
                    self.needs_rewind = false;
                    self.rewind_impossible = false;
                } else if standby.at_end_of_wal
                    && let Some(incarnation) = durable.incarnation
                {
                    self.seal = Some(SealReport {
                        member: me.clone(),
                        incarnation,
                        target: durable.min_epoch,
                        timeline: standby.timeline,
                        end: standby.proven_end(),
                        is_running: true,
                    });
                }
            }
            PostgresStatus::Stopped(_)
            | PostgresStatus::Stopping
            | PostgresStatus::Empty
            | PostgresStatus::Unusable { .. } => {
                if let Some(seal) = &mut self.seal {
                    seal.is_running = false;
                }
                self.standbys = None;
                self.prepared = None;
                self.drained = None;
            }
            PostgresStatus::Unknown { .. }
            | PostgresStatus::Starting { .. }
            | PostgresStatus::Unresponsive { .. } => {}
        }
    }

    /// What is told of commits and who confirms them; only together with what the keeper knows of
    /// the very same server process.
    pub(super) fn sync_report(
        &self,
        postgres: &PostgresStatus,
        kept: &Kept,
        state: &ClusterState,
    ) -> Option<SyncReport> {
        let PostgresStatus::Primary(primary) = postgres else {
            return None;
        };
        let standbys = self.standbys.as_ref()?;
        if !standbys.is_of(kept.epoch, primary) || kept.started_unix_ms != primary.started_unix_ms {
            return None;
        }
        let mut rules = state.live_rules.iter().rev();
        let newest = rules.find(|rule| rule.epoch == kept.epoch);
        Some(SyncReport {
            epoch: kept.epoch,
            started_unix_ms: kept.started_unix_ms,
            given: kept.given,
            proven: kept.proven,
            unusable: None,
            standbys: standbys.standbys(newest, now()),
        })
    }

    /// For so long others are asked first.
    pub(super) fn was_refused(&self) -> bool {
        self.refused_at.is_some_and(|at| at.elapsed() < ASK_AGAIN)
    }

    /// The standby that is not asked for WAL yet.
    pub(super) fn spent_source(&self) -> Option<&MemberName> {
        let (source, since) = self.spent_source.as_ref()?;
        (since.elapsed() < SOURCE_AGAIN).then_some(source)
    }

    /// Whether it fits by now is found out by trying.
    pub(super) fn forget_no_room(&mut self, free_bytes: Option<u64>) {
        let is_over = self.no_room.is_some_and(|(room, since)| {
            let fits = free_bytes.is_some_and(|free| free >= room.needs_bytes);
            since.elapsed() >= if fits { TRY_ROOM } else { TRY_NO_ROOM }
        });
        if is_over {
            self.no_room = None;
        }
    }

    pub(super) fn take(&mut self, done: Done) {
        match done {
            Done::Plain => {}
            Done::Sealed(seal) => self.seal = Some(seal),
            Done::NeedsRewind => self.needs_rewind = true,
            Done::Rejoined { request } => {
                self.system_identifier = None;
                self.needs_rewind = false;
                self.rewind_impossible = false;
                self.no_room = None;
                self.spent_donor = None;
                self.seal = None;
                self.last_flush = None;
                if request.is_some() {
                    self.done_request = request;
                }
            }
            Done::RewindImpossible => self.rewind_impossible = true,
            Done::NoRoom(room) => self.no_room = Some((room, Instant::now())),
            Done::Prepared(epoch) => self.prepared = Some(epoch),
            Done::Refused(epoch) => {
                self.gave_up = Some((epoch, REFUSED.to_owned()));
                self.refused_at = Some(Instant::now());
            }
            Done::Drained(request, at) => self.drained = Some((request, at)),
            Done::Undrained => self.drained = None,
            Done::StoppedForRestart(epoch) => self.stopped_for_restart(epoch),
            Done::StoppedToLower(epoch) => {
                self.stopped_for_restart(epoch);
                self.lowering = Some(Lowering {
                    epoch,
                    since: now(),
                    run: LoweringRun::Due,
                });
            }
            Done::Lowered(end) => self.lowered(LoweringRun::Recorded(end)),
            Done::RequestDone(request) => self.done_request = Some(request),
        }
    }

    /// It has not crashed: an operator asked for a restart.
    pub(super) fn stopped_for_restart(&mut self, epoch: Epoch) {
        let restart = RequestKind::RESTART;
        self.gave_up = Some((epoch, restart.to_owned()));
    }

    /// How the run ended that records lower values.
    pub(super) fn lowered(&mut self, run: LoweringRun) {
        if let Some(lowering) = &mut self.lowering {
            lowering.run = run;
        }
    }

    /// A verdict is logged when it changes, not each turn.
    pub(super) fn note_verdict(&mut self, verdict: &MemberVerdict) {
        let (code, text) = (verdict.reason.code(), verdict.reason.to_string());
        // What it is busy with was logged when it began.
        if code == "busy" && self.verdict.is_some() {
            return;
        }
        let is_same = self.verdict.as_ref().is_some_and(|line| line.code == code);
        if is_same {
            if let Some(line) = &mut self.verdict {
                line.text = text;
            }
            return;
        }
        tracing::info!(reason = code, action = ?verdict.action, "{text}");
        self.verdict = Some(VerdictLine {
            rule: "member".to_owned(),
            code: code.to_owned(),
            text,
            since: now(),
        });
    }

    /// Whether the next confirmed renewal is what this member waits for.
    pub(super) fn waits_for_lease(&self) -> bool {
        self.verdict
            .as_ref()
            .is_some_and(|line| line.code == "waiting-for-lease")
    }

    /// How soon to look again when nothing is to be done.
    pub(super) fn pace(&self, state: &ClusterState) -> Duration {
        let verdict = self.verdict.as_ref().map(|line| line.code.as_str());
        // In a hand-over whoever waits for the truth is woken by it, and looks would take the processor from those at work.
        let is_woken = state.moving_request().is_some()
            && matches!(verdict, Some("sealed" | "serving" | "following"));
        if !is_woken && !member_may_rest(state, verdict) {
            return BRISK;
        }
        // Who confirms commits here is being changed: every flush that a standby shows is news.
        let is_changing = self.standbys.is_some() && state.live_rules.len() > 1;
        match self.wal {
            _ if is_changing => CHANGING,
            (_, true) => unhurried(state.settings.times()),
            (_, false) => CALM,
        }
    }
}

/// A look this often where hardly any WAL is written: an idle cluster costs half as much. A report stays fresh for four
/// renewals, so that two of three may be late.
pub(super) fn unhurried(times: LeaseTimes) -> Duration {
    (times.renew * 2).clamp(CALM, CALM * 2)
}

fn moved(before: Option<Lsn>, now: Option<Lsn>) -> u64 {
    before
        .unwrap_or_default()
        .bytes_behind(now.unwrap_or_default())
}

fn wal_of(postgres: &PostgresStatus) -> Option<Lsn> {
    match postgres {
        PostgresStatus::Primary(primary) => Some(primary.flushed),
        PostgresStatus::Standby(standby) => standby.received.max(Some(standby.replayed)),
        _ => None,
    }
}
