//! History entries, and their kind, actor, outcome and message.
//!
//! Release 0.1.0 rejects a snapshot with unknown fields, so its events store only a kind and a text.
//! Everything else is derived here, and only [`stored_text`] interprets the text.

pub mod primary_change;
mod reader;
pub mod stored_text;

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use crate::model::replication::sync_quorum::describe_standbys;
use crate::model::settings::secrets;
use crate::model::{Cause, ClusterState, Epoch, Lsn, Maintenance, MemberName, TimelineId};

pub use reader::primary_changes;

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
    /// The name of an [`EventKind`]. A string, because a later version may add kinds.
    pub what: String,
    /// The affected member.
    pub member: Option<MemberName>,
    /// The epoch's timeline, if any.
    pub timeline: Option<TimelineId>,
    /// The LSN at which that timeline starts, if any.
    pub lsn: Option<Lsn>,
    /// The reason's code and text.
    pub reason: String,
    /// The operator who caused the event. Only events of feature version 4 and later store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// For an activation: the milliseconds since the previous primary was last known to accept
    /// writes. Only feature version 5 and later store it. Version 10 also stores it for the grant
    /// of a site promotion or quorum recovery, and for the demotion of a paired site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_ms: Option<u64>,
}

/// The kind of an event. The kebab-case names are stored and released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumString, IntoStaticStr)]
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

impl HistoryEntry {
    /// The kind, or `None` if this version does not know it.
    pub fn kind(&self) -> Option<EventKind> {
        self.what.parse().ok()
    }

    /// A copy for display, in which the values of settings that may be secrets are masked.
    pub fn without_secrets(&self, state: &ClusterState) -> HistoryEntry {
        let mut entry = self.clone();
        if self.kind() == Some(EventKind::Settings) {
            let mut revisions = state.settings_log.iter();
            let revision = revisions.find(|revision| revision.revision == self.index);
            // Only a retained revision shows where each value ends.
            let exact = revision.and_then(|revision| {
                let by = self
                    .reason
                    .strip_prefix(revision.changes.join(", ").as_str())?;
                Some(revision.masked_changes().join(", ") + by)
            });
            entry.reason = exact.unwrap_or_else(|| secrets::mask_joined_changes(&self.reason));
        }
        entry.reason = secrets::mask_message(&entry.reason);
        entry
    }

    /// The id of the failover drill that caused this step of a change of primary.
    pub fn drill(&self) -> Option<u64> {
        use EventKind::{Activated, Granted, Promoted, Released, Revoked};
        let id = self
            .by
            .as_deref()?
            .strip_prefix(DRILL_ACTOR)?
            .parse()
            .ok()?;
        matches!(
            self.kind()?,
            Revoked | Released | Granted | Promoted | Activated
        )
        .then_some(id)
    }

    /// The outcome, or `None` for an event that reports a finding instead of an operation.
    pub fn outcome(&self) -> Option<Outcome> {
        use EventKind::*;
        match self.kind()? {
            RequestEnded if stored_text::is_success(&self.reason) => Some(Outcome::Succeeded),
            Initialize | Revoked | Released | FastForward | Granted | Promoted | RuleProposed
            | Request | Scheduled | ScrubRequested | MemberAdded | Replace | Backup | Verify
            | Prune | Snapshot | Restore | RestoreCopied | RestoreTurned | RestoreUndo => {
                Some(Outcome::Pending)
            }
            Formed | Initialized | Restored | StandbyLeader | Timeline | Activated
            | RuleActivated | Unscheduled | Settings | Paused | Resumed | Maintenance
            | MaintenanceEnded | MemberJoined | MemberRemoved | Replaced | BackupCompleted
            | VerifyCompleted | PruneCompleted | SnapshotCompleted | RestoreConfirmed
            | RestoreUndone => Some(Outcome::Succeeded),
            SiteDemotion | SitePromotion | Handoff => Some(Outcome::Pending),
            SitePaired
            | SiteUnpaired
            | SiteConfirmed
            | SiteDemoted
            | DivergedDataDiscarded
            | HandoffStepCompleted => Some(Outcome::Succeeded),
            QuorumRecovered => Some(Outcome::Succeeded),
            SiteDemotionFailed | HandoffFailed => Some(Outcome::Failed),
            SiteSuperseded | SiteRejoined | ProblemStarted | ProblemEnded => None,
            Upgrade | UpgradeUndo => Some(Outcome::Pending),
            UpgradeConfirmed => Some(Outcome::Succeeded),
            UpgradeFailed => Some(Outcome::Failed),
            Drill => Some(Outcome::Pending),
            DrillPassed | TlsChanged => Some(Outcome::Succeeded),
            DrillFailed | DrillSkipped => Some(Outcome::Failed),
            RequestEnded | QuorumWithdrawn | ScheduleDropped | BackupFailed | VerifyFailed
            | PruneFailed | SnapshotFailed | RestoreFailed => Some(Outcome::Failed),
            MembersMissing | CommitsOverridden | WaitsCancelled | StrangersEnded
            | CorruptionFound | CorruptionCleared | SnapshotMissing | UnloggedReset => None,
        }
    }

