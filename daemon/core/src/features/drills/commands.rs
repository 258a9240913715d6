//! The commands that begin and end drills.

use serde::{Deserialize, Serialize};

use super::state::{DrillRequest, DrillResult, DrillRunner};
use crate::base::{Epoch, MemberName};

/// A change of [`super::state::Drills`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum DrillCommand {
    /// Starts a drill.
    Begin {
        /// Who asked for which drill.
        request: DrillRequest,
        /// The daemon process that runs it.
        runner: DrillRunner,
        /// The epoch in which the preconditions were checked.
        epoch: Epoch,
    },
    /// Records that a scheduled drill could not start in its window.
    Skip {
        /// The scheduled drill.
        request: DrillRequest,
        /// What prevented it.
        cause: String,
    },
    /// Records the result of the running drill.
    End {
        /// The log index at which the drill began.
        drill: u64,
        /// The member that was to run it.
        member: MemberName,
        /// The outcome and the measurements.
        result: DrillResult,
    },
    /// Ends the running drill as failed. Its runner then undoes the fault.
    Cancel {
        /// The log index at which the drill began.
        drill: u64,
        /// The operator.
        by: String,
    },
}

impl DrillCommand {
    /// Whether `member` may send this command to the leader. Only the leader follows the schedules.
    pub fn may_come_from(&self, member: &MemberName) -> bool {
        match self {
            DrillCommand::Begin { request, .. } => request.due_unix_ms.is_none(),
            DrillCommand::Skip { .. } => false,
            DrillCommand::End { member: runner, .. } => runner == member,
            DrillCommand::Cancel { .. } => true,
        }
    }
}
