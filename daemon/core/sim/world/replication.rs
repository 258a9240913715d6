//! Synchronous replication: walsenders that reload `synchronous_standby_names` one at a time, flush
//! replies that outlive their connection, acknowledgement under a mixture of all values in use, and
//! the primary's loop that sets the sync quorum.

use std::collections::BTreeMap;

use cluster_core::base::durability::Mode;
use cluster_core::base::postgres::{Primary, Sender};
use cluster_core::base::wal::tail::WalTail;
use cluster_core::features::replication::standby_names::{
    SetterStep, SetterView, first_value, next_step,
};
use cluster_core::features::replication::state::sync_standbys::{
    FENCE, ObservedStandby, SyncName, SyncReport, VerifiedQuorum,
};
use cluster_core::{Epoch, Lsn, PostgresStatus, SyncQuorum, SyncQuorumId};

use crate::faults::mutant::Mutant;
use crate::world::World;
use crate::world::network::{MS, Micros, SECOND};

/// WAL bytes that a primary with synchronous standbys writes by itself in each tick.
pub const NUDGE_BYTES: u64 = 8;

/// Maximum unacknowledged WAL in a healthy cluster, in bytes: about three seconds' worth.
const MAX_UNACKNOWLEDGED: u64 = 50_000;

/// A standby's current or most recent connection.
#[derive(Clone, Debug)]
pub struct Walsender {
    pub node: usize,
    /// `application_name`.
    pub name: String,
    pub started: Micros,
    pub is_connected: bool,
    /// When the standby disconnected or fell behind.
    pub late_since: Option<Micros>,
    /// The LSN that the standby must flush to be on time. Flushing `proof` shows that it streams.
    pub target: Lsn,
    pub proof: Lsn,
    pub proven_since: Option<Micros>,
    pub flushed: Lsn,
    /// The standby has disconnected or stalled before under this name.
    pub has_failed: bool,
    /// When this walsender loads the newest setting.
    pub reloads_at: Micros,
    /// Whether the setting that this walsender has loaded names it.
    pub is_named: bool,
}

/// The synchronous replication state of a primary, for the life of its postmaster.
#[derive(Clone, Debug)]
pub struct Commits {
    pub epoch: Epoch,
    pub started: Micros,
    pub text: String,
    /// The sync quorum that `text` denotes, or `None` for the value that blocks all commits.
    pub newest: Option<SyncQuorum>,
    pub given: SyncQuorumId,
    pub reloaded: Micros,
    /// The sync quorums that some walsender may still be using.
    pub evaluated: Vec<SyncQuorum>,
    pub senders: BTreeMap<SyncName, Walsender>,
    pub canary_waited: bool,
    /// All WAL up to this LSN is acknowledged.
    pub acknowledged: Lsn,
}

impl Commits {
    /// Without a `first` sync quorum, all commits wait until one is set.
    pub fn new(epoch: Epoch, now: Micros, text: String, first: Option<SyncQuorum>) -> Commits {
        Commits {
            epoch,
            started: now,
            text,
            given: first.as_ref().map_or(SyncQuorumId(0), |rule| rule.id),
            evaluated: first.iter().cloned().collect(),
            newest: first,
            reloaded: now,
            senders: BTreeMap::new(),
            canary_waited: false,
            acknowledged: Lsn::ZERO,
        }
    }

    fn set(&mut self, rule: Option<SyncQuorum>, text: String, now: Micros, delays: &[Micros]) {
        self.text = text;
        if let Some(rule) = &rule {
            self.given = rule.id;
            self.evaluated.push(rule.clone());
        }
        self.newest = rule;
        self.reloaded = now + 1;
        for (sender, delay) in self.senders.values_mut().zip(delays) {
            sender.reloads_at = now + delay;
        }
    }

    /// Loads the newest setting in the walsenders that are due.
    fn reload_walsenders(&mut self, now: Micros) {
        let newest = self.newest.as_ref();
        for (name, sender) in &mut self.senders {
            if sender.reloads_at <= now {
                sender.is_named = newest.is_some_and(|rule| counts(rule, name));
            }
        }
    }

