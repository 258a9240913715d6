//! Executes the actions of `decide_member` in steps that take time and can be interrupted between
//! any two.

use cluster_core::cluster::outcome::ActionOutcome;
use cluster_core::cluster::view::Marker;
use cluster_core::features::failover::member::seal::promise_during_fence;
use cluster_core::{
    Action, ClusterState, Command, Epoch, Incarnation, Lsn, RequestId, SealReport, TimelineId,
    cancellation,
};

use crate::faults::mutant::Mutant;
use crate::world::World;
use crate::world::member::Observation;
use crate::world::network::{MS, Message, Micros};
use crate::world::postgres::{Data, Process, Upstream, Writable, initial_data};

/// The delay after an action that its upstream has made fail.
const RETRY_DELAY: Micros = 300 * MS;

/// A short action in progress.
#[derive(Clone, Debug)]
pub struct RunningAction {
    pub action: Action,
    pub step: u8,
    pub due: Micros,
}

/// A long operation that runs in the background of the member loop.
#[derive(Clone, Debug)]
pub struct BackgroundWork {
    pub kind: WorkKind,
    pub since: Micros,
    pub due: Micros,
    /// A clone is replacing the old data directory.
    pub is_swapping: bool,
    /// The source's timeline at the start. The copy fails if the source server restarts.
    pub source: Option<TimelineId>,
    /// The action that began it, and the cluster state at that time.
    pub began: (Action, std::rc::Rc<ClusterState>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkKind {
    Initdb,
    Rewind {
        from: usize,
        epoch: Epoch,
    },
    Clone {
        from: usize,
        epoch: Epoch,
        request: Option<RequestId>,
    },
}

impl BackgroundWork {
    pub fn as_str(&self) -> &'static str {
        match self.kind {
            WorkKind::Initdb => "initdb",
            WorkKind::Rewind { .. } => "rewind",
            WorkKind::Clone { .. } => "clone",
        }
    }
}

impl World {
    /// Begins `action`, unless an action is in progress that it does not preempt.
    pub fn begin_action(&mut self, node: usize, action: Action, is_primary: bool) {
        let name = name(&action);
        self.coverage.count("action", name);

        let is_fence = is_primary && action.kills();
        if let Some(running) = &self.nodes[node].daemon.action {
            let same_drain =
                running.action == action || !matches!(running.action, Action::Drain { .. });
            let is_overridden = is_fence && !running.action.kills();
            if !is_overridden && same_drain {
                return;
            }
        }
        self.nodes[node].daemon.action = None;
        if action == Action::Idle {
            return;
        }
        let due = self.now + self.random.between(100, 8 * MS);
        self.nodes[node].daemon.site.was_passive = self.is_passive(node);
        self.nodes[node].daemon.action = Some(RunningAction {
            action,
            step: 0,
            due,
        });
    }

    /// Runs the next step of the current action, if due.
    pub fn advance_action(&mut self, node: usize) {
        let is_due = self.nodes[node]
            .daemon
            .action
            .as_ref()
            .is_some_and(|running| running.due <= self.now);
        if !is_due || self.crashes_at_this_step(node) {
            return;
        }
        let Some(mut running) = self.nodes[node].daemon.action.take() else {
            return;
        };
        match self.run_action_step(node, &running.action.clone(), &mut running.step) {
            Some(pause) => {
                running.due = self.now + pause;
                self.nodes[node].daemon.action = Some(running);
            }
            None => self.nodes[node].daemon.is_dirty = true,
        }
    }

    /// Crashes the daemon if a `DiesAfterSteps` fault is due.
    fn crashes_at_this_step(&mut self, node: usize) -> bool {
        match self.nodes[node].dies_after_steps {
            Some(0) => {
                self.coverage.count("world", "died between steps");
                self.crash_daemon(node);
                let downtime = self.random.between(50 * MS, 2500 * MS);
                self.after(downtime, crate::world::Event::StartDaemon { node });
                true
            }
            Some(left) => {
                self.nodes[node].dies_after_steps = Some(left - 1);
                false
            }
            None => false,
        }
    }

