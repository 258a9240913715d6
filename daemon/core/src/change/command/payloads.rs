//! The parameters of the larger commands.

use serde::{Deserialize, Serialize};

use crate::model::cluster::member::SealReport;
use crate::model::operations::schedule::{DueTime, ScheduledAction};
use crate::model::{
    Cause, Epoch, Incarnation, Lsn, MemberName, RequestId, SyncQuorum, SyncQuorumId, TimelineId,
};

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

/// The parameters of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotSpec {
    /// The member that is backed up and keeps the file.
    #[serde(rename = "taker")]
    pub backup_member: MemberName,
    /// The public keys to encrypt for. Empty for no encryption.
    pub recipients: Vec<String>,
    /// The actor and the reason.
    pub by: String,
}

/// A member's permission to promote. It can be used once and has no expiry; the lease limits it in
/// time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// The new epoch: the latest epoch plus one.
    pub epoch: Epoch,
    /// The member to promote.
    pub member: MemberName,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The timeline that it must promote onto, or `parent` if it continues that.
    pub timeline: TimelineId,
    /// Its current timeline.
    pub parent: TimelineId,
    /// The end of its WAL.
    pub start: Lsn,
    /// The epoch's first sync quorum.
    #[serde(rename = "first_rule")]
    pub first_quorum: SyncQuorum,
    /// The sealed members from which it was chosen.
    pub sealed: Vec<SealReport>,
    /// The ids of the sync quorums that were live at the time of the decision.
    pub live: Vec<SyncQuorumId>,
    /// The reason code.
    pub reason: Cause,
    /// A description of the possible data loss, if any.
    pub loss: Option<String>,
    /// In a site promotion or quorum recovery: the time of the last write that survives, in Unix
    /// milliseconds on the former primary's clock. Display only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_write_unix_ms: Option<u64>,
    /// Whether the member starts as a primary after its clean shutdown, instead of being promoted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continues: bool,
}
