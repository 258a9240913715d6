//! History entries, and their kind, actor, outcome and message.
//!
//! Release 0.1.0 rejects a snapshot with unknown fields, so its events store only a kind and a text.
//! Everything else is derived here, and no other module interprets the text.

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use crate::model::settings::secrets;
use crate::model::{
    ClusterState, Epoch, Lsn, Maintenance, MemberName, RequestKind, Restore, TimelineId,
};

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
    /// writes. Only feature version 5 and later store it.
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
    Promoted,
    Activated,

    // Synchronous replication.
    RuleProposed,
    RuleActivated,
    RuleWithdrawn,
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

    /// Whether the event belongs to a change of primary that a failover drill caused.
    pub fn is_part_of_drill(&self) -> bool {
        use EventKind::{Activated, Granted, Promoted, Released, Revoked};
        let by = self.by.as_deref();
        by.is_some_and(|by| by.starts_with(DRILL_ACTOR))
            && matches!(
                self.kind(),
                Some(Revoked | Released | Granted | Promoted | Activated)
            )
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
            SiteSuperseded | SiteRejoined => None,
            Drill => Some(Outcome::Pending),
            DrillPassed | TlsChanged => Some(Outcome::Succeeded),
            DrillFailed | DrillSkipped => Some(Outcome::Failed),
            RequestEnded | RuleWithdrawn | ScheduleDropped | BackupFailed | VerifyFailed
            | PruneFailed | SnapshotFailed | RestoreFailed => Some(Outcome::Failed),
            MembersMissing | CommitsOverridden | WaitsCancelled | StrangersEnded
            | CorruptionFound | CorruptionCleared | SnapshotMissing => None,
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
                restore.map(|restore| restore.wish.by.as_str())
            }
            _ => self.by.as_deref(),
        };
        recorded.or_else(|| stored_text::actor(kind, &self.reason))
    }
}

/// Whether the reason of a `revoked` event is an operator's request instead of a failure.
pub fn is_requested(reason: &str) -> bool {
    RequestKind::MOVING_VERBS.contains(&reason)
}

/// The text to show for an event. It explains the reasons that are codes or have a fixed stored
/// form. Takes strings so that clients can use it on the replies of any version.
pub fn message(what: &str, reason: &str) -> String {
    match what.parse::<EventKind>() {
        Ok(EventKind::Revoked) => match reason {
            "failover" => "manual failover started".to_owned(),
            _ if is_requested(reason) => format!("{reason} started"),
            _ => format!("automatic failover started: {reason}"),
        },
        Ok(EventKind::Granted) => {
            let (cause, loss) = stored_text::grant(reason);
            let purpose = match cause {
                "quorum-recovery" => "primary after a quorum recovery".to_owned(),
                "first-primary" => "the first primary".to_owned(),
                "promote-cluster" => "primary of the promoted standby cluster".to_owned(),
                "demote-cluster" => "primary again after an aborted demotion".to_owned(),
                "failover" => "primary in a manual failover".to_owned(),
                RequestKind::RESTART | Restore::VERB => format!("primary after a {cause}"),
                "switchover" => "primary in a switchover".to_owned(),
                _ => format!("primary in an automatic failover: {cause}"),
            };
            let loss = loss.map_or_else(String::new, |loss| format!("; may be lost: {loss}"));
            format!("selected as {purpose}{loss}")
        }
        Ok(EventKind::Initialize) => "bootstrapping the cluster".to_owned(),
        Ok(EventKind::MaintenanceEnded) if reason == Maintenance::BY_EXPIRY => {
            "the maintenance period expired".to_owned()
        }
        _ => reason.to_owned(),
    }
}

/// Decodes the text of an entry. These delimiters are part of the stored format.
mod stored_text {
    use super::{EventKind, Maintenance};

    /// The cause of a grant, and the possible data loss.
    pub(super) fn grant(text: &str) -> (&str, Option<&str>) {
        let parts = text.split_once("; may be lost: ");
        parts.map_or((text, None), |(cause, loss)| (cause, Some(loss)))
    }

    /// A request ends with `VERB: result`, `VERB failed: error` or `reinit of MEMBER …`.
    pub(super) fn is_success(text: &str) -> bool {
        text.split_once(": ")
            .is_some_and(|(head, _)| !head.ends_with(" failed") && !head.starts_with("reinit of "))
    }

    pub(super) fn actor(kind: EventKind, text: &str) -> Option<&str> {
        let after = |separator: &str| text.split_once(separator).map(|(_, by)| by);
        let between = |prefix: &str, suffix: &str| text.strip_prefix(prefix)?.strip_suffix(suffix);
        match kind {
            EventKind::MaintenanceEnded if text == Maintenance::BY_EXPIRY => None,
            EventKind::Paused
            | EventKind::Resumed
            | EventKind::MaintenanceEnded
            | EventKind::MemberRemoved
            | EventKind::ScrubRequested => Some(text),
            EventKind::Settings
            | EventKind::Scheduled
            | EventKind::Unscheduled
            | EventKind::Maintenance
            | EventKind::Snapshot
            | EventKind::Restore
            | EventKind::RestoreConfirmed => after(", by "),
            EventKind::Request | EventKind::Replace | EventKind::MemberAdded => after(" by "),
            EventKind::RestoreTurned => after("; by "),
            // The second form of each was written by release 0.1.0.
            EventKind::RestoreFailed => between("cancelled by ", "; the cluster is unchanged")
                .or_else(|| between("called off by ", "; nothing was touched")),
            EventKind::RestoreUndo => between("by ", "; writes since the restore are discarded")
                .or_else(|| between("by ", "; what was written since then is given up")),
            _ => None,
        }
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
            "selected as primary in an automatic failover: primary-silent; may be lost: 12 bytes"
        );
        assert_eq!(message("revoked", "failover"), "manual failover started");
        assert_eq!(message("revoked", "switchover"), "switchover started");
    }
}
