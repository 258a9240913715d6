//! The handoff of the database to a passive site after a disaster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::{Incarnation, MemberName, RequestId, WalEnd};

/// The steps of a handoff, in their usual order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum HandoffStep {
    /// The state that would survive is reported.
    Confirmation,
    /// The lost site is removed from this cluster's model, and fenced if it is reachable.
    Deprovisioning,
    /// The site is brought to the confirmed state.
    Resolution,
    /// A member becomes primary.
    Promotion,
    /// Standbys and synchronous replication are restored.
    Reprovisioning,
    /// Backup schedules and clients move to this site.
    Migration,
    /// A new backup is taken and verified.
    Protection,
}

impl HandoffStep {
    /// Every step, in order.
    pub const ALL: [HandoffStep; 7] = [
        HandoffStep::Confirmation,
        HandoffStep::Deprovisioning,
        HandoffStep::Resolution,
        HandoffStep::Promotion,
        HandoffStep::Reprovisioning,
        HandoffStep::Migration,
        HandoffStep::Protection,
    ];

    /// The command with which an operator proceeds to this step.
    pub fn command(self) -> String {
        let arguments = match self {
            HandoffStep::Confirmation | HandoffStep::Resolution => "report-timestamp --all-members",
            HandoffStep::Deprovisioning => "deprovision",
            HandoffStep::Promotion => "promote",
            HandoffStep::Reprovisioning => "reprovision",
            HandoffStep::Migration => "migrate",
            HandoffStep::Protection => "protect",
        };
        format!("clusterctl handoff {arguments}")
    }

    /// Whether a failure of this step restarts the handoff from the confirmation.
    pub fn restarts_on_failure(self) -> bool {
        matches!(
            self,
            HandoffStep::Confirmation | HandoffStep::Resolution | HandoffStep::Promotion
        )
    }
}

/// The state of a step that has been started. Times are Unix milliseconds, for display only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "lowercase")]
pub enum StepState {
    /// The step is in progress.
    Running {
        /// When it began.
        at_unix_ms: u64,
        /// The log index at which it began, which identifies the attempt.
        attempt: u64,
    },
    /// The step has succeeded.
    Done {
        /// When it ended.
        at_unix_ms: u64,
        /// The result, for people.
        detail: String,
        /// The test restore of the protection. Feature versions below 17 have it only in `detail`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        test_restore: Option<TestRestore>,
    },
    /// The last attempt failed.
    Failed {
        /// When it ended.
        at_unix_ms: u64,
        /// The cause.
        cause: String,
    },
}

/// The test restore in a step. Only the protection runs one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub enum TestRestore {
    /// The step ended without one.
    NotRun,
    /// The backup was restored.
    Passed {
        /// The time until it accepted queries, if a server was started.
        rto_ms: Option<u64>,
    },
    /// The backup could not be restored.
    Failed,
}

/// The state that an operator has accepted for the handoff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Confirmation {
    /// The participating members and their data directories. One of them is promoted.
    pub members: BTreeMap<MemberName, Incarnation>,
    /// All WAL up to here survives.
    pub end: WalEnd,
    /// The time of the last commit in that WAL, in Unix milliseconds, if it is known.
    pub last_commit_unix_ms: Option<u64>,
}

/// A handoff, or the last three steps of one, with which every other promotion of a site ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Handoff {
    /// The id chosen by the client of the first step.
    pub id: RequestId,
    /// The actor and the reason of the first step.
    pub by: String,
    /// When it began, in Unix milliseconds. Display only.
    pub at_unix_ms: u64,
    /// The accepted state. `None` before the resolution and after a restart.
    pub confirmation: Option<Confirmation>,
    /// Whether the members have stopped following the other site and its archive.
    pub is_frozen: bool,
    /// The actor on whose behalf the leader starts the promotion once the state is resolved. It is
    /// discarded with the confirmation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promote_by: Option<String>,
    /// The steps that have been started.
    pub steps: BTreeMap<HandoffStep, StepState>,
}

impl Handoff {
    /// Whether `step` has succeeded.
    pub fn is_done(&self, step: HandoffStep) -> bool {
        matches!(self.steps.get(&step), Some(StepState::Done { .. }))
    }

    /// Whether it only completes a site switchover or `promote-cluster`.
    pub fn is_completion(&self) -> bool {
        self.confirmation.is_none() && self.is_done(HandoffStep::Promotion)
    }

    /// Why the last attempt of `step` failed, if it did.
    pub fn failure(&self, step: HandoffStep) -> Option<&str> {
        match self.steps.get(&step)? {
            StepState::Failed { cause, .. } => Some(cause),
            StepState::Running { .. } | StepState::Done { .. } => None,
        }
    }

    /// Whether `step` is in progress.
    pub fn is_running(&self, step: HandoffStep) -> bool {
        self.attempt(step).is_some()
    }

    /// The attempt of `step` that is in progress.
    pub fn attempt(&self, step: HandoffStep) -> Option<u64> {
        match self.steps.get(&step)? {
            StepState::Running { attempt, .. } => Some(*attempt),
            StepState::Done { .. } | StepState::Failed { .. } => None,
        }
    }

    /// The first step that has not succeeded.
    pub fn next_step(&self) -> Option<HandoffStep> {
        let mut steps = HandoffStep::ALL.into_iter();
        steps.find(|step| !self.is_done(*step))
    }
}
