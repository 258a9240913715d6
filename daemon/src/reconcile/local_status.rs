//! This member's view of the cluster, as served by HTTP, gRPC and the metrics.
//!
//! The control loops publish it. Request handlers read the latest copy and never wait for
//! PostgreSQL, the disk or Raft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_core::base::lease::{BootTime, LeaseTimes};
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::failover::member::logins;
use cluster_core::features::notifications::callback::CallbackStats;
use cluster_core::features::sites::state::{RemoteProbe, SiteView};
use cluster_core::features::status::jobs::{Job, JobState, jobs};
use cluster_core::features::status::reads::{self, Unfit};
use cluster_core::{
    ArchiveAudit, ClusterState, ClusterView, Command, MemberKind, MemberName, MemberReport, NodeId,
    PostgresStatus, ReceivedReport, Settings,
};
use cluster_host::clock::{millis, wall_clock};
use clusterd_guard::mutants::{self, Mutant};

use crate::features::sites::other_site::OtherSite;
use crate::fencing::lease::LeaseView;
use crate::peer::messages::{ProposeError, VerdictLine};

/// This member's view of its Raft group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RaftSummary {
    /// This member's node id; `None` before the group has formed or while waiting to be replaced.
    pub me: Option<NodeId>,
    /// Current term.
    pub term: u64,
    /// The last known leader.
    pub leader: Option<NodeId>,
    /// Whether this process is the leader and is ready to renew leases and make decisions.
    pub is_ready_leader: bool,
    /// The voting members.
    pub voters: Vec<NodeId>,
    /// On the leader, the time since a quorum last acknowledged it.
    pub quorum_age: Option<Duration>,
    /// The leader's `quorum_age` when it last answered a report.
    pub leader_quorum_age: Option<Duration>,
    /// Elections this process has won.
    pub elections_won: u64,
    /// Lease renewals refused by this process.
    pub renewals_refused: u64,
}

/// A snapshot of everything that the APIs may report. Cheap to clone: large fields are in an `Arc`.
#[derive(Clone, Debug)]
pub struct LocalStatus {
    /// This member's name.
    pub me: MemberName,
    /// The replicated cluster state as applied on this member.
    pub state: Arc<ClusterState>,
    /// Log index of `state`.
    pub applied_index: u64,
    /// Lease timing in effect.
    pub times: LeaseTimes,
    /// State of the Raft group.
    pub raft: RaftSummary,
    /// This member's report, as last sent.
    pub own: MemberReport,
    /// When the member loop last ran; used by `/liveness`.
    pub refreshed_at: BootTime,
    /// When PostgreSQL last answered a status query.
    pub postgres_answered_at: Option<BootTime>,
    /// Every member's latest report as merged by the leader (ages as of `merged_at`).
    pub reports: Arc<BTreeMap<MemberName, ReceivedReport>>,
    /// When `reports` was received.
    pub merged_at: BootTime,
    /// The leader's verdicts, followed by this member's own as the last entry.
    pub verdicts: Vec<VerdictLine>,
    /// Resources that the host denied: real-time priority, locked memory, cgroup and so on.
    pub not_granted: Vec<String>,
    /// Failovers seen by this process, by reason code.
    pub failovers: BTreeMap<String, u64>,
    /// Results of this member's callbacks.
    pub callbacks: Vec<CallbackStats>,
    /// This member's deliveries to each configured webhook.
    pub webhooks: Vec<WebhookStats>,
    /// Hosts with an empty Raft store that have asked to join.
    pub joiners: Vec<Joiner>,
    /// The Raft leader's applied index at `merged_at`; `None` until a leader has answered.
    pub leader_index: Option<u64>,
    /// What this member knows about the paired site.
    pub other_site: Arc<OtherSite>,
}

