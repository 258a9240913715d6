//! State that the member loop keeps between iterations. None of it needs to survive a restart.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::decide::member::UpgradeStep;
use cluster_core::decide::member::pause::PauseGuard;
use cluster_core::decide::member::retry::Retries;
use cluster_core::decide::member::seal::seal_of_standby;
use cluster_core::decide::pacing::member_may_idle;
use cluster_core::decide::sync::standby_watch::StandbyWatch;
use cluster_core::decide::{Action, MemberVerdict};
use cluster_core::model::cluster::check::CheckResult;
use cluster_core::model::cluster::lease::{BootTime, LeaseTimes};
use cluster_core::model::cluster::member::SealReport;
use cluster_core::model::cluster::view::{
    ConflictKind, Divergence, DurableState, InsufficientSpace, LoweringRun, ParameterLowering,
    SourceConflict,
};
use cluster_core::model::replication::standby_cluster::RemotePrimary;
use cluster_core::model::replication::sync_standbys::SyncReport;
use cluster_core::model::{
    Cause, ClusterState, Epoch, Lsn, MemberName, PostgresStatus, RequestId, TimelineId,
};
use tokio::time::Instant;

use crate::fencing::lease::now;
use crate::status::model::VerdictLine;

use super::diverged::DivergedCopies;
use super::running::action_name;
use crate::reconcile::actions::ActionOutcome;
use crate::reconcile::actions::promote::PRE_PROMOTE_REFUSED;
use crate::reconcile::background::sync_quorum::QuorumStatus;
use crate::reconcile::observe::Observation;

/// Interval when nothing is happening except client writes.
const NORMAL_INTERVAL: Duration = Duration::from_millis(200);
/// Less WAL than this between two iterations counts as idle: a few commits, including the daemon's
/// own probe each second.
const IDLE_WAL_BYTES: u64 = 16 * 1024;
/// Interval during a state transition.
const FAST_INTERVAL: Duration = Duration::from_millis(10);
/// Interval while an action runs; its completion wakes the loop.
const ACTION_INTERVAL: Duration = Duration::from_millis(40);
/// Interval while a sync quorum change is open, which can last a long time.
pub(crate) const QUORUM_CHANGE_INTERVAL: Duration = Duration::from_millis(30);
/// A cascading source that delivered no WAL is tried again after this time.
const SOURCE_RETRY_DELAY: Duration = Duration::from_secs(60);
/// A clone that ran out of disk space is retried after this time if enough space is now free.
pub(crate) const RETRY_WITH_SPACE: Duration = Duration::from_secs(5);
/// The retry delay if the data volume is still too full; the shortage may have been on another
/// volume.
pub(crate) const RETRY_WITHOUT_SPACE: Duration = Duration::from_secs(60);

/// A standby whose replay is held can seal only by reading its WAL, so a failed read is repeated.
const WAL_READ_RETRY: Duration = Duration::from_secs(2);

