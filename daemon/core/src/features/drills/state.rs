//! Drills: rehearsals of a failover, a restore or the promotion of a passive site.
//!
//! The running drill and recent results are replicated, so a new leader neither repeats nor forgets
//! one.

use serde::{Deserialize, Serialize};

use crate::base::units::show_duration;
use crate::base::{Epoch, InvalidKeyword, MemberName};

/// Number of ended drills that are retained per kind. Skipped drills are counted separately, so
/// that they never displace a measurement.
pub const DRILLS_KEPT: usize = 50;

/// A fault lasts for this many leases at most, which is enough for the cluster to react.
pub const FAULT_LEASES: u32 = 3;

/// What a drill rehearses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[derive(strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[strum(parse_err_ty = InvalidKeyword, parse_err_fn = invalid_kind)]
pub enum DrillKind {
    /// Injects a fault on the primary.
    Failover,
    /// Restores the latest backup into a temporary server.
    Restore,
    /// Promotes an isolated copy of a passive site.
    Site,
}

impl DrillKind {
    /// All kinds.
    pub const ALL: [DrillKind; 3] = [DrillKind::Failover, DrillKind::Restore, DrillKind::Site];

    /// The name shown in output and history.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

fn invalid_kind(text: &str) -> InvalidKeyword {
    InvalidKeyword::new("drill", text, "failover, restore or site")
}

/// The fault that a failover drill injects on the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
#[strum(parse_err_ty = InvalidKeyword, parse_err_fn = invalid_fault)]
pub enum DrillFault {
    /// The postmaster is killed with `SIGKILL`.
    KillPostgres,
    /// The primary stops renewing its lease.
    #[default]
    StopRenewals,
    /// The standbys' replication connections are terminated for a while.
    DropReplication,
}

impl DrillFault {
    /// All faults.
    pub const ALL: [DrillFault; 3] = [
        DrillFault::KillPostgres,
        DrillFault::StopRenewals,
        DrillFault::DropReplication,
    ];

    /// The name used in settings, output and history.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

fn invalid_fault(text: &str) -> InvalidKeyword {
    InvalidKeyword::new(
        "fault",
        text,
        "kill-postgres, stop-renewals or drop-replication",
    )
}

/// Who asked for which drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrillRequest {
    /// What is rehearsed.
    pub kind: DrillKind,
    /// The fault of a failover drill. `None` for the other kinds.
    pub fault: Option<DrillFault>,
    /// Whether the operator accepts that a failover drill can lose commits.
    pub accepts_data_loss: bool,
    /// The operator, or `schedule`.
    pub by: String,
    /// The operator's reason. May be empty.
    pub reason: String,
    /// The scheduled time, in Unix milliseconds. `None` for a drill that was started by hand.
    pub due_unix_ms: Option<u64>,
}

impl DrillRequest {
    /// For example `failover drill (kill-postgres)`.
    pub fn title(&self) -> String {
        let kind = self.kind.as_str();
        match self.fault {
            Some(fault) => format!("{kind} drill ({})", fault.as_str()),
            None => format!("{kind} drill"),
        }
    }
}

/// The daemon process that runs a drill. No other process ever does, so a fault is injected at most
/// once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrillRunner {
    /// The member. In a failover drill, this is the primary.
    pub member: MemberName,
    /// The random id of the member's daemon process.
    pub daemon_start: String,
}

/// How a drill ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum DrillOutcome {
    /// The recovery was verified and met the objectives.
    Passed,
    /// The recovery failed, missed an objective, was cancelled or could not be verified.
    Failed,
    /// The drill did not start.
    Skipped,
}

impl DrillOutcome {
    /// The name shown in output and history.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The outcome and measurements of a drill. A value that was not measured is `None`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrillResult {
    /// How the drill ended.
    pub outcome: DrillOutcome,
    /// What happened, or why the drill failed or was skipped.
    pub detail: String,
    /// Milliseconds until service was verified, including the time to detect a fault.
    pub rto_ms: Option<u64>,
    /// The period of commits that was or would be lost, in milliseconds.
    pub rpo_ms: Option<u64>,
}

