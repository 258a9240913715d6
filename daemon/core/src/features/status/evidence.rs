//! What one member knows about the cluster: the input from which every finding is derived.

use super::checks::Check;
use super::jobs::Job;
use super::server_state::ServerState;
use crate::base::MemberName;
use crate::cluster::report::Health;
use crate::cluster::state::ClusterState;
use crate::features::backups::state::archive_audit::ArchiveAudit;
use crate::features::drills::objectives::Objective;
use crate::features::failover::fault_tolerance::BlockedFailover;
use crate::features::sites::status::SiteStatus;

/// What one member knows about the cluster.
#[derive(Clone, Debug)]
pub struct Evidence<'a> {
    /// The cluster state, as applied on this member.
    pub state: &'a ClusterState,
    /// This member.
    pub me: &'a MemberName,
    /// Whether it belongs to a Raft group.
    pub has_joined: bool,
    /// Whether it reaches a majority of the voters.
    pub has_quorum: bool,
    /// The member that accepts writes.
    pub primary: Option<&'a MemberName>,
    /// Whether commits wait for missing synchronous standbys.
    pub commits_wait: bool,
    /// Every member, sorted by name.
    pub members: Vec<SeenMember<'a>>,
    /// The readiness checks.
    pub checks: Vec<Check>,
    /// The Raft leader's latest decision, unless it has nothing to do.
    pub decision: Option<Decision<'a>>,
    /// The failover that waits for missing members.
    pub blocked: Option<BlockedFailover>,
    /// Whether an undone upgrade can be done again.
    pub can_redo_upgrade: bool,
    /// The configured jobs.
    pub jobs: Vec<Job>,
    /// The latest audit of the WAL archive.
    pub audit: Option<ArchiveAudit>,
    /// The recovery objectives.
    pub objectives: Vec<Objective>,
    /// This cluster as one of two sites.
    pub site: SiteStatus,
}

/// One member, as another sees it.
#[derive(Clone, Debug)]
pub struct SeenMember<'a> {
    /// Its name.
    pub name: &'a MemberName,
    /// The state of its server.
    pub state: ServerState,
    /// Whether it is a witness.
    pub is_witness: bool,
    /// Whether its tags allow a promotion.
    pub may_be_promoted: bool,
    /// Its health in its latest report, regardless of the report's age.
    pub health: Option<&'a Health>,
}

/// A decision of the Raft leader, which may run another version.
#[derive(Clone, Copy, Debug)]
pub struct Decision<'a> {
    /// The code of its reason.
    pub code: &'a str,
    /// The reason, for display.
    pub text: &'a str,
}

impl Evidence<'_> {
    /// The member of a standby cluster that streams from the upstream primary.
    pub fn standby_leader(&self) -> Option<&SeenMember<'_>> {
        let leader = self.state.current_standby_leader()?;
        self.members.iter().find(|member| member.name == leader)
    }

    /// The command that ends a blocked failover, with a loss. If no member has the old data after
    /// the undo of an upgrade, that is a redo.
    pub fn unblocking_command(&self) -> Option<String> {
        let command = self.blocked.as_ref()?.command();
        if self.can_redo_upgrade {
            return Some("clusterctl upgrade redo".to_owned());
        }
        command
    }
}