    /// Advances the acknowledged LSN, using the smallest `k` and all names of the settings in use.
    fn acknowledge(&mut self, end: Lsn, is_alone: bool) {
        let joint;
        let rule = match &self.evaluated[..] {
            [] => return,
            [one] => one,
            several => {
                joint = SyncQuorum::joint(several);
                let Some(joint) = &joint else { return };
                joint
            }
        };
        let k = if is_alone { 0 } else { rule.k };
        let mut flushed: Vec<Lsn> = self
            .senders
            .iter()
            .filter(|(name, _)| counts(rule, name))
            .map(|(_, sender)| sender.flushed)
            .collect();
        flushed.sort_unstable_by(|left, right| right.cmp(left));
        let upto = match k {
            0 => Some(end),
            k => flushed.get(k as usize - 1).copied(),
        };
        self.acknowledged = self.acknowledged.max(upto.unwrap_or_default());
    }
}

/// Whether the sync quorum includes this connection.
fn counts(rule: &SyncQuorum, name: &SyncName) -> bool {
    rule.epoch == name.epoch && rule.set.get(&name.member) == Some(&name.incarnation)
}

impl World {
    /// Whether the current mode is synchronous.
    pub fn is_sync(&self) -> bool {
        self.log.newest().settings.mode != Mode::Async
    }

    /// Whether the schedule models synchronous commits at all.
    fn has_commits(&self) -> bool {
        self.kind.mode != Mode::Async
    }

    /// The epoch in which the node's server last became writable.
    pub fn epoch_of(&self, node: usize) -> Option<Epoch> {
        let postgres = &self.nodes[node].postgres;
        let created = self
            .log
            .newest()
            .ledger
            .entry(postgres.data.as_ref()?.timeline());
        postgres.continues_in.or(created.map(|entry| entry.epoch))
    }

    /// Initializes synchronous replication after PostgreSQL has left recovery.
    pub fn begin_commits(&mut self, node: usize) {
        if let (true, Some(epoch)) = (self.has_commits(), self.epoch_of(node)) {
            let host = &self.nodes[node];
            let is_held = host.holder.epoch == epoch && host.holder.valid_until > self.local(node);
            let newest = host.daemon.confirmed_newest.filter(|_| is_held);
            let state = self.state_of(node);
            let (given, text) = first_value(state, epoch, newest);
            let first = state.live_quorums.iter().find(|rule| rule.id == given);
            let commits = Commits::new(epoch, self.now, text, first.cloned());
            self.nodes[node].postgres.commits = Some(commits);
        }
    }

    /// Delivers a standby's flush reply to the primary.
    pub fn reply(&mut self, node: usize, primary: usize, epoch: Epoch) {
        if !self.has_commits() {
            return;
        }
        let Some(incarnation) = self.nodes[node].durable.incarnation else {
            return;
        };
        let name = SyncName {
            member: self.names[node].clone(),
            incarnation,
            epoch,
        };
        let delay = self.delay();
        let now = self.now;
        let (source, host) = crate::world::raft::pair(&mut self.nodes, primary, node);
        let (Some(commits), Some(mine), Some(theirs)) = (
            &mut source.postgres.commits,
            &host.postgres.data,
            &source.postgres.data,
        ) else {
            return;
        };
        let (flushed, end) = (mine.end, theirs.end);
        let fresh = |name: String| Walsender {
            node,
            name,
            started: now,
            is_connected: false,
            late_since: None,
            target: end,
            proof: Lsn(end.0 + 1),
            proven_since: None,
            has_failed: false,
            flushed,
            reloads_at: now + delay,
            is_named: false,
        };
        let text = || name.to_string();
        let sender = match commits.senders.get_mut(&name) {
            Some(sender) => sender,
            None => {
                let sender = fresh(text());
                commits.senders.entry(name.clone()).or_insert(sender)
            }
        };
        if !sender.is_connected {
            *sender = Walsender {
                flushed: sender.flushed.max(flushed),
                is_connected: true,
                late_since: sender.late_since,
                has_failed: sender.late_since.is_some(),
                ..fresh(text())
            };
        }
        sender.flushed = sender.flushed.max(flushed);
        if flushed >= sender.proof {
            sender.proven_since.get_or_insert(now);
        }
        if flushed >= sender.target {
            sender.late_since = None;
            sender.target = end;
        }
    }

