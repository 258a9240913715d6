//! Checks on committed commands, mainly grants.
//!
//! - S4: another member is granted only after the old holder has released its epoch or every lease
//!   has expired in real time.
//! - S6, S15: the granted LSN is the best sealed one, or the data loss is recorded.

use std::rc::Rc;

use cluster_core::base::durability::Mode;
use cluster_core::features::failover::commands::Grant;
use cluster_core::{ClusterState, Command, Epoch, SealReport, SyncQuorum};

use crate::runner::labels;
use crate::world::World;

impl World {
    /// Runs after an entry is committed.
    pub fn on_committed(&mut self, entry_id: u32) {
        let count = self.log.states.len();
        let before = Rc::clone(&self.log.states[count - 2]);
        let is_done = self.log.outcomes.last().is_some_and(Result::is_ok);
        let stamp = Rc::clone(&self.log.arena[entry_id as usize].stamp);
        let vote = self.log.arena[entry_id as usize].vote;
        let name = labels::command(&stamp.command);
        if !is_done {
            self.coverage.count("rejected", name);
            return;
        }
        self.coverage.count("accepted", name);
        self.note_progress(&before, &stamp.command);
        self.check_live_quorums(&before, &stamp.command);
        match &stamp.command {
            Command::Grant(grant) => {
                self.note_hazards(&before, grant);
                if self
                    .history
                    .revoked_by
                    .take()
                    .is_some_and(|revoker| revoker != vote)
                {
                    let event = "leader changed during a failover";
                    self.coverage.count("world", event);
                }
                self.holder = self.index_of(&grant.member);
                // `async` mode guarantees no durability, and a promoted site continues the other
                // site's history.
                // The first primary after an upgrade or its undo has every commit in any mode.
                let is_first = before.is_switching_version();
                if is_first && grant.loss.is_some() && before.moving_request().is_none() {
                    self.violated("U1: a loss is recorded for the first primary of a version");
                }
                if grant.loss.is_some()
                    || before.settings.mode == Mode::Async && !is_first
                    || before.standby_leader.is_some()
                {
                    self.history.accepted_loss.insert(grant.epoch);
                }
                self.note_k_min(&before, &grant.first_quorum);
                // A member whose data directory has changed since its seal refuses the grant.
                let has_granted_data =
                    |node: &usize| self.nodes[*node].durable.incarnation == Some(grant.incarnation);
                if let Some(node) = self.holder.filter(has_granted_data) {
                    self.check_granted(grant.epoch, node);
                }
                self.check_grant(&before, grant);
            }
            Command::BeginGeneration { .. } => self.note_generation(),
            Command::Upgrade(_, command) => _ = self.note_upgrade(&before, command),
            Command::Revoke { .. } => self.history.revoked_by = Some(vote),
            Command::Release { epoch, member, .. } => {
                // A repeated release can commit after the next epoch was granted to another member.
                let by = self.index_of(member);
                self.history.released.extend(by.map(|by| (*epoch, by)));
            }
            Command::Activate { epoch, at, by, .. } => {
                self.check_confirmed(*epoch, *at, by);
                self.note_activated(*epoch);
            }
            Command::Propose { rule } => self.note_k_min(&before, rule),
            Command::Ask { id, .. } => {
                self.history.accepted.insert(id.clone());
            }
            Command::AddMember { member, .. } | Command::ReplaceMember { member, .. } => {
                let id = self
                    .log
                    .newest()
                    .members
                    .get(member)
                    .and_then(|m| m.joining);
                if let (Some(id), Some(node)) = (id, self.index_of(member)) {
                    self.nodes[node].id = id;
                }
            }
            _ => {}
        }
    }

    /// Counts the hazards that this failover encountered.
    fn note_hazards(&mut self, before: &ClusterState, grant: &Grant) {
        let Some(epoch_state) = &before.latest_epoch else {
            return;
        };
        let of_epoch = before.live_quorums.iter();
        if of_epoch
            .filter(|rule| rule.epoch == epoch_state.epoch)
            .count()
            > 1
        {
            self.coverage
                .count("world", "granted during a sync quorum change");
        }
        let position = |timeline, end| before.ledger.position(timeline, end);
        let own = position(grant.parent, grant.start);
        let is_dead =
            |seal: &&SealReport| seal.end > grant.start && position(seal.timeline, seal.end) < own;
        if grant.sealed.iter().find(is_dead).is_some() {
            self.coverage
                .count("world", "an abandoned timeline had more WAL");
        }
        let old = self.holder.filter(|old| self.names[*old] != grant.member);
        let left = old.and_then(|old| self.nodes[old].postgres.data.as_ref());
        if before.settings.mode == Mode::Async
            && left.is_some_and(|data| {
                data.timeline() == epoch_state.timeline && data.end > grant.start
            })
        {
            let event = "asynchronous failover lost WAL";
            self.coverage.count("world", event);
        }
    }

