//! The facts, actor, outcome and message of a history entry.

use super::detail::Detail;
use super::entry::{DRILL_ACTOR, EventKind, HistoryEntry, Outcome};
use crate::base::sync_quorum::{describe_standbys, describe_tolerance};
use crate::base::text::shortened;
use crate::base::{Cause, MemberName};
use crate::cluster::state::ClusterState;
use crate::features::settings::secrets;
use crate::legacy::stored_text;

impl HistoryEntry {
    /// The facts of the event.
    pub fn detail(&self) -> Detail {
        let stored = self.detail.clone();
        stored.unwrap_or_else(|| stored_text::detail(&self.what, &self.reason))
    }

    /// A copy for clients, with its facts and its actor. Values that may be secrets are masked.
    pub fn without_secrets(&self, state: &ClusterState) -> HistoryEntry {
        let mut entry = self.clone();
        if self.what == EventKind::Settings {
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
        let mask = |text: &str| shortened(&secrets::mask_message(text));
        entry.by = self.actor(state).map(mask);
        let detail = entry.detail.insert(self.detail());
        if let Detail::Ended(Cause::Other(text)) | Detail::Granted(Cause::Other(text), _) = detail {
            *text = mask(text);
        }
        if let Detail::Granted(_, Some(loss)) = detail {
            loss.description = mask(&loss.description);
        }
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
            self.what,
            Revoked | Released | Granted | Promoted | Activated
        )
        .then_some(id)
    }

    /// The outcome, or `None` for an event that reports a finding instead of an operation.
    pub fn outcome(&self) -> Option<Outcome> {
        use EventKind::*;
        match self.what {
            RequestEnded if matches!(self.detail(), Detail::RequestSucceeded(_)) => {
                Some(Outcome::Succeeded)
            }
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
            SiteSuperseded | SiteRejoined | ProblemStarted | ProblemEnded | Other(_) => None,
            MemberLost | MemberReturned | MemberRebooted | MemberMoved => None,
            Upgrade | UpgradeUndo => Some(Outcome::Pending),
            UpgradeConfirmed => Some(Outcome::Succeeded),
            UpgradeFailed => Some(Outcome::Failed),
            ClusterStopping => Some(Outcome::Pending),
            ClusterStopped | ClusterStarted => Some(Outcome::Succeeded),
            ClusterStoppedUnverified => Some(Outcome::Failed),
            Drill => Some(Outcome::Pending),
            DrillPassed | TlsChanged => Some(Outcome::Succeeded),
            DrillFailed | DrillSkipped => Some(Outcome::Failed),
            RequestEnded | QuorumWithdrawn | ScheduleDropped | BackupFailed | VerifyFailed
            | PruneFailed | SnapshotFailed | RestoreFailed => Some(Outcome::Failed),
            MembersMissing | CommitsOverridden | WaitsCancelled | StrangersEnded
            | CorruptionFound | CorruptionCleared | SnapshotMissing | UnloggedReset => None,
        }
    }

    /// The operator who caused the event, or `None` for an automatic action.
    pub fn actor<'a>(&'a self, state: &'a ClusterState) -> Option<&'a str> {
        match self.detail {
            Some(_) => self.by.as_deref(),
            None => stored_text::actor(self, state),
        }
    }
}

/// What an event says, as a client receives it.
#[derive(Clone, Debug)]
pub struct Content<'a> {
    /// The kind of event.
    pub kind: EventKind,
    /// Its facts.
    pub detail: Detail,
    text: &'a str,
}

impl<'a> Content<'a> {
    /// Takes the fields of a reply.
    pub fn new(what: &str, detail: Option<Detail>, text: &'a str) -> Self {
        let kind = EventKind::from(what);
        let detail = detail.unwrap_or_else(|| stored_text::detail(&kind, text));
        Content { kind, detail, text }
    }

    /// The text to show.
    pub fn message(&self) -> String {
        match (&self.kind, &self.detail) {
            (EventKind::Revoked, Detail::Ended(cause)) => match cause {
                Cause::ManualFailover => "manual failover started".to_owned(),
                cause if cause.is_requested() => format!("{cause} started"),
                cause => format!("automatic failover started: {}", cause.describe()),
            },
            (_, Detail::Ended(cause)) => cause.describe().to_owned(),
            (_, Detail::Granted(cause, loss)) => {
                let mut text = format!("selected as primary: {}", cause.describe());
                text.extend(
                    loss.iter()
                        .map(|it| format!("; may be lost: {}", it.description)),
                );
                text
            }
            (kind, Detail::Quorum { count, standbys }) => {
                let names: Vec<&str> = standbys.iter().map(MemberName::as_str).collect();
                let text = describe_standbys(*count, &names.join(", "));
                if *kind == EventKind::RuleProposed || names.is_empty() {
                    return text;
                }
                format!("{text}; {}", describe_tolerance(*count, names.len()))
            }
            (EventKind::QuorumWithdrawn, _) => {
                "change of synchronous standbys withdrawn".to_owned()
            }
            (EventKind::Initialize, _) => "bootstrapping the cluster".to_owned(),
            (_, Detail::Expired) => "the maintenance period expired".to_owned(),
            (_, Detail::Problem(code)) => self.text.replacen(&format!("{code}: "), "", 1),
            _ => self.text.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Epoch;
    use crate::features::planned_work::state::maintenance::Maintenance;

    fn message(what: &str, reason: &str) -> String {
        Content::new(what, None, reason).message()
    }

    fn entry(what: &str, reason: &str) -> HistoryEntry {
        HistoryEntry {
            index: 7,
            at_unix_ms: 0,
            epoch: Epoch::NONE,
            what: what.into(),
            member: None,
            timeline: None,
            lsn: None,
            reason: reason.to_owned(),
            by: None,
            outage_ms: None,
            detail: None,
        }
    }

    #[test]
    fn the_actor_of_a_settings_change_contains_no_value() {
        let text = "hba.10 (none) -> host all all all md5 # added, by bob, \
            hba.20 (none) -> host all all all ldap ldapbindpasswd=hunter2, by ann";
        let mut state = ClusterState {
            history: vec![entry("settings", text)],
            ..ClusterState::default()
        };
        let shown = state.history[0].without_secrets(&state);
        assert_eq!(shown.by.as_deref(), Some("ann"));
        stored_text::migrate(&mut state);
        assert_eq!(state.history[0].by.as_deref(), Some("ann"));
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
                "synchronous standbys: 1 of a, b; commits continue if 1 of them fails; \
                 no data loss if only the primary fails",
            ),
            ("activated", "another form", "another form"),
        ] {
            assert_eq!(message(what, reason), shown);
        }
    }
}