    /// Returns the delay until the next step, or `None` when the action is complete.
    fn run_action_step(&mut self, node: usize, action: &Action, step: &mut u8) -> Option<Micros> {
        let current_step = *step;
        if current_step == 0 && !self.upstream_fits(node, action) {
            self.nodes[node].daemon.site.retries_at = self.now + RETRY_DELAY;
            return None;
        }
        *step = step.saturating_add(1);
        if let Action::Attach { .. } | Action::Rewind { .. } | Action::Clone { .. } = action {
            self.keep_unarchived_wal(node);
        }
        match action {
            Action::Idle => None,
            Action::Initdb => self.begin_work(node, action, WorkKind::Initdb, 400, 1200),
            Action::Adopt => {
                let new_incarnation = self.new_incarnation();
                self.nodes[node].durable.incarnation = Some(new_incarnation);
                None
            }
            Action::Promise { epoch } => {
                let durable = &mut self.nodes[node].durable;
                durable.min_epoch = durable.min_epoch.max(*epoch);
                None
            }
            Action::Detach { .. } => self.detach(node, current_step),
            Action::FastForward { from, .. } => match self.index_of(from) {
                Some(from) => self.fast_forward(node, from, current_step),
                None => None,
            },
            Action::FetchArchivedWal { request, target } => {
                self.fetch_for_failover(node, request, *target, current_step)
            }
            Action::ReadEndOfWal { target } => self.read_end(node, *target, current_step),
            // The simulation never pauses replay.
            Action::ReplayEverything { .. } => None,
            Action::StartSealed => self.start_sealed(node, current_step),
            Action::Attach { to, epoch, .. } => {
                let upstream = self.source_index(to).map(|member| Upstream {
                    member,
                    epoch: *epoch,
                });
                let now = self.local(node);
                let host = &mut self.nodes[node];
                if host.durable.min_epoch <= *epoch
                    && let Process::Recovery(recovery) = &mut host.postgres.process
                {
                    if self.mutant == Mutant::SealsTrustTheLease {
                        recovery.receiver = None;
                    }
                    recovery.follows = upstream;
                    host.daemon
                        .memory
                        .completed(action, ActionOutcome::Plain, now);
                    host.durable.promoted = Epoch::NONE;
                    host.durable.line = host.durable.line.max(Some(*epoch));
                }
                None
            }
            Action::StopDiverged => self.stop_diverged(node, current_step),
            Action::KeepDiverged => self.keep_diverged(node, current_step),
            Action::StopForDemotion { epoch } => self.stop_after_sending(
                node,
                ActionOutcome::StoppedForDemotion(*epoch),
                current_step,
            ),
            Action::StopForRestart { epoch } if self.state_of(node).shutdown.is_some() => self
                .stop_after_sending(node, ActionOutcome::StoppedForRestart(*epoch), current_step),
            Action::StopStandby => (current_step == 0).then(|| {
                self.nodes[node]
                    .postgres
                    .begin_stop(self.now + 100 * MS, true);
                120 * MS
            }),
            Action::Rewind { from, epoch } => {
                let from = self.source_index(from)?;
                if !self.nodes[node].postgres.set_is_empty() {
                    return None;
                }
                self.check_source(node, from, *epoch, "rewind");
                self.record_overwrite(node);
                let durable = &mut self.nodes[node].durable;
                durable.marker = Some(Marker::Rewind);
                durable.line = durable.line.max(Some(*epoch));
                self.begin_work(
                    node,
                    action,
                    WorkKind::Rewind {
                        from,
                        epoch: *epoch,
                    },
                    300,
                    1500,
                )
            }
            Action::Clone {
                from,
                epoch,
                request,
                in_place,
            } => {
                let from = self.source_index(from)?;
                self.check_source(node, from, *epoch, "clone");
                if in_place.is_some() {
                    let host = &mut self.nodes[node];
                    if host.postgres.runs() {
                        host.postgres.begin_stop(self.now + 20 * MS, true);
                        return Some(50 * MS);
                    }
                    host.durable.marker = Some(Marker::Clone);
                    host.postgres.unusable = Some(true);
                }
                let request = request.clone();
                self.begin_work(
                    node,
                    action,
                    WorkKind::Clone {
                        from,
                        epoch: *epoch,
                        request,
                    },
                    500,
                    3000,
                )
            }
            Action::Promote {
                epoch, timeline, ..
            } => self.promote(node, *epoch, *timeline, current_step),
            Action::Prepare { epoch } => {
                if current_step == 0 {
                    return Some(self.random.between(5 * MS, 120 * MS));
                }
                self.record(node, ActionOutcome::Prepared(*epoch));
                if self.mutant == Mutant::OpenBeforeActivation {
                    self.open(node, self.nodes[node].durable.used);
                }
                None
            }
            Action::Submit(command) => self.submit_command(node, command, current_step),
            Action::RestoreSignal => {
                if let Some(data) = &mut self.nodes[node].postgres.data {
                    data.has_signal = true;
                }
                None
            }
            Action::Open { epoch } => {
                self.open(node, *epoch);
                None
            }
            Action::Drain { request, to } => self.drain(node, request, to, current_step),
            Action::Undrain => {
                self.record(node, ActionOutcome::Undrained);
                let epoch = self.nodes[node].durable.used;
                self.open(node, epoch);
                None
            }
            Action::StopForRestart { epoch } => self.stop_cleanly(
                node,
                action,
                ActionOutcome::StoppedForRestart(*epoch),
                current_step,
            ),
            Action::StartPrimary { epoch, start, .. } => {
                self.start_primary(node, action, (*epoch, *start), current_step)
            }
            Action::MarkUsed { epoch } => {
                let durable = &mut self.nodes[node].durable;
                durable.used = durable.used.max(*epoch);
                None
            }
            Action::Fence { .. } => self.fence(node, current_step),
            Action::Quarantine { .. } => {
                if !self.plan.has_reliable_probes {
                    self.violated("data quarantined without a manual promotion");
                }
                self.nodes[node].durable.marker = Some(Marker::Strayed);
                self.fence(node, current_step)
            }
            Action::KillForeign => {
                let at = self.now + 20 * MS;
                self.nodes[node].postgres.begin_stop(at, false);
                if current_step == 0 {
                    Some(40 * MS)
                } else {
                    None
                }
            }
            Action::RestartStandby { request } => {
                self.restart_standby(node, request.as_ref(), current_step)
            }
            Action::Reload { request } => {
                self.record(node, ActionOutcome::RequestDone(request.clone()));
                None
            }
            Action::SavePreviousData { restore } => {
                self.save_previous_data(node, restore, current_step)
            }
            Action::InstallRestoredData { incarnation } => {
                self.take_restored(node, *incarnation, current_step)
            }
            Action::ReinstatePreviousData => self.reinstate(node, current_step),
            Action::Upgrade(own) => self.upgrade_step(node, *own, current_step, step),
            Action::RemovePreviousData => {
                self.nodes[node].postgres.previous_data = None;
                self.nodes[node].postgres.upgrade.linked_at = None;
                self.nodes[node].durable.previous_data = None;
                None
            }
        }
    }

