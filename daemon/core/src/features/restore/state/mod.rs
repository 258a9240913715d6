//! In-place point-in-time recovery (PITR) of the whole cluster.
//!
//! One member restores a copy up to the recovery target while the cluster keeps running. The
//! primary is then stopped, and a new generation starts from that copy. Every member keeps its
//! pre-restore data directory, so the restore can be undone until an operator confirms it.

pub mod health;
pub mod origin;
pub mod tablespace;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::lineage::GenerationLineage;
use crate::base::{Epoch, Incarnation, Lsn, MemberName, RequestId, SyncQuorum, TimelineId};

/// The file that marks a restored copy as complete and describes it.
pub const READY_FILE: &str = "clusterd-rebuilt.json";

/// The recovery target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RestoreTarget {
    /// The end of the archive.
    Latest,
    /// All commits up to and including this time (RFC 3339, in UTC).
    Time(String),
    /// All records up to and including this LSN.
    Lsn(Lsn),
    /// Up to and including this transaction.
    Xid(u64),
    /// Up to the named restore point.
    Name(String),
}

impl fmt::Display for RestoreTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreTarget::Latest => out.write_str("the end of the archive"),
            RestoreTarget::Time(at) => out.write_str(at),
            RestoreTarget::Lsn(at) => write!(out, "{at}"),
            RestoreTarget::Xid(xid) => write!(out, "transaction {xid}"),
            RestoreTarget::Name(name) => write!(out, "restore point `{name}`"),
        }
    }
}

/// The parameters of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreSpec {
    /// The recovery target.
    pub target: RestoreTarget,
    /// The backup to restore, or `None` for the latest one completed before the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The member that restores the copy and becomes its first primary.
    pub member: MemberName,
    /// The actor and the reason.
    pub by: String,
}

/// A restored data directory whose WAL ends exactly at the recovery target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoredCopy {
    /// The copy's incarnation.
    pub incarnation: Incarnation,
    /// The last timeline in its WAL.
    pub timeline: TimelineId,
    /// The end of its WAL.
    pub end: Lsn,
    /// The backup that it was restored from.
    pub backup: String,
    /// The time of its latest commit, in Unix milliseconds on the original primary's clock. `None`
    /// if no commit follows the backup.
    pub newest_commit_unix_ms: Option<u64>,
}

/// The cluster state that is needed to undo a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PreRestoreState {
    /// The latest epoch before the restore.
    pub epoch: Epoch,
    /// The lineage of the previous generation.
    #[serde(rename = "trunk")]
    pub lineage: Option<Box<GenerationLineage>>,
    /// The sync quorums under which commits may have been acknowledged.
    #[serde(rename = "live_rules")]
    pub live_quorums: Vec<SyncQuorum>,
}

/// The progress of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RestoreStage {
    /// The copy is being restored. The running cluster is not affected yet.
    Copying,
    /// The copy is ready, and the primary is being stopped.
    Copied(RestoredCopy),
    /// The new generation has started. Only the copy and data derived from it are valid.
    Turned {
        /// The restored copy.
        copy: RestoredCopy,
        /// The state before the restore.
        before: PreRestoreState,
    },
    /// An undo was requested, and the primary is being stopped.
    Undoing(PreRestoreState),
    /// The pre-restore data is valid again.
    Undone,
    /// The restore is final, and the pre-restore data is discarded.
    Confirmed,
    /// The restore was aborted before it affected the cluster.
    Failed {
        /// The error message.
        why: String,
    },
}

/// An in-place restore of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// The id chosen by the client.
    pub id: RequestId,
    /// The requested parameters.
    #[serde(rename = "wish")]
    pub spec: RestoreSpec,
    /// The start time, in Unix milliseconds on the proposer's clock. Display only.
    pub at_unix_ms: u64,
    /// The log index at which the restore began.
    pub index: u64,
    /// The restore's progress.
    pub stage: RestoreStage,
}

impl Restore {
    /// Whether the restore has not yet been confirmed, undone or aborted.
    pub fn is_open(&self) -> bool {
        match &self.stage {
            RestoreStage::Copying
            | RestoreStage::Copied(_)
            | RestoreStage::Turned { .. }
            | RestoreStage::Undoing(_) => true,
            RestoreStage::Undone | RestoreStage::Confirmed | RestoreStage::Failed { .. } => false,
        }
    }

    /// Whether the primary must be stopped so that a new generation can start.
    pub fn needs_new_generation(&self) -> bool {
        matches!(
            self.stage,
            RestoreStage::Copied(_) | RestoreStage::Undoing(_)
        )
    }
}