impl DrillResult {
    /// A failure without measurements.
    pub fn failed(cause: impl Into<String>) -> DrillResult {
        DrillResult {
            outcome: DrillOutcome::Failed,
            detail: cause.into(),
            rto_ms: None,
            rpo_ms: None,
        }
    }

    /// A drill that did not start.
    pub fn skipped(cause: impl Into<String>) -> DrillResult {
        DrillResult {
            outcome: DrillOutcome::Skipped,
            ..DrillResult::failed(cause)
        }
    }
}

/// One running or ended drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Drill {
    /// The log index at which the drill began, which also identifies it.
    pub index: u64,
    /// Who asked for which drill.
    pub request: DrillRequest,
    /// `None` if the drill was skipped before a member was chosen.
    pub runner: Option<DrillRunner>,
    /// The epoch in which the drill began.
    pub epoch: Epoch,
    /// When the drill began, in Unix milliseconds on the proposer's clock.
    pub began_unix_ms: u64,
    /// The drill fails if it takes longer.
    pub timeout_ms: u64,
    /// The recovery time objective at the start, if one was set.
    pub rto_objective_ms: Option<u64>,
    /// The recovery point objective at the start, if one was set.
    pub rpo_objective_ms: Option<u64>,
    /// The next epoch, if the primary lost its own during a failover drill. The change of primary
    /// that leads to it is part of the drill.
    pub caused_epoch: Option<Epoch>,
    /// When the drill ended, in Unix milliseconds on the proposer's clock.
    pub ended_unix_ms: Option<u64>,
    /// `None` while the drill is running.
    pub result: Option<DrillResult>,
}

impl Drill {
    /// How the drill ended, or `None` while it is running.
    pub fn outcome(&self) -> Option<DrillOutcome> {
        self.result.as_ref().map(|result| result.outcome)
    }

    /// Turns a pass into a failure if an objective is set and was missed or not measured.
    #[must_use]
    pub fn judge(&self, mut result: DrillResult) -> DrillResult {
        if result.outcome != DrillOutcome::Passed {
            return result;
        }
        let show = |ms| show_duration(std::time::Duration::from_millis(ms));
        for (name, objective, measured) in [
            ("RPO", self.rpo_objective_ms, result.rpo_ms),
            ("RTO", self.rto_objective_ms, result.rto_ms),
        ] {
            let Some(objective) = objective else { continue };
            let finding = match measured {
                Some(measured) if measured <= objective => continue,
                Some(measured) => format!("the {name} of {} exceeds", show(measured)),
                None => format!("the {name} is unknown and cannot be compared with"),
            };
            result.outcome = DrillOutcome::Failed;
            result.detail = format!(
                "{finding} the objective of {}; {}",
                show(objective),
                result.detail
            );
        }
        result
    }
}

/// The running drill and the retained results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Drills {
    /// The drill in progress. Only one runs at a time.
    pub running: Option<Drill>,
    /// Ended drills, in the order in which they ended.
    pub ended: Vec<Drill>,
}

impl Drills {
    /// Whether no drill has ever been recorded.
    pub fn is_empty(&self) -> bool {
        self.running.is_none() && self.ended.is_empty()
    }

    /// The ended drills, oldest first, and then the running one.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &Drill> {
        self.ended.iter().chain(&self.running)
    }

    /// The drill with this log index.
    pub fn get(&self, index: u64) -> Option<&Drill> {
        self.all().find(|drill| drill.index == index)
    }

    /// The latest scheduled time for which a drill of this kind was started or skipped.
    pub fn latest_due(&self, kind: DrillKind) -> Option<u64> {
        let of_kind = self.all().filter(|drill| drill.request.kind == kind);
        of_kind.filter_map(|drill| drill.request.due_unix_ms).max()
    }

    /// The failover drill that caused the grant of `epoch`, if any.
    pub fn that_caused(&self, epoch: Epoch) -> Option<&Drill> {
        self.all().find(|drill| drill.caused_epoch == Some(epoch))
    }
}
