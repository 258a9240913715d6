//! What a member's control loop remembers between decisions. The daemon and the simulation share it.
//! None of it needs to survive a restart.

use std::collections::BTreeMap;
use std::time::Duration;

use super::action::{Action, MemberVerdict};
use super::member::decide_member;
use super::outcome::{ActionOutcome, FailedAt, PRE_PROMOTE_REFUSED};
use super::reason::Reason;
use super::report::{Health, LongOperation, ReceivedReport};
use super::retry::Retries;
use super::state::ClusterState;
use super::view::{
    ConfiguredUpstream, ConflictKind, Divergence, DurableState, InsufficientSpace, MemberView,
    ProcessSet, SourceConflict,
};
use crate::base::lease::{BootTime, Holder};
use crate::base::remote_primary::RemotePrimary;
use crate::base::{
    Cause, Epoch, Lsn, MemberName, PostgresStatus, RequestId, SealReport, TimelineId,
};
use crate::features::failover::member::seal::seal_of_standby;
use crate::features::failover::member::stall;
use crate::features::planned_work::member::pause::PauseGuard;

/// A cascading source that delivered no WAL is tried again after this time.
const SOURCE_RETRY_DELAY: Duration = Duration::from_secs(60);
/// A clone that ran out of disk space is retried after this time if enough space is now free.
const RETRY_WITH_SPACE: Duration = Duration::from_secs(5);
/// The retry delay if the data volume is still too full; the shortage may have been on another
/// volume.
const RETRY_WITHOUT_SPACE: Duration = Duration::from_secs(60);

/// A standby whose replay is held can seal only by reading its WAL, so a failed read is repeated.
const WAL_READ_RETRY: Duration = Duration::from_secs(2);

/// The fields of a [`MemberView`] that are observed, as opposed to remembered.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "`MemberView` describes the fields")]
pub struct Observed<'a> {
    pub now: BootTime,
    pub me: &'a MemberName,
    pub is_witness: bool,
    pub state: &'a ClusterState,
    pub state_is_current: bool,
    pub durable: &'a DurableState,
    pub postgres: &'a PostgresStatus,
    pub system_identifier: Option<u64>,
    pub major: u32,
    pub set: &'a ProcessSet,
    pub holder: &'a Holder,
    pub health: &'a Health,
    pub busy: Option<&'a LongOperation>,
    pub configured_upstream: Option<&'a ConfiguredUpstream>,
    pub high_water: Option<crate::base::Lsn>,
    pub managed_fork: Option<crate::base::Lsn>,
    pub clones_in_place: bool,
    pub reports: &'a BTreeMap<MemberName, ReceivedReport>,
}

/// The memory of one daemon process.
#[derive(Clone, Debug, Default)]
pub struct MemberMemory {
    seal: Option<SealReport>,
    needs_rewind: bool,
    rewind_impossible: bool,
    source_conflict: Option<SourceConflict>,
    /// What the conflict is valid for: the source, the standby leader, and whether a handoff is
    /// confirmed.
    conflict_scope: (Option<RemotePrimary>, Option<MemberName>, bool),
    wal_read_failed_at: Option<BootTime>,
    prepared: Option<Epoch>,
    /// See [`MemberView::drained`].
    pub drained: Option<(RequestId, Lsn)>,
    /// See [`MemberView::done_request`].
    pub done_request: Option<RequestId>,
    /// The last position that was observed while this member was the primary.
    pub last_flush: Option<(TimelineId, Lsn)>,
    /// The consecutive failures of actions.
    pub retries: Retries,
    pause: PauseGuard,
    /// See [`MemberView::releasing`].
    pub releasing: Option<Epoch>,
    relinquished: Option<(Epoch, Cause)>,
    /// When `pre_promote` last refused a promotion.
    pub refused_at: Option<BootTime>,
    space_shortage: Option<(InsufficientSpace, BootTime)>,
    /// Avoided until a clone from another member succeeds.
    failed_clone_source: Option<MemberName>,
    failed_upstream: Option<(MemberName, BootTime)>,
    observed_at: Option<BootTime>,
    disturbed_at: Option<BootTime>,
}

