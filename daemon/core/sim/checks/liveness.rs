//! Liveness: once the faults end, the cluster recovers and stays healthy.
//!
//! - L1: there is an open primary.
//! - L2: every standby streams.
//! - L3, L6: every operation and request ends.
//! - L4: a healthy cluster keeps its primary.
//! - L5: commits are acknowledged by the configured number of standbys.

use cluster_core::{Command, Epoch, MemberKind, RequestKind, RestoreStage};

use crate::world::World;
use crate::world::network::SECOND;
use crate::world::postgres::Process;

/// Recovery deadline after the last fault. It covers one unresponsive server (10 s) or one request
/// step (30 s), elections, one failover and one clone.
pub const RECOVERY_DEADLINE: u64 = 75 * SECOND;

/// How long the operator waits before forcing a failover that accepts data loss.
const OPERATOR_DELAY: u64 = 20 * SECOND;

impl World {
    /// Returns the cluster's problems. Empty if it is healthy.
    pub fn health_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let Some(primary) = self.open_primary() else {
            return vec!["L1: no open primary".to_owned()];
        };
        let state = self.log.newest();
        let epoch = state.epoch();
        if state
            .granted()
            .is_none_or(|epoch_state| !epoch_state.is_activated)
        {
            problems.push("L1: the epoch is not activated".to_owned());
        }
        if !self.is_responsive(primary) {
            problems.push("L1: the primary's daemon does not run".to_owned());
        }
        if self.is_sync() {
            let newest = state.live_quorums.last();
            let able = state
                .databases()
                .filter(|(name, _)| **name != self.names[primary] && state.sync_priority(name) > 0);
            let wanted = state.settings.wanted_k().min(able.count() as u32);
            if newest.is_none_or(|rule| rule.k < wanted) {
                problems.push(format!(
                    "L5: {wanted} standbys could be synchronous: {newest:?}"
                ));
            } else if state.live_quorums.len() > 1 {
                problems.push(format!("L5: a sync quorum is not activated: {newest:?}"));
            } else if self.commits_wait(primary) {
                problems.push(format!("L5: commits are blocked: {newest:?}"));
            }
        }
        for (node, host) in self.nodes.iter().enumerate() {
            if node == primary || host.kind == MemberKind::Witness {
                continue;
            }
            let streams = match &host.postgres.process {
                Process::Recovery(recovery) => {
                    recovery.is_streaming && recovery.receiver.is_some_and(|to| to.epoch == epoch)
                }
                Process::None | Process::Starting { .. } | Process::Writable(_) => false,
            };
            if !streams || host.daemon.work.is_some() {
                problems.push(format!("L2: {} does not stream", host.name));
            }
        }
        for request in state.open_requests() {
            problems.push(format!(
                "L3 L6: request {} is open at {:?}",
                request.id, request.step
            ));
        }
        if state
            .restore
            .as_ref()
            .is_some_and(|restore| restore.is_open())
        {
            problems.push("L3: a restore is still open".to_owned());
        }
        if state.open_upgrade().is_some() {
            problems.push("L3: an upgrade is still open".to_owned());
        }
        if state.previous_lease.is_some() {
            problems.push("L3: a lease change is not settled".to_owned());
        }
        if !state.schedules.is_empty() || !state.maintenance.is_empty() {
            problems.push("L3: a schedule or maintenance is still active".to_owned());
        }
        if state.members.len() < self.nodes.len() {
            problems.push("L3: a removed member has not been added again".to_owned());
        }
        if state
            .members
            .values()
            .any(|member| member.joining.is_some())
        {
            problems.push("L3: a member is still joining".to_owned());
        }
        problems
    }

    /// Requests the replacement of wiped members again, in case the first request was lost.
    pub fn replace_wiped_members(&mut self) {
        for node in 0..self.nodes.len() {
            let member = self.names[node].clone();
            if !self.nodes[node].raft.is_wiped || self.nodes[node].is_absent {
                continue;
            }
            let (peer, by) = (format!("{member}:8009"), "operator".to_owned());
            let known = self.log.newest().members.get(&member);
            match known.map(|known| known.joining.is_some()) {
                Some(true) => {}
                Some(false) => drop(self.operator(Command::ReplaceMember { member, peer, by })),
                None => {
                    let kind = self.nodes[node].kind;
                    self.operator(Command::AddMember {
                        member,
                        kind,
                        peer,
                        by,
                    });
                }
            }
        }
    }

    /// Forces a failover, as an operator would, if every candidate exceeds the allowed data loss.
    pub fn accept_loss(&mut self) {
        let Some(leader) = self.ready_leader() else {
            return;
        };
        let state = self.log.newest();
        let is_open = state.moving_request().is_some() || state.granted().is_some();
        // After an undone restore, a member's pre-restore data may have been lost with its disk.
        let is_undone =
            state.restore.as_ref().map(|restore| &restore.stage) == Some(&RestoreStage::Undone);
        // A quorum recovery can interrupt a rewind that a survivor began after the plan was made.
        let lacks_survivor = state.open_recovery().is_some_and(|(_, survivors)| {
            let mut nodes = survivors.set.keys().filter_map(|name| self.index_of(name));
            nodes.any(|node| self.intact_data(node).is_none())
        });
        let lacks_data = is_undone || lacks_survivor;
        let waits = self.nodes[leader].leader_state.last_verdict;
        if is_open || waits != "no-candidate" && !(lacks_data && waits == "missing-members") {
            return;
        }
        let reports = self.nodes[leader].leader_state.reports.values();
        let best = reports.filter_map(|seen| {
            let seal = seen.report.seal.as_ref()?;
            let position = state.ledger.position(seal.timeline, seal.end)?;
            let directory = (&seal.member, seal.incarnation);
            let is_current = state.is_current_generation(directory, (seal.timeline, seal.end));
            Some((is_current, position, seal.member.clone()))
        });
        let Some((_, _, to)) = best.max() else { return };
        // Only a member tagged `nofailover` may have the pre-restore data.
        if is_undone
            && state.tags_of(&to).nofailover
            && let Some(node) = self.index_of(&to)
            && self.nodes[node].tags.nofailover
        {
            self.nodes[node].tags.nofailover = false;
            return;
        }
        self.coverage.count("world", "operator accepted a loss");
        let id = self.new_request();
        let kind = RequestKind::Failover { to };
        self.operator(Command::Ask {
            id,
            kind,
            by: "operator".to_owned(),
        });
    }

    /// Runs until the cluster first becomes healthy.
    pub fn must_become_healthy(&mut self) {
        let end = self.now + RECOVERY_DEADLINE;
        while self.now < end && self.violations.is_empty() && !self.health_problems().is_empty() {
            self.run_until(self.now + SECOND / 8);
        }
        if self.now >= end {
            let text = format!(
                "L1: the cluster never became healthy: {}",
                self.health_problems().join("; ")
            );
            self.violated(&text);
        }
    }

    /// Runs until the cluster is healthy. Records a violation if it misses the deadline or does not
    /// stay healthy.
    pub fn must_heal(&mut self) {
        let end = self.now + RECOVERY_DEADLINE;
        let force_after = self.now + OPERATOR_DELAY;
        let (mut healthy_epoch, mut healthy_since) = (Epoch::NONE, self.now);
        while self.now < end && self.violations.is_empty() {
            if self.log.newest().pause.is_some() {
                self.operator(Command::Resume {
                    by: "sim".to_owned(),
                });
            }
            self.replace_wiped_members();
            self.revert_settings();
            self.end_operations();
            self.end_restore();
            self.end_upgrade();
            if self.now > force_after {
                self.accept_loss();
            }
            self.run_until(self.now + SECOND / 4);
            // Require two seconds of health in one epoch, so that operations in progress have
            // ended.
            let epoch = self.log.newest().epoch();
            if !self.health_problems().is_empty() || epoch != healthy_epoch {
                healthy_epoch = epoch;
                healthy_since = self.now;
            }
            if self.now - healthy_since >= 2 * SECOND {
                break;
            }
        }
        let problems = self.health_problems();
        if !problems.is_empty() && self.violations.is_empty() {
            let incarnations: Vec<_> = self
                .nodes
                .iter()
                .map(|node| node.durable.incarnation)
                .collect();
            let text = format!(
                "not healthy within {} s: {}; {:?}, incarnations {incarnations:?}",
                RECOVERY_DEADLINE / SECOND,
                problems.join("; "),
                self.log.newest().live_quorums
            );
            self.violated(&text);
            return;
        }
        let epoch = self.log.newest().epoch();
        self.run_until(self.now + 4 * SECOND);
        if self.violations.is_empty() && self.log.newest().epoch() != epoch {
            self.violated("L4: a healthy cluster changed its primary");
        }
    }
}
