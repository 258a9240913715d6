//! The commands for planned work.

use serde::{Deserialize, Serialize};

use super::state::schedule::{DueTime, ScheduledAction};
use super::state::shutdown::FinalWal;
use crate::base::{MemberName, RequestId};

/// The parameters of a scheduled action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduleSpec {
    /// The id of the resulting request, chosen by the client.
    pub id: RequestId,
    /// The action.
    pub work: ScheduledAction,
    /// When the action is due.
    pub due: DueTime,
    /// Whether to replace an existing schedule in the same slot. Otherwise that causes a rejection.
    pub replaces: bool,
    /// The actor and the reason.
    pub by: String,
}

/// The parameters of a maintenance window.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MaintenanceSpec {
    /// The member.
    pub member: MemberName,
    /// When maintenance ends automatically, in Unix milliseconds.
    pub until_unix_ms: u64,
    /// The end time, formatted for display.
    pub until: String,
    /// Start maintenance even if that reduces fault tolerance.
    pub force: bool,
    /// The actor and the reason.
    pub by: String,
}

/// A step in stopping or starting the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum ShutdownCommand {
    /// Begins the stop.
    Stop {
        /// The actor and the reason.
        by: String,
    },
    /// Records the check of the stopped primary's WAL, after which the standbys stop.
    Checked {
        /// The end of that WAL, if the shutdown was clean.
        wal: Option<FinalWal>,
        /// What is wrong, if anything.
        problem: Option<String>,
    },
    /// Records that no reachable member runs PostgreSQL.
    Stopped,
    /// Ends the stop, in any stage.
    Start {
        /// The actor and the reason.
        by: String,
    },
}

impl ShutdownCommand {
    /// Whether it comes from an operator, and not from the leader.
    pub fn is_request(&self) -> bool {
        match self {
            ShutdownCommand::Stop { .. } | ShutdownCommand::Start { .. } => true,
            ShutdownCommand::Checked { .. } | ShutdownCommand::Stopped => false,
        }
    }

    pub(crate) fn texts(&mut self) -> Vec<&mut String> {
        match self {
            ShutdownCommand::Stop { by } | ShutdownCommand::Start { by } => vec![by],
            ShutdownCommand::Checked { problem, .. } => problem.iter_mut().collect(),
            ShutdownCommand::Stopped => Vec::new(),
        }
    }
}
