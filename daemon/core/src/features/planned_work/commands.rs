//! The commands for planned work.

use serde::{Deserialize, Serialize};

use super::state::schedule::{DueTime, ScheduledAction};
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