    fn delay(&mut self) -> Micros {
        match self.random.below(10) {
            0 => self.random.between(100 * MS, SECOND),
            _ => self.random.between(MS, 60 * MS),
        }
    }

    /// Advances walsenders and acknowledgements by one tick, also on a stale primary.
    pub fn advance_commits(&mut self, node: usize) {
        if self.nodes[node].postgres.commits.is_none() {
            return;
        }
        if self.nodes[node].postgres.writable().is_none() {
            self.nodes[node].postgres.commits = None;
            return;
        }
        let all = 0..self.nodes.len();
        let connected = all.fold(0_u32, |mask, other| {
            mask | u32::from(self.receives_from(other, node)) << other
        });
        let now = self.now;
        let is_alone = self.mutant == Mutant::AcknowledgesAlone;
        let host = &mut self.nodes[node];
        let (Some(commits), Some(data)) = (&mut host.postgres.commits, &mut host.postgres.data)
        else {
            return;
        };
        // Write some WAL for the standbys to flush, even before clients are admitted.
        data.end.0 += NUDGE_BYTES;
        for sender in commits.senders.values_mut() {
            sender.is_connected &= connected & (1 << sender.node) != 0;
            if !sender.is_connected {
                sender.proven_since = None;
                sender.is_named = false;
            }
            if !sender.is_connected || sender.flushed < sender.target {
                sender.late_since.get_or_insert(now);
            }
        }
        commits.reload_walsenders(now);
        let (end, before) = (data.end, commits.acknowledged);
        commits.acknowledge(end, is_alone);
        let has_grown = commits.acknowledged > before;
        let is_mixed = commits.evaluated.len() > 1;
        let line = data.history.last().copied();
        // WAL before the start of the timeline belongs to earlier epochs.
        if let Some((timeline, begin)) = line {
            let (epoch, acknowledged) = (commits.epoch, commits.acknowledged);
            if acknowledged > begin {
                self.record_acknowledged(epoch, timeline, acknowledged);
            }
            if has_grown {
                if is_mixed {
                    self.coverage
                        .count("world", "acknowledged under mixed sync quorums");
                }
                self.check_k_min(node);
            }
        }
    }

    /// Whether the node's WAL receiver is connected to `primary`.
    fn receives_from(&self, node: usize, primary: usize) -> bool {
        let host = &self.nodes[node];
        let crate::world::postgres::Process::Recovery(recovery) = &host.postgres.process else {
            return false;
        };
        host.host_up
            && !host.host_frozen
            && recovery.is_streaming
            && recovery.receiver.is_some_and(|to| to.member == primary)
    }

    /// Adds the synchronous replication state to an observation of the primary.
    pub fn fill_primary(&self, node: usize, primary: &mut Primary) {
        let Some(commits) = &self.nodes[node].postgres.commits else {
            return;
        };
        primary.sync_names.clone_from(&commits.text);
        primary.started_unix_ms = commits.started;
        primary.senders = commits
            .senders
            .iter()
            .filter(|(_, sender)| sender.is_connected)
            .map(|(_, sender)| Sender {
                application_name: sender.name.clone(),
                user: String::new(),
                client: String::new(),
                state: String::new(),
                sync_state: String::new(),
                sync_priority: u32::from(sender.is_named),
                sent: sender.flushed,
                flushed: sender.flushed,
                replayed: sender.flushed,
                started_unix_ms: sender.started,
                slot: None,
                pid: 0,
            })
            .collect();
    }

