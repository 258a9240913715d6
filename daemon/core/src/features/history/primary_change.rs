//! The account of one change of primary, which every report, metric and notification shows.

use serde::Serialize;

use crate::base::{Cause, Epoch, MemberName};

/// What is known about a duration, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "precision", content = "ms", rename_all = "kebab-case")]
#[allow(missing_docs)]
pub enum Estimate {
    Measured(u64),
    AtLeast(u64),
    AtMost(u64),
    Unknown,
}

impl Estimate {
    /// A measurement, if there is one.
    pub fn measured(ms: Option<u64>) -> Estimate {
        ms.map_or(Estimate::Unknown, Estimate::Measured)
    }

    /// The measurement, but not a bound.
    pub fn measurement(self) -> Option<u64> {
        match self {
            Estimate::Measured(ms) => Some(ms),
            Estimate::AtLeast(_) | Estimate::AtMost(_) | Estimate::Unknown => None,
        }
    }

    /// The measurement or the bound.
    pub fn ms(self) -> Option<u64> {
        match self {
            Estimate::Measured(ms) | Estimate::AtLeast(ms) | Estimate::AtMost(ms) => Some(ms),
            Estimate::Unknown => None,
        }
    }

    /// Whether the duration is within a limit, if that is known. A bound decides in one direction.
    pub fn is_within(self, limit_ms: u64) -> Option<bool> {
        match self {
            Estimate::Measured(ms) => Some(ms <= limit_ms),
            Estimate::AtLeast(ms) => (ms > limit_ms).then_some(false),
            Estimate::AtMost(ms) => (ms <= limit_ms).then_some(true),
            Estimate::Unknown => None,
        }
    }
}

/// The kind of a change of primary. The displayed names are released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub enum ChangeKind {
    /// The first primary of a new cluster.
    Bootstrap,
    /// An automatic or a manual failover.
    Failover,
    /// A failover in which the same member became primary again.
    #[strum(serialize = "restart")]
    UnplannedRestart,
    /// A requested restart, or the return of the primary after an aborted demotion.
    Restart,
    /// A switchover within this site.
    Switchover,
    /// An in-place restore, or its undo.
    Restore,
    /// This site's half of a switchover between sites.
    SiteSwitchover,
    /// This site became a standby cluster.
    Demotion,
    /// This standby cluster was promoted.
    Promotion,
    /// This site took over from a lost one.
    Handoff,
    /// The recovery from a lost Raft majority.
    QuorumRecovery,
    /// A major upgrade, or its undo.
    Upgrade,
    /// The whole cluster was stopped on purpose, until it was started again.
    Shutdown,
}

impl ChangeKind {
    /// The kind of change that `cause` begins. An unknown cause is a failure.
    pub(super) fn of(cause: &Cause) -> ChangeKind {
        match cause {
            Cause::FirstPrimary => ChangeKind::Bootstrap,
            Cause::Switchover => ChangeKind::Switchover,
            Cause::Restart => ChangeKind::Restart,
            Cause::Restore => ChangeKind::Restore,
            Cause::Upgrade => ChangeKind::Upgrade,
            Cause::DemoteCluster => ChangeKind::Demotion,
            Cause::PromoteCluster => ChangeKind::Promotion,
            Cause::QuorumRecovery => ChangeKind::QuorumRecovery,
            Cause::Shutdown | Cause::AllStopped => ChangeKind::Shutdown,
            Cause::ManualFailover
            | Cause::PrimarySilent
            | Cause::LeaseExpired
            | Cause::ReplicationLost
            | Cause::PromotionStalled
            | Cause::PostgresCrashed
            | Cause::PostgresStopped
            | Cause::PostgresWedged
            | Cause::Other(_) => ChangeKind::Failover,
        }
    }

    /// Whether this is the recovery from an unplanned loss of the primary within the site, which
    /// the failover objective measures.
    pub fn is_unplanned(self) -> bool {
        matches!(self, ChangeKind::Failover | ChangeKind::UnplannedRestart)
    }
}

/// How far a change of primary got. The displayed names are released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Progress {
    /// No primary accepts writes yet.
    #[strum(serialize = "in progress")]
    InProgress,
    /// A primary accepts writes, or the site is a standby cluster as intended.
    Completed,
    /// A demotion or a handoff was given up.
    Aborted,
    /// Another change took its place.
    #[strum(serialize = "not completed")]
    Superseded,
}

/// The event with which a new primary began to accept writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Activation {
    pub index: u64,
    pub at_unix_ms: u64,
    pub epoch: Epoch,
}

/// The time from the end of one primary until the next accepts writes. It spans several epochs if a
/// promotion fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrimaryChange {
    /// A switchover or restart becomes a failover if its new primary fails.
    pub kind: ChangeKind,
    /// The cause that determined the kind.
    pub cause: Cause,
    /// Whether it returned to the data from before a restore or an upgrade.
    pub is_undo: bool,
    /// How far it got.
    pub progress: Progress,
    /// The former primary at this site, if the history shows one.
    pub from: Option<MemberName>,
    /// The new primary, once it accepts writes.
    pub to: Option<MemberName>,
    /// The operator, if the history stores one.
    pub by: Option<String>,
    /// The id of the drill that injected the fault.
    pub drill: Option<u64>,
    /// The time of the first event, which follows the detection of a failure.
    pub began_unix_ms: u64,
    /// The log index of the first event that reports the failure of a primary or a candidate.
    pub failure_index: Option<u64>,
    /// The last event, if a primary resulted.
    pub activation: Option<Activation>,
    /// The time without writes. A measurement includes the detection; a lower bound does not.
    pub outage: Estimate,
    /// The period whose acknowledged commits may be lost.
    pub loss: Estimate,
    /// Whether the new primary reset unlogged tables or sequences.
    pub resets_unlogged: bool,
    /// Further facts, for display only.
    pub notes: Vec<String>,
}

impl PrimaryChange {
    /// The outage, or its duration so far if a failover is in progress.
    pub fn outage_at(&self, now_unix_ms: u64) -> Estimate {
        if self.progress == Progress::InProgress && self.kind.is_unplanned() {
            self.elapsed(now_unix_ms)
        } else {
            self.outage
        }
    }

    /// Unknown if the clock went backwards.
    pub(super) fn elapsed(&self, until_unix_ms: u64) -> Estimate {
        let elapsed = until_unix_ms.checked_sub(self.began_unix_ms);
        elapsed.map_or(Estimate::Unknown, Estimate::AtLeast)
    }

    /// The kind for people, which tells an undo from what it undoes.
    pub fn title(&self) -> String {
        let suffix = if self.is_undo { "-undo" } else { "" };
        format!("{}{suffix}", self.kind)
    }

    /// The cause for people.
    pub fn why(&self) -> &str {
        match (self.kind, &self.cause) {
            (ChangeKind::Upgrade, _) if self.is_undo => "the upgrade was undone",
            (ChangeKind::Restore, _) if self.is_undo => "the restore was undone",
            (ChangeKind::Restart, Cause::Upgrade) => "an upgrade was abandoned",
            (_, cause) => cause.describe(),
        }
    }

    /// The cause, the notes and the result, for people.
    pub fn describe(&self) -> String {
        let mut parts = vec![self.why().to_owned()];
        parts.extend_from_slice(&self.notes);
        parts.extend(self.to.as_ref().map(|to| match &self.from {
            Some(from) if from == to => format!("{to} resumed as primary"),
            Some(from) => format!("{to} replaced {from}"),
            None => format!("{to} became primary"),
        }));
        parts.join("; ")
    }
}
