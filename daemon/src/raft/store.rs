//! [`ClusterStore`], the daemon's interface to Raft: propose, read, watch and renew.
//!
//! Being the leader in openraft's metrics confers no authority. Every authoritative answer requires
//! a round of heartbeats started after the request, and [`Granter::is_ready`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_core::base::lease::{Granter, LeaderVote, LeaseTimes};
use cluster_core::cluster::{conflicts, limits};
use cluster_core::{Applied, ClusterState, Command, Epoch, Incarnation, MemberName, NodeId};
use openraft::ChangeMembers;
use openraft::error::{ClientWriteError, RaftError};
use tokio::sync::watch;
use tokio::time::Instant;

use super::leadership::node::Shared;
use super::results::{LeaseRenewal, MembershipError, ProposeError, RenewRefused, Role, Written};
use super::size;
use super::storage::state_machine::AppliedState;
use super::types::{Identity, PeerNode};

/// The minimum interval between elections started by [`ClusterStore::elect`]
/// (`docs/internals/design.md`, section 4).
pub const MIN_ELECTION_INTERVAL: Duration = Duration::from_secs(30);

/// A handle to the replicated cluster state. Clones share the same store.
#[derive(Clone)]
pub struct ClusterStore {
    pub(crate) shared: Arc<Shared>,
}

impl ClusterStore {
    /// The times that Raft's heartbeat and election timers use. They are fixed when the daemon starts.
    pub fn timers(&self) -> LeaseTimes {
        self.shared.times
    }

    /// This member's Raft identity.
    pub fn identity(&self) -> &Identity {
        &self.shared.identity
    }

    /// The latest applied state.
    pub fn state(&self) -> Arc<AppliedState> {
        self.shared.machine.watch().borrow().clone()
    }

    /// Watches the applied state.
    pub fn watch(&self) -> watch::Receiver<Arc<AppliedState>> {
        self.shared.machine.watch()
    }

