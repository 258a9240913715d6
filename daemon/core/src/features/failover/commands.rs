//! The commands for failovers.

use serde::{Deserialize, Serialize};

use crate::base::{
    Cause, Epoch, Incarnation, Lsn, MemberName, SealReport, SyncQuorum, SyncQuorumId, TimelineId,
};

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
    /// The last period whose commits may be lost, if the loss is known to be limited to them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_period_ms: Option<u64>,
    /// In a site promotion or quorum recovery: the time of the last write that survives, in Unix
    /// milliseconds on the former primary's clock. Display only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_write_unix_ms: Option<u64>,
    /// Whether the member starts as a primary after its clean shutdown, instead of being promoted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continues: bool,
}