impl MemberMemory {
    /// Takes in an observation. `is_acting`: an action is running. `start_error` returns the server's last
    /// error message.
    pub fn observe(&mut self, seen: &Observed, is_acting: bool, start_error: impl Fn() -> String) {
        let (now, durable) = (seen.now, seen.durable);
        // A seal is valid for one promised epoch and one incarnation.
        let is_stale = |seal: &mut SealReport| {
            seal.target != durable.min_epoch || Some(seal.incarnation) != durable.incarnation
        };
        if self.seal.take_if(is_stale).is_some() {
            self.wal_read_failed_at = None;
        }
        self.observe_server(seen);
        // Recovery will reach the same short end, and the directory then becomes a new incarnation.
        if self
            .seal
            .take_if(|seal| seen.high_water > Some(seal.end))
            .is_some()
        {
            self.wal_read_failed_at = Some(now);
        }
        // The result of a running action belongs to the upstream that it was started for.
        if !is_acting {
            self.expire_source_conflict(seen.state);
        }
        self.retries.observe(seen.postgres, now, start_error);
        self.wal_read_failed_at
            .take_if(|at| now.since(*at) >= WAL_READ_RETRY);
        self.failed_upstream
            .take_if(|(_, at)| now.since(*at) >= SOURCE_RETRY_DELAY);
        self.space_shortage.take_if(|(shortage, at)| {
            let fits = seen.health.failover.free_bytes >= Some(shortage.needs_bytes);
            now.since(*at)
                >= if fits {
                    RETRY_WITH_SPACE
                } else {
                    RETRY_WITHOUT_SPACE
                }
        });
        let limit = Duration::from_millis(seen.state.settings.probe_limit_ms);
        let has_stalled = self
            .observed_at
            .replace(now)
            .is_some_and(|at| now.since(at) > limit);
        if has_stalled || self.disturbed_at > Some(now) || stall::is_disturbed(&self.view(seen)) {
            self.disturbed_at = Some(now);
        }
    }

