//! The leader's loop: reports and truth in, one proposal out. It only proposes.
//!
//! Every process runs it; it does something only while it leads, is ready, and has just confirmed
//! that with a quorum.

mod memory;
mod view;
mod words;

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use cluster_core::change::Command;
use cluster_core::change::command::Founder;
use cluster_core::decide::pace::leader_may_rest;
use cluster_core::decide::{RuleVerdict, Verdict, VoterChange};
use cluster_core::model::ids::ClusterId;
use cluster_core::model::lease::LeaderVote;
use cluster_core::model::state::Identity;
use cluster_core::model::{
    ClusterName, ClusterState, Generation, MemberKind, MemberName, NodeId, Settings,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::backend::Backend;
use crate::coalesced;
use crate::lease::now;
use crate::raft::{ClusterStore, ProposeError};

use memory::Memory;

/// A look this often when nothing happens; sooner when the primary is about to count as lost.
const CALM: Duration = Duration::from_millis(250);
/// A look this often while another member leads; becoming the leader wakes the loop.
const IDLE: Duration = Duration::from_secs(1);
/// A look this often while a hand-over or failover is under way: news wake the loop, and what only waits for a lease to
/// run out is looked at when it has.
const BRISK: Duration = Duration::from_millis(20);
/// The soonest next look.
const SOONEST: Duration = Duration::from_millis(5);
/// After a proposal that did not come through.
const AFTER_FAILURE: Duration = Duration::from_millis(100);
/// One replacement of a voter, catch-up included.
const REPLACE_LIMIT: Duration = Duration::from_secs(120);

/// What the config file says the cluster is formed with.
#[derive(Clone, Debug)]
pub struct Founding {
    /// Name.
    pub cluster: ClusterName,
    /// Settings.
    pub settings: Settings,
    /// Members, sorted by name.
    pub members: Vec<(MemberName, MemberKind, String)>,
}

/// The loop's parts.
pub struct ClusterLoop {
    /// Own Raft id.
    pub me: NodeId,
    /// The truth.
    pub store: ClusterStore,
    /// Reports, and where the leader's words go.
    pub backend: Arc<Backend>,
    /// For the first entry.
    pub founding: Founding,
}

impl ClusterLoop {
    /// Runs until `shutdown`.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        let mut memory = Memory::new();
        let mut state = self.store.watch();
        let mut role = self.store.role();
        let reports = Arc::clone(&self.backend.reports);
        let mut next = Instant::now();
        loop {
            tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                _ = state.changed() => {}
                _ = role.changed() => {}
                () = reports.news() => {}
                () = sleep_until(next) => {}
            }
            let pace = self.turn(&mut memory).await;
            next = coalesced::after(pace);
        }
    }

    async fn turn(&self, memory: &mut Memory) -> Duration {
        let leading = {
            let role = self.store.role();
            let role = role.borrow();
            role.vote.filter(|_| role.is_leader && role.is_ready)
        };
        let Some(vote) = leading else {
            self.step_back(memory);
            return IDLE;
        };
        if memory.vote != Some(vote) {
            let grants = std::mem::take(&mut memory.grants);
            *memory = Memory {
                vote: Some(vote),
                grants,
                ..Memory::new()
            };
            tracing::info!(term = vote.term, "leads");
        }
        let state = self.store.state().state.clone();
        if state.identity.is_none() {
            return self.form().await;
        }
        memory.learn(&state, self.store.granter(|granter, _| granter.stamp()));
        self.count_failovers(memory, &state);
        let (verdict, summary) = self.judge_and_summarize(memory, &state);
        self.note(memory, &summary);
        if !is_action(&verdict, memory) {
            return if leader_may_rest(&state) {
                self.until_suspect(&state)
            } else {
                self.until_waited_out()
            };
        }
        // Decided on what was known; now known to be the leader still, decided again.
        if !self.confirm(vote).await {
            return AFTER_FAILURE;
        }
        let state = self.store.state().state.clone();
        memory.learn(&state, self.store.granter(|granter, _| granter.stamp()));
        let verdict = self.judge(memory, &state);
        self.carry_out(memory, verdict).await
    }

    /// When nothing happens meanwhile, the next look is due as soon as the primary's silence counts.
    fn until_suspect(&self, state: &ClusterState) -> Duration {
        let suspect_after = state.settings.times().suspect_after();
        let silent_for = self.store.granter(|granter, _| granter.base_age());
        match suspect_after.checked_sub(silent_for) {
            Some(left) => (left + Duration::from_millis(1)).clamp(SOONEST, CALM),
            // It counts already, and the verdict is still to wait: that changes at a calm pace.
            None => CALM / 4,
        }
    }

    /// The lease that somebody else may still hold ends when it ends, between two looks.
    fn until_waited_out(&self) -> Duration {
        match self.store.granter(|granter, _| granter.wait_left()) {
            Duration::ZERO => BRISK,
            left => (left + Duration::from_millis(1)).min(BRISK),
        }
    }

    fn step_back(&self, memory: &mut Memory) {
        if memory.vote.take().is_some() {
            tracing::info!("does not lead any more");
            if let Some(task) = memory.replacing.take() {
                task.abort();
            }
            let mut words = self
                .backend
                .words
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            words.verdicts.clear();
            words.asked_to_lead = None;
        }
    }

    async fn confirm(&self, vote: LeaderVote) -> bool {
        match self.store.confirm_leadership().await {
            Ok(confirmed) => {
                confirmed == vote && self.store.granter(|granter, _| granter.is_ready(vote))
            }
            Err(error) => {
                tracing::debug!(%error, "leadership is not confirmed");
                false
            }
        }
    }

    /// The first entry of a new group.
    async fn form(&self) -> Duration {
        let identity = self.store.identity();
        let members = self
            .founding
            .members
            .iter()
            .zip(1..)
            .map(|((name, kind, peer), node)| Founder {
                name: name.clone(),
                node: NodeId(node),
                kind: *kind,
                peer: peer.clone(),
            })
            .collect();
        let form = Command::Form {
            identity: Identity {
                id: ClusterId(identity.cluster_id.clone()),
                name: self.founding.cluster.clone(),
                generation: Generation(identity.generation),
            },
            members,
            settings: Box::new(self.founding.settings.clone()),
        };
        match self.store.propose(form).await {
            Ok(_) => Duration::ZERO,
            Err(error) => {
                tracing::warn!(%error, "the group's first entry was not written");
                AFTER_FAILURE
            }
        }
    }

    async fn carry_out(&self, memory: &mut Memory, verdict: RuleVerdict) -> Duration {
        match verdict.verdict {
            Verdict::Pass | Verdict::Wait(_) => BRISK,
            Verdict::Propose(command, reason) => {
                tracing::info!(rule = verdict.rule, reason = reason.code(), "{reason}");
                match self.backend.propose_here(*command).await {
                    Ok(()) => Duration::ZERO,
                    Err(ProposeError::Rejected(why)) => {
                        tracing::warn!(rule = verdict.rule, %why, "the proposal was refused");
                        AFTER_FAILURE
                    }
                    Err(error) => {
                        tracing::warn!(rule = verdict.rule, %error, "the proposal did not come through");
                        AFTER_FAILURE
                    }
                }
            }
            Verdict::Voters(change, reason) => {
                self.change_voters(memory, &change, &reason.to_string());
                BRISK
            }
            Verdict::Elect(member, reason) => {
                tracing::info!(reason = reason.code(), "{reason}");
                let mut words = self
                    .backend
                    .words
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                words.asked_to_lead = Some(member.clone());
                memory.elect_asked = Some((member, now()));
                CALM
            }
        }
    }

    /// Learner, catch-up and swap are one task; the next turns see how far the voters are.
    fn change_voters(&self, memory: &mut Memory, change: &VoterChange, why: &str) {
        if memory
            .replacing
            .as_ref()
            .is_some_and(|task| !task.is_finished())
        {
            return;
        }
        let new = match change {
            VoterChange::AddLearner { node, .. }
            | VoterChange::Swap { new: node, .. }
            | VoterChange::Add(node) => *node,
            VoterChange::Remove(node) => {
                memory.replacing = Some(self.retire(*node, why));
                return;
            }
        };
        let state = self.store.state().state.clone();
        let joining = state
            .members
            .iter()
            .find(|(_, member)| member.joining == Some(new));
        let Some((name, member)) = joining else {
            return;
        };
        let old = (member.node != new).then_some(member.node);
        let (name, peer) = (name.clone(), member.addresses.peer.clone());
        tracing::info!(member = %name, "{why}");
        let store = self.store.clone();
        memory.replacing = Some(tokio::spawn(async move {
            match store.let_in(&name, &peer, old, new, REPLACE_LIMIT).await {
                Ok(()) => tracing::info!(member = %name, "votes under its new id {new}"),
                Err(error) => {
                    tracing::warn!(member = %name, %error, "could not be let in yet");
                    // Bounded pace; the next turn asks again.
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }));
    }
}

impl ClusterLoop {
    fn retire(&self, node: NodeId, why: &str) -> JoinHandle<()> {
        tracing::info!("{why}");
        let store = self.store.clone();
        tokio::spawn(async move {
            if let Err(error) = store.remove_voter(node, REPLACE_LIMIT).await {
                tracing::warn!(%node, %error, "could not be taken out of the group yet");
                // Bounded pace; the next turn asks again.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        })
    }
}

fn is_action(verdict: &RuleVerdict, memory: &Memory) -> bool {
    match verdict.verdict {
        Verdict::Pass | Verdict::Wait(_) => false,
        Verdict::Voters(..) => memory
            .replacing
            .as_ref()
            .is_none_or(JoinHandle::is_finished),
        Verdict::Propose(..) | Verdict::Elect(..) => true,
    }
}