    /// Runs the next step of a sync quorum change on the primary.
    pub fn step_quorum_setter(&mut self, node: usize) {
        if self.nodes[node].postgres.commits.is_none()
            || self.nodes[node].daemon.next_rule > self.now
        {
            return;
        }
        let pause = self.random.between(20 * MS, 80 * MS);
        self.nodes[node].daemon.next_rule = self.now + pause;
        let observation = self.observe(node);
        let PostgresStatus::Primary(primary) = &observation.postgres else {
            return;
        };
        let host = &self.nodes[node];
        let Some(commits) = &host.postgres.commits else {
            return;
        };
        let now = self.local(node);
        let is_held = host.holder.epoch == commits.epoch && host.holder.valid_until > now;
        let step = next_step(&SetterView {
            state: &observation.state,
            epoch: commits.epoch,
            confirmed_newest: host.daemon.confirmed_newest.filter(|_| is_held),
            primary,
            given: commits.given,
            reloaded_unix_ms: Some(commits.reloaded),
            canary_waited: commits.canary_waited,
        });
        let is_proven = |rule| {
            host.daemon
                .proven
                .is_some_and(|verified| verified.rule == rule)
        };
        // The next iteration of the member loop wakes the setter.
        let may_rest = match &step {
            SetterStep::Idle { .. } => true,
            SetterStep::ReportInEffect { rule } => is_proven(*rule),
            _ => false,
        };
        let newest = observation
            .state
            .live_quorums
            .iter()
            .rev()
            .find(|rule| rule.epoch == commits.epoch)
            .cloned();
        if may_rest {
            self.nodes[node].daemon.next_rule = self.now + 10 * SECOND;
        }
        self.run_setter_step(node, step, newest);
    }

    fn run_setter_step(&mut self, node: usize, step: SetterStep, newest: Option<SyncQuorum>) {
        let count = self.names.len();
        let delays: Vec<Micros> = (0..count).map(|_| self.delay()).collect();
        let now = self.now;
        let host = &mut self.nodes[node];
        let (Some(commits), Some(data)) = (&mut host.postgres.commits, &host.postgres.data) else {
            return;
        };
        let (end, epoch) = (data.end, commits.epoch);
        let text = self.trace.is_some().then(|| format!("{step:?}"));
        let mut is_new = true;
        match step {
            SetterStep::Idle { .. } | SetterStep::AwaitRenewal => is_new = false,
            SetterStep::SetFence => {
                commits.canary_waited = false;
                commits.set(None, FENCE.to_owned(), now, &delays);
            }
            // The canary waits once the backends have reloaded the file. From then on, all commits
            // wait.
            SetterStep::Canary => commits.canary_waited = true,
            SetterStep::Set { rule, text } => {
                commits.set(newest, text, now, &delays);
                commits.canary_waited = false;
                host.daemon.proven = None;
                self.check_quorum_is_live(node, rule, epoch);
            }
            SetterStep::AwaitWalsenders { names } => {
                is_new = false;
                for name in names {
                    // Terminate the walsender. Its successor starts with the newest setting.
                    let name = name.parse();
                    if let Some(sender) = name
                        .ok()
                        .and_then(|parsed| commits.senders.get_mut(&parsed))
                    {
                        sender.is_connected = false;
                    }
                }
            }
            SetterStep::ReportInEffect { rule } => {
                is_new = host.daemon.proven.is_none_or(|proven| proven.rule != rule);
                if is_new {
                    commits.evaluated.retain(|quorum| quorum.id == rule);
                    host.daemon.proven = Some(VerifiedQuorum { rule, x: end });
                }
            }
            SetterStep::Overridden | SetterStep::Foreign { .. } | SetterStep::Poisoned { .. } => {
                self.violated(&format!("unexpected sync quorum step: {step:?}"));
                return;
            }
        }
        if let (true, Some(text)) = (is_new, text) {
            self.trace_member(node, || text);
        }
    }