    fn observe_server(&mut self, seen: &Observed) {
        match seen.postgres {
            PostgresStatus::Primary(primary) => {
                self.last_flush = Some((primary.timeline, primary.flushed));
                (self.seal, self.wal_read_failed_at) = (None, None);
            }
            PostgresStatus::Standby(standby) => {
                (self.prepared, self.drained) = (None, None);
                if standby.follows.is_some() || standby.receiver.is_some() {
                    (self.seal, self.needs_rewind, self.rewind_impossible) = (None, false, false);
                } else if let Some(seal) = seal_of_standby(seen.me, seen.durable, standby) {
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
                (self.prepared, self.drained) = (None, None);
            }
            PostgresStatus::Unknown { .. }
            | PostgresStatus::Starting { .. }
            | PostgresStatus::Unresponsive { .. } => {}
        }
    }

    /// The input of a decision.
    pub fn view<'a>(&'a self, seen: &Observed<'a>) -> MemberView<'a> {
        MemberView {
            now: seen.now,
            me: seen.me,
            is_witness: seen.is_witness,
            state: seen.state,
            state_is_current: seen.state_is_current,
            durable: seen.durable,
            postgres: seen.postgres,
            system_identifier: seen.system_identifier,
            major: seen.major,
            set: seen.set,
            holder: seen.holder,
            health: seen.health,
            busy: seen.busy,
            configured_upstream: seen.configured_upstream,
            high_water: seen.high_water,
            managed_fork: seen.managed_fork,
            clones_in_place: seen.clones_in_place,
            reports: seen.reports,
            times: seen.state.settings.times(),
            seal: self.seal.as_ref(),
            is_prepared: self.prepared == Some(seen.state.epoch()),
            drained: self.drained.as_ref(),
            done_request: self.done_request.as_ref(),
            releasing: self.releasing,
            abandoned_epoch: self.relinquished.as_ref(),
            cannot_read_wal: self.wal_read_failed_at.is_some(),
            needs_rewind: self.needs_rewind,
            rewind_impossible: self.rewind_impossible,
            source_conflict: self.source_conflict,
            insufficient_space: self.space_shortage.as_ref().map(|(shortage, _)| shortage),
            failed_clone_source: self.failed_clone_source.as_ref(),
            failed_upstream: self.failed_upstream.as_ref().map(|(source, _)| source),
            undisturbed_for: self
                .disturbed_at
                .map_or(Duration::MAX, |at| seen.now.since(at)),
        }
    }

    /// Decides the next action, and remembers what it gives up.
    pub fn decide(&mut self, seen: &Observed) -> MemberVerdict {
        let (mut retries, mut pause) = (std::mem::take(&mut self.retries), self.pause);
        let view = self.view(seen);
        let verdict = retries.review(&view, pause.review(&view, decide_member(&view)));
        (self.retries, self.pause) = (retries, pause);
        if let Some(ended) = verdict.relinquishes(seen.state.epoch()) {
            self.relinquished = Some(ended);
        }
        if let Reason::LeavesSource(source) = &verdict.reason {
            self.failed_upstream = Some((source.clone(), seen.now));
        }
        verdict
    }

    /// The verified end of WAL.
    pub fn end_of_wal(&self) -> Option<(TimelineId, Lsn)> {
        self.seal.as_ref().map(|seal| (seal.timeline, seal.end))
    }

    /// The seal, unless WAL may grow before the leader uses it. A standby cluster follows its source even
    /// in a promised epoch.
    pub fn reported_seal(&self, seen: &Observed, running: Option<&Action>) -> Option<SealReport> {
        let may_grow = matches!(running, Some(Action::Attach { .. }))
            || seen.state.settings.standby_cluster.is_some() && !seen.state.site.is_frozen();
        self.seal
            .clone()
            .filter(|seal| !may_grow && seal.target > seen.durable.promoted)
    }

    /// Records that an action changes the WAL.
    pub fn void_seal(&mut self) {
        self.seal = None;
    }

    /// Records that `action` has succeeded.
    pub fn completed(&mut self, action: &Action, done: ActionOutcome, now: BootTime) {
        self.retries.completed(action);
        if let (Action::Attach { .. }, ActionOutcome::Plain) = (action, &done) {
            (self.source_conflict, self.seal) = (None, None);
        }
        self.record(done, now);
    }

    /// Records what an action has found or achieved.
    pub fn record(&mut self, done: ActionOutcome, now: BootTime) {
        match done {
            ActionOutcome::Plain => {}
            ActionOutcome::Sealed(seal) => self.seal = Some(seal),
            ActionOutcome::FetchedArchive(request, seal) => {
                self.done_request = Some(request);
                self.seal = seal.or(self.seal.take());
            }
            ActionOutcome::NeedsRewind => self.needs_rewind = true,
            ActionOutcome::Conflict(mut kind) => {
                // The same data keeps its copy, and a discard since it was first found applies.
                if let (ConflictKind::Diverged(found), Some(known)) = (&mut kind, self.divergence())
                    && found.end == known.end
                {
                    (found.found_at_index, found.copy) = (known.found_at_index, known.copy);
                }
                self.set_conflict(kind, now);
            }
            ActionOutcome::ConflictOutdated => self.source_conflict = None,
            ActionOutcome::Copied(copy) => {
                if let Some(known) = self.divergence() {
                    self.set_conflict(ConflictKind::Diverged(Divergence { copy, ..known }), now);
                }
            }
            ActionOutcome::Rejoined { request } => {
                self.source_conflict = None;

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
            ActionOutcome::NoSpace(shortage) => self.space_shortage = Some((shortage, now)),
            ActionOutcome::Prepared(epoch) => self.prepared = Some(epoch),
            ActionOutcome::Refused(epoch) => {
                self.relinquished = Some((epoch, Cause::from_text(PRE_PROMOTE_REFUSED)));
                self.refused_at = Some(now);
            }
            ActionOutcome::Drained(request, at) => self.drained = Some((request, at)),
            ActionOutcome::Undrained => self.drained = None,
            ActionOutcome::StoppedForRestart(epoch) => {
                self.relinquished = Some((epoch, Cause::Restart))
            }
            ActionOutcome::StoppedForDemotion(epoch) => {
                self.relinquished = Some((epoch, Cause::DemoteCluster))
            }
            ActionOutcome::StoppedForUpgrade(epoch) => {
                self.relinquished = Some((epoch, Cause::Upgrade))
            }
            ActionOutcome::RequestDone(request) => self.done_request = Some(request),
        }
    }

    /// Records that `action` has failed.
    pub fn failed(&mut self, action: &Action, at: FailedAt, error: String, now: BootTime) {
        if at != FailedAt::Remote {
            self.retries.failed(action, now, error);
        }
        // An upstream that was refused no longer answers.
        if matches!(action, Action::Attach { .. } | Action::Clone { .. })
            && self.divergence().is_none()
        {
            self.source_conflict = None;
        }
        match action {
            Action::ReadEndOfWal { .. } => self.wal_read_failed_at = Some(now),
            Action::Clone { from, .. } => self.failed_clone_source = Some(from.clone()),
            Action::Rewind { .. } if at == FailedAt::Local => {
                self.rewind_impossible |= self.retries.rewind_is_exhausted()
            }
            // The server did not crash, even if its shutdown was not clean.
            Action::StopForRestart { epoch } => self.relinquished = Some((*epoch, Cause::Restart)),
            Action::StopForDemotion { epoch } => {
                self.relinquished = Some((*epoch, Cause::DemoteCluster))
            }
            _ => {}
        }
    }

    fn set_conflict(&mut self, kind: ConflictKind, checked_at: BootTime) {
        self.source_conflict = Some(SourceConflict { kind, checked_at });
    }

    /// Forgets a conflict that was found with another upstream, or before a handoff.
    fn expire_source_conflict(&mut self, state: &ClusterState) {
        let scope = (
            state.settings.standby_cluster.clone(),
            state.standby_leader.clone(),
            state.site.confirmation().is_some(),
        );
        if scope != self.conflict_scope {
            (self.conflict_scope, self.source_conflict) = (scope, None);
        }
    }

    /// How the local data has diverged from the upstream of a standby cluster.
    pub fn divergence(&self) -> Option<Divergence> {
        match self.source_conflict?.kind {
            ConflictKind::Diverged(divergence) => Some(divergence),
            ConflictKind::OtherDatabase { .. } | ConflictKind::Behind => None,
        }
    }
}