    fn begin_work(
        &mut self,
        node: usize,
        action: &Action,
        kind: WorkKind,
        min_ms: u64,
        max_ms: u64,
    ) -> Option<Micros> {
        if kind == WorkKind::Initdb {
            self.nodes[node].durable.marker = Some(Marker::Initdb);
        }
        let due = self.now
            + self.random.between(min_ms * MS, max_ms * MS)
            + self.nodes[node].postgres.impairments.copy_takes;
        self.nodes[node].postgres.tool_runs = !self.nodes[node].postgres.runs();
        let from = match &kind {
            WorkKind::Initdb => node,
            WorkKind::Rewind { from, .. } | WorkKind::Clone { from, .. } => *from,
        };
        let source = self.data_of(from).map(Data::timeline);
        self.nodes[node].daemon.work = Some(BackgroundWork {
            kind,
            since: self.now,
            due,
            is_swapping: false,
            source,
            began: (action.clone(), self.state_of(node).clone()),
        });
        None
    }

    fn detach(&mut self, node: usize, step: u8) -> Option<Micros> {
        let survives = self.mutant.receivers_survive();
        let duration = self.random.between(2 * MS, 200 * MS);
        let Process::Recovery(recovery) = &mut self.nodes[node].postgres.process else {
            return None;
        };
        if step == 0 {
            recovery.follows = None;
            return Some(duration);
        }
        if !survives {
            recovery.receiver = None;
            recovery.is_streaming = false;
        }
        None
    }

