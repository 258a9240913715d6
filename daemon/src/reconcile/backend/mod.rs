//! Connects the control loops to the other members: forwards proposals, reports and lease renewals
//! to the leader, and answers them when this member is the leader.

mod reporter;
mod reports;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_core::base::lease::BootTime;
use cluster_core::cluster::feature_version;
use cluster_core::cluster::state::Identity;
use cluster_core::features::failover::callers::ROUND_TRIP_LIMIT;
use cluster_core::{Command, MemberName, MemberReport, NodeId};
use cluster_postgres::Postgres;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::local_status::Propose;
use crate::features::sites::other_site::OtherSite;
use crate::fencing::host_clock::now;
use crate::peer::client::{Error as PeerError, Peers, Target};
use crate::peer::messages::{AgedVerdict, MergedView, ProposeError, VerdictLine};
use crate::raft::{ClusterStore, ProposeError as RaftProposeError};

pub use reporter::Reporter;
pub use reports::Reports;

/// How long a proposal waits for a leader to be elected. Longer than any preset's election timeout
/// (1.6 s in `wan`) and shorter than the callers' timeouts.
const ELECTION_WAIT: Duration = Duration::from_secs(2);
/// Timeout for one forwarded proposal.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(3);

/// The leader loop's latest results, included in the merged view.
#[derive(Clone, Debug, Default)]
pub struct LeaderStatus {
    /// The current verdicts.
    pub verdicts: Vec<VerdictLine>,
    /// The member that should take over Raft leadership.
    pub asked_to_lead: Option<MemberName>,
    /// Failovers by reason.
    pub failovers: BTreeMap<String, u64>,
}

/// State shared by all tasks that call the leader or answer as the leader.
pub struct Backend {
    /// This member's name.
    pub me: MemberName,
    /// Random id of this daemon process.
    pub daemon_start: String,
    /// The Raft store.
    pub store: ClusterStore,
    /// Client for the other members.
    pub peers: Peers,
    /// The latest report from each member.
    pub reports: Arc<Reports>,
    /// What this process publishes while it is the leader.
    pub leader_status: Mutex<LeaderStatus>,
    /// Renewals this process refused, for the metrics.
    pub renewals_refused: std::sync::atomic::AtomicU64,
    /// The local PostgreSQL and the runtime for its I/O; `None` on a witness.
    pub postgres: Option<(Postgres, Handle)>,
    /// The results of polling the paired site.
    pub other_site: watch::Sender<Arc<OtherSite>>,
    /// When this process last knew that a primary of its cluster accepted writes.
    pub primary_seen_at: watch::Sender<Option<BootTime>>,
}

/// The leader's name and address.
pub(crate) struct LeaderAddress {
    pub(crate) identity: Identity,
    pub(crate) name: MemberName,
    pub(crate) address: String,
}

impl Backend {
    /// Whether this process believes that it is the ready leader. Advisory only.
    pub fn is_ready_leader(&self) -> bool {
        let role = self.store.role();
        let role = role.borrow();
        role.is_leader && role.is_ready
    }