    /// The operator who caused the event, or `None` for an automatic action. The name comes from
    /// the operation's record while the state retains it, and from the entry's text after that.
    pub fn actor<'a>(&'a self, state: &'a ClusterState) -> Option<&'a str> {
        let kind = self.kind()?;
        let recorded = match kind {
            EventKind::Request => {
                let mut requests = state.requests.values();
                let request = requests.find(|request| request.index == self.index);
                request.map(|request| request.by.as_str())
            }
            EventKind::Settings => {
                let mut revisions = state.settings_log.iter();
                let revision = revisions.find(|revision| revision.revision == self.index);
                revision.map(|revision| revision.by.as_str())
            }
            EventKind::Restore => {
                let restore = state.restore.as_ref();
                let restore = restore.filter(|restore| restore.index == self.index);
                restore.map(|restore| restore.spec.by.as_str())
            }
            _ => self.by.as_deref(),
        };
        recorded.or_else(|| stored_text::actor(kind, &self.reason))
    }
}

/// The text to show for an event. It explains the reasons that are codes or have a fixed stored
/// form. Takes strings so that clients can use it on the replies of any version.
pub fn message(what: &str, reason: &str) -> String {
    match what.parse::<EventKind>() {
        Ok(EventKind::Revoked) => match Cause::from_text(reason) {
            Cause::ManualFailover => "manual failover started".to_owned(),
            cause if cause.is_requested() => format!("{cause} started"),
            cause => format!("automatic failover started: {}", cause.describe()),
        },
        Ok(EventKind::Released) => Cause::from_text(reason).describe().to_owned(),
        Ok(EventKind::Granted) => {
            let (cause, loss) = stored_text::grant(reason);
            let loss = loss.map_or_else(String::new, |loss| format!("; may be lost: {loss}"));
            format!("selected as primary: {}{loss}", cause.describe())
        }
        Ok(EventKind::Activated | EventKind::RuleProposed | EventKind::RuleActivated) => {
            match stored_text::sync_quorum(reason) {
                Some((count @ 1.., "", _)) => describe_standbys(count, ""),
                Some((count, names, rest)) => describe_standbys(count, names) + rest,
                None => reason.to_owned(),
            }
        }
        Ok(EventKind::QuorumWithdrawn) => "change of synchronous standbys withdrawn".to_owned(),
        Ok(EventKind::Initialize) => "bootstrapping the cluster".to_owned(),
        Ok(EventKind::MaintenanceEnded) if reason == Maintenance::BY_EXPIRY => {
            "the maintenance period expired".to_owned()
        }
        _ => stored_text::problem(what, reason)
            .map_or(reason, |(_, text)| text)
            .to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(what: &str, reason: &str) -> HistoryEntry {
        HistoryEntry {
            index: 7,
            at_unix_ms: 0,
            epoch: Epoch::NONE,
            what: what.to_owned(),
            member: None,
            timeline: None,
            lsn: None,
            reason: reason.to_owned(),
            by: None,
            outage_ms: None,
        }
    }

    #[test]
    fn manual_operations_are_attributed_to_the_operator() {
        let state = ClusterState::default();
        for (what, reason, actor) in [
            ("restore", "to 0/10, by ann", Some("ann")),
            (
                "restore-failed",
                "called off by ann; nothing was touched",
                Some("ann"),
            ),
            ("restore-failed", "killed by signal 9", None),
            ("snapshot", "s1, by ann", Some("ann")),
            (
                "request",
                "restart by ann: asked by bob",
                Some("ann: asked by bob"),
            ),
            ("maintenance-ended", "ann", Some("ann")),
            ("maintenance-ended", Maintenance::BY_EXPIRY, None),
            ("unknown-kind", "x, by ann", None),
        ] {
            assert_eq!(entry(what, reason).actor(&state), actor, "{what} {reason}");
        }
    }

    #[test]
    fn the_outcome_of_a_request_does_not_depend_on_its_message() {
        for (reason, outcome) in [
            (
                "failover: Successfully failed over to \"b\"",
                Outcome::Succeeded,
            ),
            ("restart --pending failed: b: timed out", Outcome::Failed),
            (
                "reinit of b given up for another one by ann: why",
                Outcome::Failed,
            ),
        ] {
            assert_eq!(entry("request-ended", reason).outcome(), Some(outcome));
        }
    }

    #[test]
    fn failover_is_recorded_as_failover() {
        assert_eq!(
            message("granted", "primary-silent; may be lost: 12 bytes"),
            "selected as primary: the primary stopped responding; may be lost: 12 bytes"
        );
        assert_eq!(message("revoked", "failover"), "manual failover started");
        assert_eq!(message("revoked", "switchover"), "switchover started");
    }

    #[test]
    fn codes_and_quorums_are_shown_in_words() {
        for (what, reason, shown) in [
            ("released", "postgres-stopped", "PostgreSQL stopped"),
            ("activated", "rule 1", "synchronous standbys: none"),
            (
                "rule-proposed",
                "rule 2: 0 of []",
                "synchronous standbys: none",
            ),
            (
                "activated",
                "rule 3: 1 of [a, b]; more",
                "synchronous standbys: 1 of a, b; more",
            ),
            ("activated", "another form", "another form"),
        ] {
            assert_eq!(message(what, reason), shown);
        }
    }
}