    fn read_end(&mut self, node: usize, target: Epoch, step: u8) -> Option<Micros> {
        if step == 0 {
            return Some(self.random.between(5 * MS, 150 * MS));
        }
        let host = &mut self.nodes[node];
        let (may_grow, is_running) = match &host.postgres.process {
            Process::None | Process::Starting { .. } => (false, false),
            Process::Recovery(recovery) => (recovery.follows.or(recovery.receiver).is_some(), true),
            Process::Writable(_) => (true, true),
        };
        if may_grow || host.durable.min_epoch != target {
            return None;
        }
        let (Some(data), Some(incarnation)) = (&host.postgres.data, host.durable.incarnation)
        else {
            return None;
        };
        let seal = SealReport {
            member: host.name.clone(),
            incarnation,
            target,
            timeline: data.timeline(),
            end: data.end,
            is_running,
        };
        self.record(node, ActionOutcome::Sealed(seal));
        None
    }

    fn start_sealed(&mut self, node: usize, step: u8) -> Option<Micros> {
        if step == 0 {
            if self.mutant != Mutant::StartWithoutSignal
                && let Some(data) = &mut self.nodes[node].postgres.data
            {
                data.has_signal = true;
            }
            return Some(self.random.between(MS, 10 * MS));
        }
        if !self.nodes[node].postgres.set_is_empty() {
            return None;
        }
        self.check_start(node);
        self.read_parameters(node);
        let ready = self.now + self.random.between(30 * MS, 600 * MS);
        let host = &mut self.nodes[node];
        host.guard.armed = None;
        host.daemon.memory.retries.completed(&Action::StartSealed);
        host.postgres.start(ready);
        None
    }

    fn stop_diverged(&mut self, node: usize, step: u8) -> Option<Micros> {
        if step == 0 {
            let at = self.now + self.random.between(10 * MS, 300 * MS);
            self.nodes[node].postgres.begin_stop(at, true);
            return Some(320 * MS);
        }
        if self.nodes[node].postgres.set_is_empty() {
            self.record(node, ActionOutcome::NeedsRewind);
        }
        None
    }

    /// Durably marks the epoch as used, and returns how long that takes.
    pub fn use_grant(&mut self, node: usize, epoch: Epoch) -> Micros {
        let durable = &mut self.nodes[node].durable;
        if self.mutant != Mutant::PromoteWithoutUsed {
            durable.used = durable.used.max(epoch);
        }
        durable.promoted = epoch;
        durable.line = durable.line.max(Some(epoch));
        self.random.between(MS, 20 * MS)
    }

    fn promote(
        &mut self,
        node: usize,
        epoch: Epoch,
        timeline: TimelineId,
        step: u8,
    ) -> Option<Micros> {
        match step {
            0 => Some(self.use_grant(node, epoch)),
            1 => {
                if !self.arm_guard(node, epoch) {
                    return None;
                }
                Some(self.random.between(MS, 10 * MS))
            }
            2 => {
                let at = self.now + self.random.between(5 * MS, 250 * MS);
                let host = &mut self.nodes[node];
                let at = at + host.postgres.impairments.promotion_takes;
                if let Process::Recovery(recovery) = &mut host.postgres.process {
                    recovery.promoting = Some((at, timeline));
                }

                Some(at - self.now + 5 * MS)
            }
            _ => {
                let host = &mut self.nodes[node];
                if host.postgres.writable().is_some()
                    && let Some(data) = &mut host.postgres.data
                {
                    data.has_signal = true;
                    return None;
                }
                let is_promoting = matches!(&host.postgres.process,
                    Process::Recovery(recovery) if recovery.promoting.is_some());
                is_promoting.then_some(20 * MS)
            }
        }
    }