/// State kept between iterations.
#[derive(Default)]
pub(crate) struct MemberMemory {
    pub(crate) seal: Option<SealReport>,
    pub(crate) needs_rewind: bool,
    pub(crate) rewind_impossible: bool,
    /// In a standby cluster, why the upstream cannot be followed.
    pub(crate) source_conflict: Option<SourceConflict>,
    /// The failed check that results from it, if any.
    pub(crate) source_check: Option<CheckResult>,
    /// Why this member cannot be promoted.
    pub(crate) promotion_blockers: Vec<String>,
    /// What the conflict is valid for: the source, the standby leader, and whether a handoff is
    /// confirmed.
    conflict_scope: (Option<RemotePrimary>, Option<MemberName>, bool),
    pub(crate) diverged_copies: Arc<DivergedCopies>,
    /// When the end of WAL last could not be read from the files.
    pub(crate) wal_read_failed_at: Option<Instant>,
    pub(crate) prepared: Option<Epoch>,
    pub(crate) drained: Option<(RequestId, Lsn)>,
    pub(crate) done_request: Option<RequestId>,
    pub(crate) last_flush: Option<(TimelineId, Lsn)>,
    pub(crate) system_identifier: Option<u64>,
    pub(crate) verdict: Option<VerdictLine>,
    pub(crate) answered_at: Option<BootTime>,
    /// The last error message, so that a persistent failure is logged only once.
    pub(crate) failure: Option<String>,
    /// When the server log was last searched for a streaming error.
    pub(crate) log_read_at: Option<BootTime>,
    pub(crate) retries: Retries,
    pub(crate) pause: PauseGuard,
    /// The epoch whose `Release` is being proposed.
    pub(crate) releasing: Option<Epoch>,
    /// The epoch that this member relinquished, and the reason.
    pub(crate) relinquished: Option<(Epoch, Cause)>,
    /// When `pre_promote` last refused a promotion.
    pub(crate) refused_at: Option<BootTime>,
    /// The primary was stopped so that lower values can be recorded.
    pub(crate) lowering: Option<ParameterLowering>,
    /// The last clone that ran out of disk space, and when.
    pub(crate) space_shortage: Option<(InsufficientSpace, Instant)>,
    /// A standby that could not be cloned; avoided until a clone from another member succeeds.
    pub(crate) failed_clone_source: Option<MemberName>,
    /// A cascading source that delivered no WAL, and when it was abandoned.
    pub(crate) failed_upstream: Option<(MemberName, Instant)>,
    /// Observations of the standbys while this member is the primary.
    pub(crate) standbys: Option<StandbyWatch>,
    /// The WAL position at the last iteration, and whether it had barely moved since the one
    /// before.
    wal: (Option<Lsn>, bool),
    /// The latest observation and its time; cleared when the server or its files may have changed.
    pub(crate) last_observation: Option<(Instant, Observation)>,
}

impl MemberMemory {
    pub(crate) fn cannot_read_wal(&self) -> bool {
        self.wal_read_failed_at
            .is_some_and(|at| at.elapsed() < WAL_READ_RETRY)
    }