/// Deliveries to one webhook since this daemon started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebhookStats {
    /// The webhook's name.
    pub name: String,
    /// Events that the endpoint accepted.
    pub delivered: u64,
    /// Attempts that failed.
    pub failed: u64,
    /// Events that will never be delivered. A gap of unknown length in the history counts as one.
    pub dropped: u64,
    /// Events that wait for delivery; `None` unless this member is the Raft leader.
    pub pending: Option<u64>,
    /// The time of the oldest waiting event, in Unix milliseconds.
    pub oldest_unix_ms: Option<u64>,
}

/// A host that belongs to no cluster yet and is configured to join this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joiner {
    /// The member name from its configuration file.
    pub name: MemberName,
    /// Its gRPC address.
    pub peer: String,
    /// Database member or witness.
    pub kind: MemberKind,
}

impl LocalStatus {
    /// For how long this member's Raft leader is known to have lacked a quorum. A leader in a minority
    /// still answers reports, both its own and those of the members that it reaches.
    pub fn without_quorum(&self) -> Duration {
        let raft = &self.raft;
        raft.quorum_age
            .or(raft.leader_quorum_age)
            .unwrap_or_default()
    }

    /// For how long this member has been out of touch with the cluster. `merged_at` begins at the daemon's
    /// start.
    pub fn isolated_for(&self, now: BootTime) -> Duration {
        now.since(self.merged_at).max(self.without_quorum())
    }

    /// Why a member must not serve reads as a standby, if so.
    pub fn read_obstacle(&self, member: &MemberName, now: BootTime) -> Option<Unfit> {
        let (isolated_for, wall) = (self.isolated_for(now), millis(wall_clock()));
        self.with_view(now, |view| {
            reads::obstacle(view, member, isolated_for, wall)
        })
    }

    /// Whether PostgreSQL has answered within `limit`, and lets new clients in.
    pub fn responds(&self, now: BootTime, limit: Duration) -> bool {
        let is_recent = |at| now.since(at) < limit;
        self.postgres_answered_at.is_some_and(is_recent)
            && logins::failure(&self.own.postgres, &self.own.health).is_none()
    }

    /// Evaluates a core query against the cluster view at `now`.
    pub fn with_view<T>(&self, now: BootTime, query: impl FnOnce(&ClusterView) -> T) -> T {
        let since_merged = now.since(self.merged_at);
        let reported = self.reports.iter().map(|(name, seen)| {
            let seen = ReceivedReport::new(Arc::clone(&seen.report), seen.age + since_merged);
            (name.clone(), seen)
        });
        let own = ReceivedReport::new(self.own.clone(), Duration::ZERO);
        let reports = reported.chain([(self.me.clone(), own)]).collect();
        let no_requests = BTreeMap::new();
        let leader = self.raft.leader.unwrap_or(NodeId(0));
        let voters = &self.raft.voters;
        let mut view = ClusterView::settled(leader, &self.state, &reports, voters, &no_requests);
        let open_epoch = self.state.granted().filter(|epoch| epoch.is_activated);
        view.site = SiteView {
            contact: self.other_site.contact(&self.state, now),
            unchanged_for: Duration::ZERO,
            without_primary_for: open_epoch.map(|_| Duration::ZERO),
        };
        query(&view)
    }

    /// The state of every configured job. `wall` is this host's time since the Unix epoch.
    pub fn jobs(&self, now: BootTime, wall: Duration) -> Vec<Job> {
        let mut jobs = self.with_view(now, |view| jobs(view, millis(wall)));
        // Until a new cluster has its data, it does not know which backups are its own.
        jobs.retain(|job| {
            job.state != JobState::NoBackup || self.state.system_identifier.is_some()
        });
        jobs
    }

    /// Whether the paired site is reachable and reports a change of its role.
    pub fn is_other_site_changing_role(&self, now: BootTime) -> bool {
        self.other_site.is_changing_role(&self.state, now)
    }

    /// The latest archive audit reported by any member, and the member that ran it.
    pub fn audit(&self) -> Option<(&MemberName, ArchiveAudit)> {
        let others = self.reports.iter().filter(|(name, _)| **name != self.me);
        let others = others.map(|(name, seen)| (name, &*seen.report));
        let all = others.chain([(&self.me, &self.own)]);
        ArchiveAudit::newest(
            all.filter_map(|(name, report)| Some((name, report.health.backups.audit.as_ref()?))),
        )
    }

