//! Finds out whether a quorum recovery has excluded this member, before it can open a primary.
//!
//! Lost hosts that return together form a quorum of the old group. Every primary needs a `Grant` and
//! an `Activate`, so the leader writes neither until it has asked the members outside that quorum.
//! A running member asks in the background, so a failover does not wait.

use std::time::Duration;

use cluster_core::features::quorum_recovery::state::RaftGeneration;
use cluster_core::{Command, MemberName};
use clusterd_guard::mutants::{self, Mutant};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::client::SurvivorClient;
use crate::raft::store::ClusterStore;

/// How long a check that began within a quorum stays valid. A recovery needs that quorum to be gone,
/// and then waits 12 s before it has a primary.
const CHECK_VALIDITY: Duration = Duration::from_secs(10);

impl ClusterStore {
    /// Asks the members that `is_silent` selects, and returns the generation that has excluded this
    /// one, if any of them belongs to it. An unreachable member proves nothing and is skipped.
    pub async fn excluded_by(
        &self,
        is_silent: impl Fn(&MemberName) -> bool,
    ) -> Option<RaftGeneration> {
        if mutants::is_on(Mutant::LostHostKeepsRunning) {
            return None;
        }
        let began = Instant::now();
        // The network may come back during a check that began without a quorum.
        let is_conclusive = self.is_in_quorum();
        let mut others = self.other_members();
        others.retain(|(name, _)| is_silent(name));
        let client = SurvivorClient::new(self);
        let mut answers = FuturesUnordered::new();
        for (name, address) in &others {
            answers.push(client.superseded_by(name, address));
        }
        while let Some(answer) = answers.next().await {
            if let Ok(Some(generation)) = answer {
                self.set_checked_at(None);
                return Some(generation);
            }
        }
        if is_conclusive {
            self.set_checked_at(Some(began));
        }
        None
    }

    /// Whether `command` leads to a primary although a recovery has excluded this member.
    pub(crate) async fn is_excluded_from(&self, command: &Command) -> bool {
        let opens = matches!(command, Command::Grant(_) | Command::Activate { .. });
        opens && !self.is_checked() && Box::pin(self.excluded_by(|_| true)).await.is_some()
    }

    fn is_checked(&self) -> bool {
        let at = *self.shared.generation_checked_at.lock();
        at.is_some_and(|at| at.elapsed() < CHECK_VALIDITY)
    }

    fn set_checked_at(&self, at: Option<Instant>) {
        *self.shared.generation_checked_at.lock() = at;
    }

    pub(crate) fn is_in_quorum(&self) -> bool {
        let role = self.shared.role.borrow().clone();
        let contact = *self.shared.last_leader_contact.borrow();
        let limit = self.shared.times.election();
        (role.is_ready && !role.is_silent) || contact.is_some_and(|at| at.elapsed() < limit)
    }

    /// From the Raft membership, which is known before any entry is applied.
    fn other_members(&self) -> Vec<(MemberName, String)> {
        let own = self.identity().node_id;
        self.nodes()
            .into_iter()
            .filter(|(id, _)| *id != own)
            .filter_map(|(_, node)| Some((node.name.parse().ok()?, node.address)))
            .collect()
    }
}