    fn submit_command(&mut self, node: usize, command: &Command, step: u8) -> Option<Micros> {
        if step > 0 {
            return None;
        }
        if let Some(leader) = self.nodes[node].raft.leader {
            let command = Box::new(command.clone());
            self.send(node, leader, Message::Submit { command });
        }
        let answered_in = self.random.between(100 * MS, 250 * MS);
        if let Command::Release { epoch, .. } = command {
            // The member continues without waiting for the reply.
            self.nodes[node].daemon.memory.releasing = Some(*epoch);
            self.nodes[node].daemon.releasing_until = self.now + answered_in;
            return None;
        }
        Some(answered_in)
    }

    fn open(&mut self, node: usize, epoch: Epoch) {
        let host = &mut self.nodes[node];
        if let Process::Writable(writable) = &mut host.postgres.process {
            writable.is_open = true;
            self.check_open(node, epoch);
        }
    }

    fn drain(
        &mut self,
        node: usize,
        request: &RequestId,
        to: &cluster_core::MemberName,
        step: u8,
    ) -> Option<Micros> {
        let target = self.index_of(to)?;
        let host = &mut self.nodes[node];
        let Process::Writable(Writable { is_open, .. }) = &mut host.postgres.process else {
            return None;
        };
        match step {
            0 => Some(self.random.between(10 * MS, 200 * MS)),
            1 => {
                *is_open = false;
                Some(20 * MS)
            }
            _ => {
                let flushed = host
                    .postgres
                    .data
                    .as_ref()
                    .map_or(Lsn::ZERO, |data| data.end);
                let end = self.nodes[target]
                    .postgres
                    .data
                    .as_ref()
                    .map(|data| data.end);
                // The primary keeps writing its own records, so the target is always one behind.
                let nudge = if self.nodes[node].postgres.commits.is_some() {
                    crate::world::replication::NUDGE_BYTES
                } else {
                    0
                };
                if let Some(flushed) =
                    end.filter(|end| *end == flushed || end.0 + nudge == flushed.0)
                {
                    self.record(node, ActionOutcome::Drained(request.clone(), flushed));
                    return None;
                }
                Some(30 * MS)
            }
        }
    }

    fn fence(&mut self, node: usize, step: u8) -> Option<Micros> {
        let state = std::rc::Rc::clone(self.state_of(node));
        let host = &mut self.nodes[node];
        if step == 0 {
            let held = state
                .latest_epoch
                .as_ref()
                .filter(|epoch_state| epoch_state.holder == host.name)
                .map_or(Epoch::NONE, |epoch_state| epoch_state.epoch);
            let armed = host.guard.armed.unwrap_or(Epoch::NONE);
            if self.mutant != Mutant::PromoteWithoutUsed {
                host.durable.used = host.durable.used.max(held).max(armed);
            }
            if let Some(epoch) = promise_during_fence(&state, &host.name) {
                host.durable.min_epoch = host.durable.min_epoch.max(epoch);
            }
            return Some(self.random.between(MS, 10 * MS));
        }
        host.postgres.tool_runs = false;
        // A server that was started by hand after the kill is a new process; `KillForeign` ends it.
        if !host.postgres.runs() || step > 1 && host.postgres.is_foreign {
            return None;
        }
        if step == 1 {
            if let Some(epoch) = host.guard.armed {
                host.guard.killed_epoch = host.guard.killed_epoch.max(epoch);
            }
            let at = self.now + self.random.between(2 * MS, 85 * MS);
            self.nodes[node].postgres.begin_stop(at, false);
        }
        Some(20 * MS)
    }

    fn restart_standby(
        &mut self,
        node: usize,
        request: Option<&RequestId>,
        step: u8,
    ) -> Option<Micros> {
        if step == 0 {
            let at = self.now + self.random.between(10 * MS, 200 * MS);
            self.nodes[node].postgres.begin_stop(at, true);
            return Some(220 * MS);
        }
        if let Some(request) = request.filter(|_| self.nodes[node].postgres.set_is_empty()) {
            self.record(node, ActionOutcome::RequestDone(request.clone()));
        }
        None
    }

    pub fn new_incarnation(&mut self) -> Incarnation {
        self.next_number += 1;
        Incarnation(self.next_number)
    }