    /// Returns the primary's report on synchronous replication.
    pub fn sync_report(&self, node: usize) -> Option<SyncReport> {
        let host = &self.nodes[node];
        let commits = host.postgres.commits.as_ref()?;
        let age = |since: Micros| (self.now - since) / 1000;
        // A WAL receiver of an older epoch may still be connected under its old name.
        let standbys = commits.senders.iter();
        let standbys = standbys.filter(|(name, _)| name.epoch == commits.epoch);
        let standbys = standbys.map(|(name, sender)| ObservedStandby {
            member: name.member.clone(),
            incarnation: name.incarnation,
            is_connected: sender.is_connected,
            proven_for_ms: sender.proven_since.map(age),
            late_for_ms: sender.late_since.map(age).filter(|ms| *ms > 100),
            has_failed: sender.has_failed,
        });
        let mut standbys: Vec<ObservedStandby> = standbys.collect();
        let newest = self.state_of(node).live_quorums.last();
        for (member, incarnation) in newest.iter().flat_map(|rule| &rule.set) {
            let is_seen = |standby: &ObservedStandby| {
                standby.member == *member && standby.incarnation == *incarnation
            };
            if !standbys.iter().any(is_seen) {
                standbys.push(ObservedStandby {
                    member: member.clone(),
                    incarnation: *incarnation,
                    is_connected: false,
                    proven_for_ms: None,
                    late_for_ms: Some(age(commits.started)),
                    has_failed: false,
                });
            }
        }
        Some(SyncReport {
            epoch: commits.epoch,
            started_unix_ms: commits.started,
            given: commits.given,
            proven: host.daemon.proven,
            unusable: None,
            standbys,
        })
    }

    /// Fetches missing WAL from another sealed member.
    pub fn fast_forward(&mut self, node: usize, from: usize, step: u8) -> Option<Micros> {
        if step == 0 {
            return Some(self.random.between(30 * MS, 300 * MS));
        }
        let works = |host: &crate::world::Node| {
            host.host_up
                && !host.host_frozen
                && matches!(
                    host.postgres.process,
                    crate::world::postgres::Process::Recovery(_)
                )
        };
        let end = |node: usize| {
            self.nodes[node]
                .postgres
                .data
                .as_ref()
                .map(|data| (data.timeline(), data.end))
        };
        // A daemon serves the files only for the fast-forward in its own cluster state.
        let wanted = self
            .state_of(from)
            .fast_forward
            .as_ref()
            .map(|wanted| (wanted.timeline, wanted.until));
        let can_copy = self.is_responsive(from)
            && wanted == end(from)
            && end(node)
                .zip(wanted)
                .is_some_and(|(own, source)| WalTail::between(own, source).is_some());
        let can = (can_copy || works(&self.nodes[from]))
            && works(&self.nodes[node])
            && self.network.both_ways(node, from);
        let (source, host) = crate::world::raft::pair(&mut self.nodes, from, node);
        if let (true, Some(theirs), Some(mine)) =
            (can, &source.postgres.data, &mut host.postgres.data)
            && mine.is_prefix_of(theirs)
        {
            mine.end = theirs.end;
            mine.history.clone_from(&theirs.history);
            let newest = self.log.newest();
            let entry = newest.ledger.entry(theirs.timeline());
            host.durable.line = host.durable.line.max(entry.map(|entry| entry.epoch));
            host.daemon.memory.void_seal();
            self.coverage.count("world", "fast-forwarded");
        }
        None
    }

    /// Whether recent writes on the primary are still unacknowledged.
    pub fn commits_wait(&self, primary: usize) -> bool {
        let host = &self.nodes[primary];
        let (Some(commits), Some(data)) = (&host.postgres.commits, &host.postgres.data) else {
            return self.is_sync();
        };
        data.end.0.saturating_sub(commits.acknowledged.0) > MAX_UNACKNOWLEDGED
    }
}
