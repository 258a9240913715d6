//! The ways into the loops from outside: proposals forwarded to the leader, reports and renewals
//! of other members answered by it, and the renewals this member sends itself.

mod answers;
mod renewals;
mod reporter;
mod trial;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use cluster_core::change::{Command, feature};
use cluster_core::model::state::Identity;
use cluster_core::model::{MemberName, MemberReport, NodeId};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

use super::reports::Reports;
use crate::board::{Propose, ProposeError, VerdictLine};
use crate::exchange::{AgedVerdict, MergedView};
use crate::lease::now;
use crate::peers::{Peers, Target};
use crate::postgres::Postgres;
use crate::raft::{ClusterStore, ProposeError as RaftProposeError};

pub use reporter::Reporter;

/// How long a proposal waits for somebody who leads. Source: above the longest election timeout of all
/// presets (1.6 s in `wan`); whoever waits for an answer has more patience than that.
const LEADER_LIMIT: Duration = Duration::from_secs(2);
/// One forwarded proposal.
const FORWARD_LIMIT: Duration = Duration::from_secs(3);

/// What the leader's loop last said, for the merged view.
#[derive(Clone, Debug, Default)]
pub struct LeaderWords {
    /// Verdict lines.
    pub verdicts: Vec<VerdictLine>,
    /// A member that had better lead.
    pub asked_to_lead: Option<MemberName>,
    /// How long the last failover took.
    pub last_failover: Option<Duration>,
    /// Failovers by reason.
    pub failovers: BTreeMap<String, u64>,
}

/// Shared by everything that speaks to or for the leader.
pub struct Backend {
    /// Own name.
    pub me: MemberName,
    /// This process.
    pub daemon_start: String,
    /// Raft.
    pub store: ClusterStore,
    /// Other members.
    pub peers: Peers,
    /// What members told.
    pub reports: Arc<Reports>,
    /// What this process says when it leads.
    pub words: Mutex<LeaderWords>,
    /// Renewals this process refused, for the metrics.
    pub refused: std::sync::atomic::AtomicU64,
    /// This member's PostgreSQL, and the runtime of whatever touches it; none on a witness.
    pub postgres: Option<(Postgres, Handle)>,
}

/// Where a leader is.
struct LeaderAt {
    identity: Identity,
    name: MemberName,
    address: String,
}

impl Backend {
    /// Whether this process says it leads and is ready; advisory.
    pub fn leads(&self) -> bool {
        let role = self.store.role();
        let role = role.borrow();
        role.is_leader && role.is_ready
    }

    /// The leader as known here, when it is another member.
    fn leader(&self) -> Option<LeaderAt> {
        let applied = self.store.state();
        let identity = applied.state.identity.clone()?;
        let role = self.store.role();
        let (leader, told) = {
            let role = role.borrow();
            (role.leader?, role.leader_address.clone())
        };
        let (name, member) = applied.state.member_of(leader)?;
        let address = told.unwrap_or_else(|| member.addresses.peer.clone());
        Some(LeaderAt {
            identity,
            name: name.clone(),
            address,
        })
    }

    fn name_of(&self, node: Option<NodeId>) -> Option<MemberName> {
        self.store
            .state()
            .state
            .member_of(node?)
            .map(|(name, _)| name.clone())
    }

    /// The merged view, when this process leads.
    pub fn merged_view(&self) -> Option<MergedView> {
        let role = self.store.role();
        let term = {
            let role = role.borrow();
            (role.is_leader && role.is_ready).then_some(role.term)?
        };
        let words = self
            .words
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let at = now();
        Some(MergedView {
            leader: self.me.clone(),
            term,
            reports: self.reports.seen(),
            verdicts: words
                .verdicts
                .iter()
                .map(|line| AgedVerdict::of(line, at))
                .collect(),
            last_failover: words.last_failover,
            failovers: words.failovers,
            applied_index: self.store.state().index,
            asked_to_lead: words.asked_to_lead,
        })
    }

    /// Tells the leader how this member is; itself, when it leads.
    pub async fn tell(&self, report: MemberReport, limit: Duration) -> Option<MergedView> {
        self.reports.take(report.clone());
        if let Some(view) = self.merged_view() {
            return Some(view);
        }
        let leader = self.leader().filter(|leader| leader.name != self.me)?;
        let target = Target {
            identity: &leader.identity,
            name: &leader.name,
            address: &leader.address,
        };
        match self.peers.report(target, &report, limit).await {
            Ok(view) => Some(view),
            Err(error) => {
                tracing::debug!(%error, "the report did not reach the leader");
                None
            }
        }
    }

    /// Proposes a command if this member leads and every member can apply it.
    pub(super) async fn propose_here(&self, command: Command) -> Result<(), RaftProposeError> {
        let state = Arc::clone(&self.store.state().state);
        if let Err(rejected) =
            feature::check(command.feature_version(), &state, &self.reports.seen())
        {
            // Only the leader has the reports of all members.
            return Err(if self.leads() {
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

fn forwarded(error: RaftProposeError) -> ProposeError {
    match error {
        RaftProposeError::Rejected(rejected) => ProposeError::Rejected(rejected),
        RaftProposeError::NotLeader { .. } => {
            ProposeError::NoLeader("this member does not lead".to_owned())
        }
        RaftProposeError::TimedOutUnknown => ProposeError::Unknown,
        RaftProposeError::Stopped(why) => ProposeError::NoLeader(why),
    }
}

#[async_trait]
impl Propose for Backend {
    async fn propose(&self, command: Command) -> Result<(), ProposeError> {
        let deadline = Instant::now() + LEADER_LIMIT;
        let mut role = self.store.role();
        let leader = loop {
            role.borrow_and_update();
            match self.propose_here(command.clone()).await {
                Err(RaftProposeError::NotLeader { .. }) => {}
                other => return other.map_err(forwarded),
            }
            if let Some(leader) = self.leader().filter(|leader| leader.name != self.me) {
                break leader;
            }
            // Nothing was proposed yet: an election is over in moments, and nobody need ask again.
            if !matches!(timeout_at(deadline, role.changed()).await, Ok(Ok(()))) {
                return Err(ProposeError::NoLeader(
                    "no member is known to lead".to_owned(),
                ));
            }
        };
        let target = Target {
            identity: &leader.identity,
            name: &leader.name,
            address: &leader.address,
        };
        self.peers.propose(target, &command, FORWARD_LIMIT).await
    }
}
