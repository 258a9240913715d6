//! History entries, and the kinds and outcomes of events.

use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, IntoStaticStr};

use super::detail::Detail;
use crate::base::{Epoch, Lsn, MemberName, TimelineId};

/// The actor of a change of primary that a drill caused is this prefix and the drill's id.
pub const DRILL_ACTOR: &str = "drill ";

/// One history entry, for display and for `/history`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HistoryEntry {
    /// Log index.
    pub index: u64,
    /// The time of the event, in Unix milliseconds on the proposer's clock. Display only.
    pub at_unix_ms: u64,
    /// The epoch that the event belongs to.
    pub epoch: Epoch,
    /// The kind of event.
    pub what: EventKind,
    /// The affected member.
    pub member: Option<MemberName>,
    /// The epoch's timeline, if any.
    pub timeline: Option<TimelineId>,
    /// The LSN at which that timeline starts, if any.
    pub lsn: Option<Lsn>,
    /// The text for people. Facts are read from it only if `detail` is absent.
    pub reason: String,
    /// The operator who caused the event. Without `detail`, only some kinds store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// For an activation: the milliseconds since the previous primary was last known to accept
    /// writes. Only feature version 5 and later store it. Version 10 also stores it for the grant
    /// of a site promotion or quorum recovery, and for the demotion of a paired site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_ms: Option<u64>,
    /// Absent until the cluster has recorded feature version 17. Read it with [`Self::detail()`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<Detail>,
}

impl HistoryEntry {
    /// Adds the facts to a new entry, if every member can read them.
    pub(crate) fn with(&mut self, detail: Detail) -> &mut Self {
        if self.detail.is_some() {
            self.detail = Some(detail);
        }
        self
    }

    /// Adds the actor to a new entry of a kind that earlier feature versions store without one.
    pub(crate) fn by(&mut self, actor: &str) {
        if self.detail.is_some() {
            self.by = Some(actor.to_owned());
        }
    }
}

/// The kind of an event. The kebab-case names are stored and released.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display, EnumString)]
#[serde(from = "String", into = "String")]
#[strum(serialize_all = "kebab-case")]
#[allow(missing_docs)]
pub enum EventKind {
    // Bootstrap.
    Formed,
    Initialize,
    Initialized,
    /// The cluster was bootstrapped from a snapshot.
    Restored,
    StandbyLeader,
    Timeline,

    // Changes of primary.
    Revoked,
    Released,
    MembersMissing,
    FastForward,
    Granted,
    /// The promotion reset unlogged tables or sequences.
    UnloggedReset,
    Promoted,
    Activated,

    // Synchronous replication.
    RuleProposed,
    RuleActivated,
    #[strum(serialize = "rule-withdrawn")]
    QuorumWithdrawn,
    CommitsOverridden,
    WaitsCancelled,
    /// Replication connections that belong to no member were terminated.
    StrangersEnded,

    // Operations.
    Request,
    RequestEnded,
    Scheduled,
    Unscheduled,
    ScheduleDropped,
    Settings,
    Paused,
    Resumed,
    ClusterStopping,
    ClusterStopped,
    /// The cluster is stopped, but its last WAL is not everywhere that it should be.
    ClusterStoppedUnverified,
    ClusterStarted,
    Maintenance,
    MaintenanceEnded,
    ScrubRequested,
    CorruptionFound,
    CorruptionCleared,

    // Membership.
    MemberAdded,
    MemberJoined,
    MemberRemoved,
    Replace,
    Replaced,
    /// A member has stopped reporting to the Raft leader.
    MemberLost,
    /// A lost member reports again, and its host is not known to have been rebooted.
    MemberReturned,
    /// A member reports from a new boot of its host, whether or not it was recorded as lost.
    MemberRebooted,
    /// The cluster has recorded a new address of a member.
    MemberMoved,
    /// The survivors of a lost Raft majority formed a new group.
    QuorumRecovered,

    // Backup jobs and snapshots.
    Backup,
    BackupCompleted,
    BackupFailed,
    Verify,
    VerifyCompleted,
    VerifyFailed,
    Prune,
    PruneCompleted,
    PruneFailed,
    Snapshot,
    SnapshotCompleted,
    SnapshotFailed,
    SnapshotMissing,

    // In-place restore.
    Restore,
    RestoreCopied,
    /// The cluster switched to the restored data.
    RestoreTurned,
    RestoreConfirmed,
    RestoreFailed,
    RestoreUndo,
    RestoreUndone,

    // Major upgrades.
    /// An upgrade entered its next stage.
    Upgrade,
    /// An undo began, which discards the commits of the new version.
    UpgradeUndo,
    UpgradeConfirmed,
    UpgradeFailed,

    // Sites.
    SitePaired,
    SiteUnpaired,
    /// An operator allowed the site to open without asking the other one.
    SiteConfirmed,
    SiteDemotion,
    SiteDemoted,
    SiteDemotionFailed,
    SitePromotion,
    SiteSuperseded,
    SiteRejoined,
    DivergedDataDiscarded,
    Handoff,
    HandoffStepCompleted,
    HandoffFailed,

    // Drills.
    Drill,
    DrillPassed,
    DrillFailed,
    DrillSkipped,

    // Security.
    /// The mode or a CA of built-in TLS changed.
    TlsChanged,

    // Lasting problems, in a cluster that has a webhook.
    ProblemStarted,
    ProblemEnded,

    /// A kind of a later version.
    #[strum(default)]
    Other(String),
}

impl EventKind {
    /// Whether the event is the loss, the return or the reboot of a member.
    pub fn is_presence(&self) -> bool {
        matches!(
            self,
            EventKind::MemberLost | EventKind::MemberReturned | EventKind::MemberRebooted
        )
    }
}

impl From<String> for EventKind {
    fn from(name: String) -> EventKind {
        name.as_str().into()
    }
}

impl From<EventKind> for String {
    fn from(kind: EventKind) -> String {
        kind.to_string()
    }
}

/// The state in which an event leaves the operation that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Outcome {
    /// The operation has started or advanced. A later event reports its result.
    Pending,
    /// The operation is complete.
    Succeeded,
    /// The operation failed or was cancelled.
    Failed,
}

/// Number of history entries that are retained.
pub const HISTORY_KEPT: usize = 500;

/// How many of them may be losses, returns and reboots of members.
pub const PRESENCE_KEPT: usize = HISTORY_KEPT / 5;
