//! The kind, actor, outcome and message of a history entry.

use super::entry::{DRILL_ACTOR, EventKind, HistoryEntry, Outcome};
use crate::base::Cause;
use crate::base::sync_quorum::describe_standbys;
use crate::cluster::state::ClusterState;
use crate::features::planned_work::state::maintenance::Maintenance;
use crate::features::settings::secrets;
use crate::legacy::stored_text;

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
    use crate::base::Epoch;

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