    /// Updates the state from an observation.
    pub(crate) fn update(
        &mut self,
        me: &MemberName,
        observation: &Observation,
        durable: &DurableState,
    ) {
        if observation.answered_at.is_some() {
            self.answered_at = observation.answered_at;
        }
        let wal = wal_of(&observation.postgres);
        self.wal = (
            wal,
            self.wal.0.is_some() == wal.is_some() && moved(self.wal.0, wal) < IDLE_WAL_BYTES,
        );
        // A seal is valid for one promised epoch and one incarnation.
        let is_stale = self.seal.as_ref().is_some_and(|seal| {
            seal.target != durable.min_epoch || Some(seal.incarnation) != durable.incarnation
        });
        if is_stale {
            self.seal = None;
            self.wal_read_failed_at = None;
        }
        match &observation.postgres {
            PostgresStatus::Primary(primary) => {
                self.last_flush = Some((primary.timeline, primary.flushed));
                let epoch = durable.promoted;
                let known = self.standbys.take();
                let known = known.filter(|known| known.belongs_to(epoch, primary));
                let mut standbys =
                    known.unwrap_or_else(|| StandbyWatch::new(epoch, primary, now()));
                standbys.observe(primary, now());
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
                } else if let Some(seal) = seal_of_standby(me, durable, standby) {
                    self.seal = Some(seal);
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

    /// The synchronous replication report; `None` unless the observation and `quorum_status`
    /// describe the same server process.
    pub(crate) fn sync_report(
        &self,
        postgres: &PostgresStatus,
        quorum_status: &QuorumStatus,
        state: &ClusterState,
    ) -> Option<SyncReport> {
        let PostgresStatus::Primary(primary) = postgres else {
            return None;
        };
        let standbys = self.standbys.as_ref()?;
        if !standbys.belongs_to(quorum_status.epoch, primary)
            || quorum_status.started_unix_ms != primary.started_unix_ms
        {
            return None;
        }
        let mut rules = state.live_quorums.iter().rev();
        let newest = rules.find(|quorum| quorum.epoch == quorum_status.epoch);
        Some(SyncReport {
            epoch: quorum_status.epoch,
            started_unix_ms: quorum_status.started_unix_ms,
            given: quorum_status.given,
            proven: quorum_status.proven,
            unusable: None,
            standbys: standbys.standbys(newest, now()),
        })
    }

    /// The cascading source that is currently avoided.
    pub(crate) fn failed_upstream(&self) -> Option<&MemberName> {
        let (source, since) = self.failed_upstream.as_ref()?;
        (since.elapsed() < SOURCE_RETRY_DELAY).then_some(source)
    }

    /// Clears a disk space shortage after a delay, so that the clone is tried again.
    pub(crate) fn expire_space_shortage(&mut self, free_bytes: Option<u64>) {
        let is_retry_due = self.space_shortage.is_some_and(|(shortage, since)| {
            let fits = free_bytes.is_some_and(|free| free >= shortage.needs_bytes);
            since.elapsed()
                >= if fits {
                    RETRY_WITH_SPACE
                } else {
                    RETRY_WITHOUT_SPACE
                }
        });
        if is_retry_due {
            self.space_shortage = None;
        }
    }

    /// Forgets a conflict that was found with another upstream, or before a handoff.
    pub(crate) fn expire_source_conflict(&mut self, state: &ClusterState) {
        let scope = (
            state.settings.standby_cluster.clone(),
            state.standby_leader.clone(),
            state.site.confirmation().is_some(),
        );
        if scope != self.conflict_scope {
            (self.conflict_scope, self.source_conflict) = (scope, None);
        }
    }

    /// Forgets that the upstream was refused, because it no longer answers.
    pub(crate) fn forget_refusal(&mut self) {
        if self.divergence().is_none() {
            self.source_conflict = None;
        }
    }

    pub(crate) fn divergence(&self) -> Option<Divergence> {
        match self.source_conflict?.kind {
            ConflictKind::Diverged(divergence) => Some(divergence),
            ConflictKind::OtherDatabase { .. } | ConflictKind::Behind => None,
        }
    }

    fn set_conflict(&mut self, kind: ConflictKind) {
        let checked_at = now();
        self.source_conflict = Some(SourceConflict { kind, checked_at });
    }

    pub(crate) fn record_outcome(&mut self, done: ActionOutcome) {
        match done {
            ActionOutcome::Plain => {}
            ActionOutcome::Sealed(seal) => self.seal = Some(seal),
            ActionOutcome::NeedsRewind => self.needs_rewind = true,
            ActionOutcome::Conflict(mut kind) => {
                // The same data keeps its copy, and a discard since it was first found applies.
                if let (ConflictKind::Diverged(found), Some(known)) = (&mut kind, self.divergence())
                    && found.end == known.end
                {
                    (found.found_at_index, found.copy) = (known.found_at_index, known.copy);
                }
                self.set_conflict(kind);
            }
            ActionOutcome::ConflictOutdated => self.source_conflict = None,
            ActionOutcome::Copied(copy) => {
                self.diverged_copies.refresh();
                if let Some(known) = self.divergence() {
                    self.set_conflict(ConflictKind::Diverged(Divergence { copy, ..known }));
                }
            }
            ActionOutcome::Rejoined { request } => {
                self.source_conflict = None;
                self.system_identifier = None;
                self.needs_rewind = false;
                self.rewind_impossible = false;
                self.space_shortage = None;
                self.failed_clone_source = None;
                self.seal = None;
                self.last_flush = None;
                if request.is_some() {
                    self.done_request = request;
                }
            }
            ActionOutcome::RewindImpossible => self.rewind_impossible = true,
            ActionOutcome::NoSpace(shortage) => {
                self.space_shortage = Some((shortage, Instant::now()))
            }
            ActionOutcome::Prepared(epoch) => self.prepared = Some(epoch),
            ActionOutcome::Refused(epoch) => {
                self.relinquished = Some((epoch, Cause::from_text(PRE_PROMOTE_REFUSED)));
                self.refused_at = Some(now());
            }
            ActionOutcome::Drained(request, at) => self.drained = Some((request, at)),
            ActionOutcome::Undrained => self.drained = None,
            ActionOutcome::StoppedForRestart(epoch) => self.stopped_for_restart(epoch),
            ActionOutcome::StoppedForDemotion(epoch) => self.stopped_for_demotion(epoch),
            ActionOutcome::StoppedForUpgrade(epoch) => {
                self.relinquished = Some((epoch, Cause::Upgrade))
            }
            ActionOutcome::StoppedToLower(epoch) => {
                self.stopped_for_restart(epoch);
                self.lowering = Some(ParameterLowering {
                    epoch,
                    since: now(),
                    run: LoweringRun::Due,
                });
            }
            ActionOutcome::Lowered(end) => self.lowered(LoweringRun::Recorded(end)),
            ActionOutcome::RequestDone(request) => self.done_request = Some(request),
        }
    }

    /// Records that the primary stopped for a requested restart and did not crash.
    pub(crate) fn stopped_for_restart(&mut self, epoch: Epoch) {
        self.relinquished = Some((epoch, Cause::Restart));
    }

    /// Records that the primary stopped for a demotion, even if that is aborted meanwhile.
    pub(crate) fn stopped_for_demotion(&mut self, epoch: Epoch) {
        self.relinquished = Some((epoch, Cause::DemoteCluster));
    }

    /// Records the result of the run that writes the lowered parameters.
    pub(crate) fn lowered(&mut self, run: LoweringRun) {
        if let Some(lowering) = &mut self.lowering {
            lowering.run = run;
        }
    }

    /// Stores a verdict, and logs it only if it has changed.
    pub(crate) fn record_verdict(&mut self, verdict: &MemberVerdict) {
        let (code, text) = (verdict.reason.code(), verdict.reason.to_string());
        // The running action was logged when it started.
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
        tracing::info!(
            reason = code,
            action = action_name(&verdict.action),
            "{text}"
        );
        self.verdict = Some(VerdictLine {
            rule: "member".to_owned(),
            code: code.to_owned(),
            text,
            since: now(),
        });
    }

    /// Whether this member is waiting for the next confirmed renewal.
    pub(crate) fn waits_for_lease(&self) -> bool {
        self.verdict
            .as_ref()
            .is_some_and(|line| line.code == "waiting-for-lease")
    }

    /// The delay until the next iteration when there is no action to run. `is_awaited`: the paired
    /// site is changing its role, and waits for this one's WAL position.
    pub(crate) fn next_delay(&self, state: &ClusterState, is_awaited: bool) -> Duration {
        let verdict = self.verdict.as_ref().map(|line| line.code.as_str());
        // During a switchover, state changes wake the members that wait; polling would take CPU
        // from those doing the work.
        let is_woken = state.moving_request().is_some()
            && matches!(verdict, Some("sealed" | "serving" | "following"));
        let is_awaited = is_awaited && state.settings.standby_cluster.is_some();
        if is_awaited || !is_woken && !member_may_idle(state, verdict) {
            return FAST_INTERVAL;
        }
        // During a sync quorum change, every flush by a standby matters.
        let is_changing = self.standbys.is_some() && state.live_quorums.len() > 1;
        match self.wal {
            _ if is_changing => QUORUM_CHANGE_INTERVAL,
            (_, true) => idle_interval(state.settings.times()),
            (_, false) => NORMAL_INTERVAL,
        }
    }
}

/// The delay until the next iteration while `action` runs. During a promotion with synchronous
/// replication, activation waits for the standbys to be observed, so poll faster.
pub(crate) fn delay_during(action: &Action, state: &ClusterState) -> Duration {
    match action {
        Action::Promote { .. } if state.live_quorums.iter().any(|rule| rule.k > 0) => FAST_INTERVAL,
        Action::Upgrade(UpgradeStep::Convert | UpgradeStep::Relink) => NORMAL_INTERVAL,
        _ => ACTION_INTERVAL,
    }
}

/// The interval when almost no WAL is written, which halves the cost of an idle cluster. A report
/// stays fresh for four renewal intervals, so two of three may be late.
pub(crate) fn idle_interval(times: LeaseTimes) -> Duration {
    (times.renew * 2).clamp(NORMAL_INTERVAL, NORMAL_INTERVAL * 2)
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