    pub(crate) fn lock_leader_status(&self) -> MutexGuard<'_, LeaderStatus> {
        self.leader_status.lock()
    }

    /// The last known leader.
    pub(crate) fn leader(&self) -> Option<LeaderAddress> {
        let applied = self.store.state();
        let identity = applied.state.identity.clone()?;
        let role = self.store.role();
        let (leader, known_address) = {
            let role = role.borrow();
            (role.leader?, role.leader_address.clone())
        };
        let (name, member) = applied.state.member_of(leader)?;
        let address = known_address.unwrap_or_else(|| member.addresses.peer.clone());
        Some(LeaderAddress {
            identity,
            name: name.clone(),
            address,
        })
    }

    pub(super) fn name_of(&self, node: Option<NodeId>) -> Option<MemberName> {
        self.store
            .state()
            .state
            .member_of(node?)
            .map(|(name, _)| name.clone())
    }

    /// The merged view, if this process is the leader.
    pub fn merged_view(&self) -> Option<MergedView> {
        let role = self.store.role();
        let (term, quorum_age) = {
            let role = role.borrow();
            (role.is_leader && role.is_ready).then_some((role.term, role.quorum_ack_age))?
        };
        let status = self.lock_leader_status().clone();
        let at = now();
        Some(MergedView {
            leader: self.me.clone(),
            term,
            reports: self.reports.with_ages(),
            verdicts: status
                .verdicts
                .iter()
                .map(|line| AgedVerdict::of(line, at))
                .collect(),
            failovers: status.failovers,
            applied_index: self.store.state().index,
            asked_to_lead: status.asked_to_lead,
            quorum_age,
        })
    }

    /// Submits this member's report to the leader, which may be this process, and returns the
    /// merged view.
    pub async fn submit_report(&self, report: MemberReport, limit: Duration) -> Option<MergedView> {
        // Precedes the insertion, so that this member's own report is never superseded.
        let asked_at = now();
        self.reports.insert(report.clone());
        if let Some(view) = self.merged_view() {
            return Some(view);
        }
        let leader = self.leader().filter(|leader| leader.name != self.me);
        self.store.set_reporting(leader.is_some());
        let leader = leader?;
        let target = Target {
            identity: &leader.identity,
            name: &leader.name,
            address: &leader.address,
        };
        let mut role = self.store.role();
        let addressed = role.borrow().leader;
        let reply = tokio::select! {
            reply = self.peers.report(target, &report, limit.max(ROUND_TRIP_LIMIT)) => reply,
            _ = role.wait_for(|role| role.leader != addressed) => return None,
        };
        match reply {
            Ok(view) => {
                self.reports.forget_superseded(&view.reports, asked_at);
                Some(view)
            }
            Err(error) => {
                tracing::debug!(%error, "could not send the report to the Raft leader");
                None
            }
        }
    }

    /// Whether a follower answers on the connection that lease renewals would use if it led.
    pub(super) async fn can_call(&self, name: &MemberName) -> bool {
        let (applied, reports) = (self.store.state(), self.reports.with_ages());
        let (Some(identity), Some(member), Some(own)) = (
            &applied.state.identity,
            applied.state.members.get(name),
            reports.get(&self.me),
        ) else {
            return false;
        };
        let target = Target {
            identity,
            name,
            address: &member.addresses.peer,
        };
        let answer = self
            .peers
            .report(target, &own.report, self.store.timers().renew * 2);
        matches!(answer.await, Err(PeerError::NotLeader(_)))
    }

    /// Proposes a command if this member is the leader and every member can apply it.
    pub(crate) async fn propose_here(&self, command: Command) -> Result<(), RaftProposeError> {
        let state = Arc::clone(&self.store.state().state);
        if let Err(rejected) =
            feature_version::check(command.feature_version(), &state, &self.reports.with_ages())
        {
            // Only the leader has the reports of all members.
            return Err(if self.is_ready_leader() {
                RaftProposeError::Rejected(rejected)
            } else {
                RaftProposeError::NotLeader {
                    leader: None,
                    address: None,
                }
            });
        }
        self.store.propose(command).await.map(|_| ())
    }
}

pub(super) fn to_propose_error(error: RaftProposeError) -> ProposeError {
    match error {
        RaftProposeError::Rejected(rejected) => ProposeError::Rejected(rejected),
        RaftProposeError::NotLeader { .. } => {
            ProposeError::NoLeader("this member is not the Raft leader".to_owned())
        }
        RaftProposeError::TimedOutUnknown => ProposeError::Unknown,
        RaftProposeError::Stopped(why) => ProposeError::NoLeader(why),
    }
}

#[async_trait]
impl Propose for Backend {
    async fn propose(&self, command: Command) -> Result<(), ProposeError> {
        let deadline = Instant::now() + ELECTION_WAIT;
        let mut role = self.store.role();
        let leader = loop {
            role.borrow_and_update();
            match self.propose_here(command.clone()).await {
                Err(RaftProposeError::NotLeader { .. }) => {}
                other => return other.map_err(to_propose_error),
            }
            if let Some(leader) = self.leader().filter(|leader| leader.name != self.me) {
                break leader;
            }
            // Nothing was proposed yet. Elections are short, so wait instead of making the caller
            // retry.
            if !matches!(timeout_at(deadline, role.changed()).await, Ok(Ok(()))) {
                return Err(ProposeError::NoLeader(
                    "no leader has been elected".to_owned(),
                ));
            }
        };
        let target = Target {
            identity: &leader.identity,
            name: &leader.name,
            address: &leader.address,
        };
        self.peers.propose(target, &command, FORWARD_TIMEOUT).await
    }
}