    /// The latest WAL file that was reported to the primary as archived.
    pub fn newest_archived(&self) -> Option<&str> {
        let holder = &self.state.granted()?.holder;
        let report = if *holder == self.me {
            &self.own
        } else {
            &self.reports.get(holder)?.report
        };
        report.health.backups.archive.as_ref()?.newest.as_deref()
    }

    /// Whether this member is serving as the primary. Requires a valid lease, an activated epoch, a
    /// recent answer from PostgreSQL, working logins and a `pg_hba.conf` that admits clients.
    pub fn serves_as_primary(&self, lease: &dyn LeaseView) -> bool {
        self.admits_clients(lease) && self.responds(lease.now(), Duration::from_secs(2))
    }

    /// Like [`LocalStatus::serves_as_primary`], however slowly PostgreSQL answers.
    pub fn admits_clients(&self, lease: &dyn LeaseView) -> bool {
        let Some(epoch_state) = self.state.granted() else {
            return false;
        };
        epoch_state.holder == self.me
            && epoch_state.is_activated
            && (lease
                .holder()
                .may_serve(epoch_state.epoch, lease.now(), &self.times)
                || mutants::is_on(Mutant::ServesByRole))
            && self.is_open_primary()
    }

    /// Whether any member's fresh report shows that it is the primary and admits clients.
    pub fn has_open_primary(&self, now: BootTime) -> bool {
        let Some(epoch_state) = self.state.granted().filter(|it| it.is_activated) else {
            return false;
        };
        self.with_view(now, |view| {
            view.fresh(&epoch_state.holder).is_some_and(|report| {
                matches!(&report.postgres, PostgresStatus::Primary(primary)
                    if primary.is_open && primary.timeline == epoch_state.timeline)
            })
        })
    }

    /// Whether clients are admitted. A load balancer routes to a primary as soon as it is reported.
    fn is_open_primary(&self) -> bool {
        let postgres = &self.own.postgres;
        matches!(postgres, PostgresStatus::Primary(primary) if primary.is_open)
    }
}

/// Result of validating proposed settings against each member's PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsValidation {
    /// One message for each rejected value.
    pub problems: Vec<String>,
    /// The members that could not be asked, each with the cause.
    pub unchecked: Vec<String>,
    /// Likely mistakes that do not prevent the change.
    pub warnings: Vec<String>,
}

/// Validates settings against every member's PostgreSQL before they are proposed.
#[async_trait]
pub trait ValidateSettings: Send + Sync {
    /// Asks all members and waits for their answers; changes nothing.
    async fn validate_settings(&self, settings: &Settings) -> SettingsValidation;

    /// This member's access rules that follow those of the settings, without secrets.
    async fn host_rules(&self) -> Vec<String> {
        Vec::new()
    }

    /// Queries the servers of a value of `standby_cluster` from this member. `None` if it has no
    /// PostgreSQL.
    async fn probe_source(&self, source: &RemotePrimary) -> Option<RemoteProbe>;
}

/// Proposes a command, forwarding it if this member is not the leader.
#[async_trait]
pub trait Propose: Send + Sync {
    /// Returns once the command is applied at the leader.
    async fn propose(&self, command: Command) -> Result<(), ProposeError>;
}

/// Whether a member could be promoted now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The member's name.
    pub member: MemberName,
    /// Why it cannot be promoted; empty if it can.
    pub reasons: Vec<String>,
}

/// Predicts the outcome of a failover by running the real decision code.
pub trait FailoverForecast: Send + Sync {
    /// What would happen if the primary failed now, as pairs of reason code and message.
    fn explain(&self, status: &LocalStatus) -> Vec<(String, String)>;
    /// Every member that is not the primary, best candidate first.
    fn candidates(&self, status: &LocalStatus) -> Vec<Candidate>;
}