    /// Ends the background operation if its reason has ended.
    pub fn cancel_work(&mut self, node: usize, observation: &Observation) {
        let Some(work) = &self.nodes[node].daemon.work else {
            return;
        };
        let (action, began) = &work.began;
        if !work.is_swapping && cancellation(&self.view(node, observation), began, action).is_some()
        {
            self.abort_work(node, true);
        }
    }

    /// Advances the background operation, if due.
    pub fn advance_work(&mut self, node: usize) {
        let Some(work) = self.nodes[node].daemon.work.clone() else {
            return;
        };
        if work.due > self.now || self.crashes_at_this_step(node) {
            return;
        }
        match work.kind.clone() {
            WorkKind::Initdb => {
                let incarnation = self.new_incarnation();
                let system = u64::from(self.next_number) + 7_000_000_000;
                self.replace_data(node, incarnation, initial_data(system));
            }
            WorkKind::Rewind { from, .. } => match self.copy_of(node, from, &work) {
                Some(mut data) => {
                    data.is_damaged = self.is_damaged(node);
                    let incarnation = self.new_incarnation();
                    self.replace_data(node, incarnation, data);

                    self.coverage.count("world", "rewound");
                }
                None => self.abort_work(node, true),
            },
            WorkKind::Clone {
                from,
                epoch,
                request,
            } => self.advance_clone(node, from, epoch, request, work),
        }
    }

    fn advance_clone(
        &mut self,
        node: usize,
        from: usize,
        epoch: Epoch,
        request: Option<RequestId>,
        mut work: BackgroundWork,
    ) {
        let Some(data) = self.copy_of(node, from, &work) else {
            let is_in_place = matches!(
                work.began.0,
                Action::Clone {
                    in_place: Some(_),
                    ..
                }
            );
            self.abort_work(node, work.is_swapping || is_in_place);
            return;
        };
        if !work.is_swapping {
            self.nodes[node].postgres.tool_runs = false;
            let at = self.now + self.random.between(5 * MS, 80 * MS);
            self.nodes[node].postgres.begin_stop(at, true);
            work.is_swapping = true;
            work.due = self.now + 120 * MS;
            self.record_overwrite(node);
            self.nodes[node].durable.marker = Some(Marker::Clone);
            self.nodes[node].daemon.work = Some(work);
            return;
        }
        if self.nodes[node].postgres.runs() {
            return;
        }
        self.check_repair_source(from, request.as_ref());
        let incarnation = self.new_incarnation();
        self.replace_data(node, incarnation, data);
        let durable = &mut self.nodes[node].durable;
        durable.line = durable.line.max(Some(epoch));
        self.record(node, ActionOutcome::Rejoined { request });
        self.coverage.count("world", "cloned");
    }

    /// Returns a copy of the data of `from`, if it is still the intended source.
    fn copy_of(&mut self, node: usize, from: usize, work: &BackgroundWork) -> Option<Data> {
        let mut data = if work.began.1.settings.standby_cluster.is_some() {
            let data = self.reachable_data(node, from);
            data.filter(|data| Some(data.timeline()) == work.source)?
                .clone()
        } else {
            self.copy_of_primary(node, from, work)?
        };
        data.has_signal = true;
        data.ended_clean = false;
        data.was_in_recovery = true;
        Some(data)
    }

    fn copy_of_primary(&mut self, node: usize, from: usize, work: &BackgroundWork) -> Option<Data> {
        let source = &self.nodes[from];
        let works = source.host_up
            && !source.host_frozen
            && !source.postgres.is_stalled()
            && self.network.both_ways(node, from)
            && (source.postgres.writable().is_some() || self.mutant == Mutant::CloneFromAnybody);
        if !works {
            return None;
        }
        let data = source.postgres.data.clone()?;
        // A member with a stale state may be copying from an earlier epoch of the same primary.
        let wanted = match &work.kind {
            WorkKind::Initdb => None,
            WorkKind::Rewind { epoch, .. } | WorkKind::Clone { epoch, .. } => {
                self.state_of(node).ledger.of_epoch(*epoch)
            }
        };
        let wanted = wanted.map(|entry| entry.timeline);
        let is_expected_source =
            Some(data.timeline()) == work.source && Some(data.timeline()) == wanted;
        if !is_expected_source && self.mutant != Mutant::CloneFromAnybody {
            return None;
        }
        self.check_copied(node, from);
        Some(data)
    }