    /// Watches this process's Raft role.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.shared.role.subscribe()
    }

    /// The fatal error that stopped Raft on this member, if any.
    pub fn failure(&self) -> Option<String> {
        self.shared.failure.cause()
    }

    /// openraft's metrics.
    pub fn metrics(&self) -> openraft::RaftMetrics<u64, PeerNode> {
        self.shared.raft.metrics().borrow().clone()
    }

    /// The number of retained log entries.
    pub fn kept_entries(&self) -> usize {
        self.shared.log.kept_entries()
    }

    /// Proposes a command and returns once it is committed and applied locally. Long texts in it
    /// are shortened, and a command that exceeds a limit or conflicts with an open operation is
    /// rejected without being written.
    ///
    /// # Errors
    ///
    /// [`ProposeError`]. Only after `TimedOutUnknown` or `Stopped` is the outcome unknown.
    pub async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.write(command).await.map(|written| written.applied)
    }

    /// Like [`ClusterStore::propose`], but also returns the log index.
    ///
    /// # Errors
    ///
    /// [`ProposeError`].
    pub async fn write(&self, mut command: Command) -> Result<Written, ProposeError> {
        if self.shared.quorum_monitor.is_suspended() || self.is_excluded_from(&command).await {
            return Err(ProposeError::NotLeader {
                leader: None,
                address: None,
            });
        }
        limits::shorten_texts(&mut command);
        // Only the leader's state is current. Another member returns `NotLeader` below.
        let metrics = self.metrics();
        if metrics.state.is_leader() {
            let applied = self.state();
            limits::check(&applied.state, &command)?;
            // An entry that is not applied yet may end the conflicting operation, so `apply` decides.
            if metrics.last_applied.map(|id| id.index) == metrics.last_log_index {
                conflicts::check(&applied.state, &command)?;
            }
        }
        size::check_command(&command)?;
        let limit = self.shared.times.election() * 4;
        let (log_id, answer) = self.shared.write(command, limit).await?;
        match answer {
            Some(Ok(applied)) => Ok(Written {
                applied,
                index: log_id.index,
            }),
            Some(Err(rejected)) => Err(rejected.into()),
            None => Err(ProposeError::Stopped(
                "the applied entry returned no result".to_owned(),
            )),
        }
    }

    /// Confirms a renewal of `member`'s lease for `epoch`.
    ///
    /// The heartbeat round starts after this call, and the result is computed under the same lock
    /// that applies entries.
    ///
    /// # Errors
    ///
    /// [`RenewRefused`].
    pub async fn renew(
        &self,
        member: &MemberName,
        epoch: Epoch,
        incarnation: Incarnation,
    ) -> Result<LeaseRenewal, RenewRefused> {
        let vote = self.confirm_leadership().await?;
        let mut inner = self.shared.machine.lock();
        let inner = &mut *inner;
        inner.advance_clock();
        if !inner.granter.is_ready(vote) {
            return Err(RenewRefused::NotReady);
        }
        check_grant(&inner.state, member, epoch, incarnation)?;
        let lease = inner.state.settings.times().lease;
        inner.granter.confirm(lease);
        // Only live sync quorums of this epoch count: the primary must not wait for a withdrawn
        // one.
        let of_epoch = inner.state.live_quorums.iter().rev();
        let newest = of_epoch.into_iter().find(|rule| rule.epoch == epoch);
        Ok(LeaseRenewal {
            lease,
            newest_quorum: newest.map_or(inner.state.last_quorum, |rule| rule.id),
        })
    }

    /// Confirms with a new heartbeat round that a quorum still accepts this process as the leader
    /// under the returned vote. The leader is then ready, and all earlier commits are applied
    /// locally.
    ///
    /// # Errors
    ///
    /// [`RenewRefused`], never `NotGranted`.
    pub async fn confirm_leadership(&self) -> Result<LeaderVote, RenewRefused> {
        self.shared.confirm().await
    }

    /// Reads the lease granter, with its clock advanced to now, and the matching cluster state.
    ///
    /// The result is valid only if [`Granter::is_ready`] holds for the vote that
    /// [`ClusterStore::confirm_leadership`] has just returned.
    pub fn granter<T>(&self, read: impl FnOnce(&Granter, &ClusterState) -> T) -> T {
        let mut inner = self.shared.machine.lock();
        inner.advance_clock();
        read(&inner.granter, &inner.state)
    }

    /// Records that `member` has called this one.
    pub fn record_call(&self, member: &MemberName) {
        if let Some(member) = self.state().state.members.get(member) {
            let node = member.joining.unwrap_or(member.node);
            self.shared.quorum_monitor.called(node.0);
        }
    }

    /// Tells Raft whether this member is sending reports. If not, Raft calls the leader itself.
    pub fn set_reporting(&self, is_reporting: bool) {
        self.shared
            .is_reporting
            .store(is_reporting, Ordering::Relaxed);
    }

    /// Whether this member and those that have called it recently are a quorum.
    pub fn is_called_by_quorum(&self) -> bool {
        self.shared.is_called_by_quorum(self.shared.call_timeout())
    }

    /// The members that have called this one recently.
    pub fn callers(&self) -> BTreeSet<MemberName> {
        let since = super::boottime().before(self.shared.call_timeout());
        let nodes = Vec::from_iter(self.shared.quorum_monitor.callers().since(since));
        self.names(&nodes)
    }

    /// The members whose host has refused a connection within the last lease. That covers the time between
    /// a starting daemon's first connection and its first report.
    pub fn refused_by(&self) -> BTreeSet<MemberName> {
        let since = super::boottime().before(self.state().state.settings.times().lease);
        let nodes = Vec::from_iter(self.shared.quorum_monitor.callers().refusing_since(since));
        self.names(&nodes)
    }

    fn names(&self, nodes: &[u64]) -> BTreeSet<MemberName> {
        let applied = self.state();
        let name = |node: &u64| Some(applied.state.member_of(NodeId(*node))?.0.clone());
        nodes.iter().filter_map(name).collect()
    }

    /// Starts an election for this member, at most every 30 s in one epoch, and returns whether it did.
    ///
    /// The caller must ensure that the primary's lease outlasts two elections.
    pub async fn elect(&self) -> bool {
        let epoch = self.state().state.epoch();
        {
            let mut last = self.shared.last_elect.lock();
            if last.is_some_and(|(of, at)| of == epoch && at.elapsed() < MIN_ELECTION_INTERVAL) {
                return false;
            }
            *last = Some((epoch, Instant::now()));
        }
        let role = self.shared.role.borrow().clone();
        let contact = *self.shared.last_leader_contact.borrow();
        let is_called = contact.is_some_and(|at| at.elapsed() < self.shared.times.election_max);
        if role.is_leader || !role.is_voter || role.leader.is_none() || !is_called {
            return false;
        }
        self.shared.raft.trigger().elect().await.is_ok()
    }

    /// Replaces voter `old` with `new`, which must already be serving at its address: adds it as a
    /// learner, waits for it to catch up, and swaps them. Idempotent.
    ///
    /// # Errors
    ///
    /// [`MembershipError`].
    pub async fn replace_voter(
        &self,
        old: NodeId,
        new: NodeId,
        node: PeerNode,
        limit: Duration,
    ) -> Result<(), MembershipError> {
        let mut voters = self.voters();
        if voters.contains(&new.0) && !voters.contains(&old.0) {
            return Ok(());
        }
        self.add_learner(new, node, limit).await?;
        voters.remove(&old.0);
        voters.insert(new.0);
        self.change_with_timeout(limit, self.shared.raft.change_membership(voters, false))
            .await
    }

    /// Adds `new` as an additional voter.
    ///
    /// # Errors
    ///
    /// [`MembershipError`].
    pub async fn add_voter(
        &self,
        new: NodeId,
        node: PeerNode,
        limit: Duration,
    ) -> Result<(), MembershipError> {
        self.add_learner(new, node, limit).await?;
        let added = ChangeMembers::AddVoterIds(BTreeSet::from([new.0]));
        self.change_with_timeout(limit, self.shared.raft.change_membership(added, false))
            .await
    }

    /// Adds a learner and waits until it has stored the entry that added it.
    ///
    /// While the log is short, openraft treats a learner that has never answered as caught up. As
    /// the second voter, it would cost the leader its quorum and the primary its lease.
    async fn add_learner(
        &self,
        new: NodeId,
        node: PeerNode,
        limit: Duration,
    ) -> Result<(), MembershipError> {
        let raft = &self.shared.raft;
        self.change_with_timeout(limit, raft.add_learner(new.0, node, true))
            .await?;
        let added = *raft.metrics().borrow().membership_config.log_id();
        let wait = raft.wait(Some(limit));
        let stored = wait.metrics(
            |metrics| {
                // A former leader has no progress, and its next change is refused.
                let progress = metrics.replication.as_ref();
                progress.is_none_or(|matched| matched.get(&new.0).is_some_and(|at| *at >= added))
            },
            "the learner has stored its membership entry",
        );
        match Box::pin(stored).await {
            Ok(_) => Ok(()),
            Err(_) => Err(MembershipError::Refused(format!(
                "node {new} does not replicate the log"
            ))),
        }
    }

    /// Removes `old` from the group, whether it is a voter or a learner.
    ///
    /// # Errors
    ///
    /// [`MembershipError`].
    pub async fn remove_voter(&self, old: NodeId, limit: Duration) -> Result<(), MembershipError> {
        let one = BTreeSet::from([old.0]);
        let removed = if self.voters().contains(&old.0) {
            ChangeMembers::RemoveVoters(one)
        } else {
            ChangeMembers::RemoveNodes(one)
        };
        self.change_with_timeout(limit, self.shared.raft.change_membership(removed, false))
            .await
    }

    /// The voters of the latest known configuration.
    pub fn voters(&self) -> BTreeSet<u64> {
        self.shared
            .raft
            .metrics()
            .borrow()
            .membership_config
            .membership()
            .voter_ids()
            .collect()
    }

    /// The nodes of the latest known configuration.
    pub fn nodes(&self) -> BTreeMap<u64, PeerNode> {
        let metrics = self.shared.raft.metrics();
        let metrics = metrics.borrow();
        let nodes = metrics.membership_config.membership().nodes();
        nodes.map(|(id, node)| (*id, node.clone())).collect()
    }

    /// Shuts down Raft in this process and closes its files.
    pub async fn shutdown(&self) {
        self.shared.inbox.detach();
        let ticker = self.shared.ticker.lock().take();
        if let Some(ticker) = ticker {
            ticker.abort();
            // A tick that is still running would report the shutdown as a failure.
            let _ = ticker.await;
        }
        if let Err(error) = self.shared.raft.shutdown().await {
            tracing::warn!(%error, "could not shut down Raft cleanly");
        }
        self.shared.log.close().await;
    }

    async fn change_with_timeout<T>(
        &self,
        limit: Duration,
        change: impl Future<Output = Result<T, RaftError<u64, ClientWriteError<u64, PeerNode>>>>,
    ) -> Result<(), MembershipError> {
        match tokio::time::timeout(limit, change).await {
            Err(_elapsed) => Err(MembershipError::TimedOutUnknown),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(MembershipError::NotLeader)
            }
            Ok(Err(error)) => Err(MembershipError::Refused(error.to_string())),
        }
    }
}

/// Checks that `epoch` is currently granted to this incarnation of `member`.
fn check_grant(
    state: &ClusterState,
    member: &MemberName,
    epoch: Epoch,
    incarnation: Incarnation,
) -> Result<(), RenewRefused> {
    let refuse = |why: String| Err(RenewRefused::NotGranted { why });
    let Some(epoch_state) = state.granted() else {
        return refuse(format!(
            "epoch {} is not granted to any member",
            state.epoch()
        ));
    };
    if epoch_state.epoch != epoch {
        return refuse(format!(
            "the current epoch is {}, not {epoch}",
            epoch_state.epoch
        ));
    }
    if epoch_state.holder != *member {
        return refuse(format!(
            "epoch {} is granted to {}",
            epoch_state.epoch, epoch_state.holder
        ));
    }
    if epoch_state.incarnation != incarnation {
        return refuse(format!(
            "epoch {} was granted to incarnation {}, not {incarnation}",
            epoch_state.epoch, epoch_state.incarnation
        ));
    }
    Ok(())
}