    /// Counts the transitions of the newest epoch and of the command's request.
    fn note_progress(&mut self, before: &ClusterState, command: &Command) {
        let newest = self.log.newest();
        let (from, to) = (labels::stage(before), labels::stage(newest));
        let id = match command {
            Command::Ask { id, .. }
            | Command::Step { id, .. }
            | Command::End { id, .. }
            | Command::BeginScheduled { id } => Some(id),
            _ => None,
        };
        let step = id.map(|id| (labels::step(before, id), labels::step(newest, id)));
        if from != to {
            self.coverage.count_transition("epoch phase", from, to);
        }
        match step {
            // Ended requests are pruned immediately.
            Some((from, "none")) if from != "none" => {
                self.coverage.count_transition("request", from, "ended")
            }
            Some((from, to)) if from != to => self.coverage.count_transition("request", from, to),
            Some(_) | None => {}
        }
    }

    fn note_k_min(&mut self, before: &ClusterState, rule: &SyncQuorum) {
        if before.settings.mode == Mode::Strict {
            self.history.k_min.insert(rule.id, before.settings.k_min);
        }
    }

    fn note_activated(&mut self, epoch: Epoch) {
        if !self.activated.insert(epoch) {
            return;
        }
        let holder = self
            .log
            .newest()
            .latest_epoch
            .as_ref()
            .map(|epoch_state| epoch_state.holder.clone());
        if let Some(node) = holder.and_then(|name| self.index_of(&name)) {
            self.history.primaries.push((epoch, node));
            self.check_activated(epoch, node);
        }
    }

    fn check_grant(&mut self, before: &ClusterState, grant: &Grant) {
        self.check_best(before, grant);
        // With clock jumps, a lease may never expire.
        if self.kind.jumps {
            return;
        }
        let Some(old) = &before.latest_epoch else {
            return;
        };
        if old.holder == grant.member {
            return;
        }
        for node in 0..self.nodes.len() {
            let host = &self.nodes[node];
            if host.name == grant.member || !host.host_up || host.host_frozen {
                continue;
            }
            // A member that released an epoch had no processes left from it or from earlier epochs,
            // so the remainder of those leases is harmless.
            let released = self.history.released.iter();
            let newest = released.rev().find(|(_, by)| **by == node);
            let counts = |epoch: Epoch| newest.is_none_or(|(released, _)| epoch > *released);
            let now = self.local(node);
            let holder_lives =
                host.daemon_up && host.holder.valid_until > now && counts(host.holder.epoch);
            let guard_now = self.local_of_guard(node);
            let guard_lives =
                host.guard.deadline > guard_now && host.guard.armed.is_some_and(counts);
            let is_live = holder_lives || guard_lives;
            if is_live {
                let text = format!(
                    "S4: granted to {} while {} holds a lease",
                    grant.member, host.name
                );
                self.violated(&text);
                return;
            }
        }
    }

    fn check_best(&mut self, before: &ClusterState, grant: &Grant) {
        let position = |timeline, end| before.ledger.position(timeline, end);
        let best = grant
            .sealed
            .iter()
            .filter_map(|seal| position(seal.timeline, seal.end))
            .max();
        if position(grant.parent, grant.start) < best && grant.loss.is_none() {
            let eligible = before
                .members
                .iter()
                .filter(|(_, member)| member.tags.priority() > 0)
                .map(|(name, _)| name);
            let best_eligible = eligible
                .filter_map(|name| grant.sealed.iter().find(|seal| seal.member == *name))
                .filter_map(|seal| position(seal.timeline, seal.end))
                .max();
            if position(grant.parent, grant.start) < best_eligible {
                let text = format!(
                    "S6 S15: granted below the best sealed LSN with no loss recorded: {grant:?}"
                );
                self.violated(&text);
            }
        }
    }
}