    fn replace_data(&mut self, node: usize, incarnation: Incarnation, data: Data) {
        let host = &mut self.nodes[node];
        host.postgres.data = Some(data);
        host.postgres.unusable = None;
        host.postgres.tool_runs = false;
        host.durable.incarnation = Some(incarnation);
        host.durable.marker = None;
        host.durable.promoted = Epoch::NONE;
        host.daemon.work = None;
        self.on_data_replaced(node);
        self.reset_oldest_wal(node);
    }

    fn abort_work(&mut self, node: usize, keeps_marker: bool) {
        if self.random.chance(300) {
            self.record(node, ActionOutcome::RewindImpossible);
        }
        if let Some(work) = self.nodes[node].daemon.work.take() {
            self.record_failure(node, &work.began.0);
        }
        let host = &mut self.nodes[node];
        if !keeps_marker {
            host.durable.marker = None;
        }

        host.postgres.tool_runs = false;
        host.daemon.is_dirty = true;
        self.coverage.count("world", "copy failed");
    }
}

/// Returns the action's name for coverage.
pub fn name(action: &Action) -> &'static str {
    match action {
        Action::Idle => "Idle",
        Action::Initdb => "Initdb",
        Action::Adopt => "Adopt",
        Action::Promise { .. } => "Promise",
        Action::Detach { .. } => "Detach",
        Action::FastForward { .. } => "FastForward",
        Action::FetchArchivedWal { .. } => "FetchArchivedWal",
        Action::ReadEndOfWal { .. } => "ReadEndOfWal",
        Action::ReplayEverything { .. } => "ReplayEverything",
        Action::StartSealed => "StartSealed",
        Action::Attach { .. } => "Attach",
        Action::StopDiverged => "StopDiverged",
        Action::KeepDiverged => "KeepDiverged",
        Action::StopForDemotion { .. } => "StopForDemotion",
        Action::Rewind { .. } => "Rewind",
        Action::Clone { .. } => "Clone",
        Action::Promote { .. } => "Promote",
        Action::Prepare { .. } => "Prepare",
        Action::Submit(_) => "Submit",
        Action::RestoreSignal => "RestoreSignal",
        Action::Open { .. } => "Open",
        Action::Drain { .. } => "Drain",
        Action::Undrain => "Undrain",
        Action::StopForRestart { .. } => "StopForRestart",
        Action::StartPrimary { .. } => "StartPrimary",
        Action::MarkUsed { .. } => "MarkUsed",
        Action::Fence { .. } => "Fence",
        Action::Quarantine { .. } => "Quarantine",
        Action::KillForeign => "KillForeign",
        Action::StopStandby => "StopStandby",
        Action::RestartStandby { .. } => "RestartStandby",
        Action::Reload { .. } => "Reload",
        Action::SavePreviousData { .. } => "SavePreviousData",
        Action::InstallRestoredData { .. } => "InstallRestoredData",
        Action::ReinstatePreviousData => "ReinstatePreviousData",
        Action::RemovePreviousData => "RemovePreviousData",
        Action::Upgrade(_) => "Upgrade",
    }
}

/// Every name that [`name`] can return.
pub const NAMES: &[&str] = &[
    "Idle",
    "Initdb",
    "Adopt",
    "Promise",
    "Detach",
    "FastForward",
    "FetchArchivedWal",
    "ReadEndOfWal",
    "ReplayEverything",
    "StartSealed",
    "Attach",
    "StopDiverged",
    "Rewind",
    "Clone",
    "Promote",
    "Prepare",
    "Submit",
    "RestoreSignal",
    "Open",
    "Drain",
    "Undrain",
    "StopForRestart",
    "StartPrimary",
    "MarkUsed",
    "Fence",
    "Quarantine",
    "KillForeign",
    "StopStandby",
    "RestartStandby",
    "Reload",
    "SavePreviousData",
    "InstallRestoredData",
    "ReinstatePreviousData",
    "RemovePreviousData",
    "KeepDiverged",
    "StopForDemotion",
    "Upgrade",
];

/// Describes an action for a transcript.
pub fn describe_action(action: &Action) -> String {
    match action {
        Action::Promise { epoch } => format!("promises epoch {epoch}"),
        Action::Detach { .. } => "stops receiving".to_owned(),
        Action::FastForward { from, until, .. } => format!("fetches up to {until} from {from}"),
        Action::FetchArchivedWal { .. } => "fetches archived WAL".to_owned(),
        Action::ReadEndOfWal { .. } => "reads the end of WAL".to_owned(),
        Action::StartSealed => "starts PostgreSQL sealed".to_owned(),
        Action::Attach { to, epoch, .. } => format!("follows {to} in epoch {epoch}"),
        Action::StopDiverged => "stops to be rewound".to_owned(),
        Action::Rewind { from, .. } => format!("rewinds from {from}"),
        Action::Clone { from, .. } => format!("clones from {from}"),
        Action::Promote {
            epoch, timeline, ..
        } => {
            format!("promotes in epoch {epoch} on timeline {timeline}")
        }
        Action::Submit(command) => format!("submits {}", describe_command(command)),
        Action::Open { epoch } => format!("opens to clients in epoch {epoch}"),
        Action::Drain { to, .. } => format!("drains for {to}"),
        Action::StopForRestart { epoch } => {
            format!("stops cleanly in epoch {epoch}")
        }
        Action::StartPrimary { .. } => "starts as the primary".to_owned(),
        Action::MarkUsed { epoch } => format!("marks epoch {epoch} used"),
        Action::Fence { why } => format!("kills PostgreSQL: {why}"),
        Action::Quarantine { why } => format!("quarantines its data: {why}"),
        Action::SavePreviousData { .. } => "moves its data aside".to_owned(),
        Action::InstallRestoredData { .. } => "takes the restored copy".to_owned(),
        Action::ReinstatePreviousData => "restores its pre-restore data".to_owned(),
        Action::RemovePreviousData => "removes its pre-restore data".to_owned(),
        Action::Upgrade(step) => format!("upgrades: {}", step.name()),
        other => name(other).to_lowercase(),
    }
}

/// Describes a command for a transcript.
pub fn describe_command(command: &Command) -> String {
    match command {
        Command::Grant(grant) => {
            let loss = grant
                .loss
                .as_ref()
                .map(|_| " (loss recorded)")
                .unwrap_or_default();
            format!(
                "grant {} to {} on timeline {}{loss}",
                grant.epoch, grant.member, grant.timeline
            )
        }
        Command::Revoke { epoch, reason } => format!("revoke {epoch}: {reason}"),
        Command::Release { epoch, why, .. } => format!("release {epoch}: {why}"),
        Command::Promoted { epoch, .. } => format!("promoted {epoch}"),
        Command::Activate { epoch, .. } => format!("activate {epoch}"),
        Command::Describe { member, .. } => format!("describe {member}"),
        Command::Initialize { member } => format!("initialize {member}"),
        Command::Initialized { member, .. } => format!("initialized {member}"),
        Command::SettleLease => "settle-lease".to_owned(),
        Command::Step { step, .. } => format!("step {}", describe_step(step)),
        Command::End { outcome, .. } => match outcome {
            cluster_core::RequestOutcome::Done { text } => format!("end: {text}"),
            cluster_core::RequestOutcome::Failed { why } => format!("end, failed: {why}"),
        },
        Command::Replaced { member } => format!("replaced {member}"),
        Command::BeginScheduled { .. } => "begin scheduled action".to_owned(),
        Command::DropScheduled { why, .. } => format!("drop scheduled action: {why}"),
        Command::BeginGeneration { .. } => "new generation".to_owned(),
        other => format!("{other:?}"),
    }
}

fn describe_step(step: &cluster_core::features::planned_work::state::request::Step) -> String {
    use cluster_core::features::planned_work::state::request::Step;
    match step {
        Step::Accepted => "accepted".to_owned(),
        Step::Prepare { to } => format!("prepare {to}"),
        Step::Drain { to } => format!("drain for {to}"),
        Step::Rolling { member, .. } => format!("turn of {member}"),
        Step::Moving { to } => format!("moving to {to}"),
        Step::Ended(_) => "ended".to_owned(),
    }
}
