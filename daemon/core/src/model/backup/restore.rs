//! In-place point-in-time recovery (PITR) of the whole cluster.
//!
//! One member restores a copy up to the recovery target while the cluster keeps running. The
//! primary is then stopped, and a new generation starts from that copy. Every member keeps its
//! pre-restore data directory, so the restore can be undone until an operator confirms it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::cluster::state::ClusterState;
use crate::model::epoch::Epoch;
use crate::model::ids::{Incarnation, MemberName, RequestId};
use crate::model::replication::sync_quorum::{SyncQuorum, is_wal_prefix};
use crate::model::wal::ledger::Ledger;
use crate::model::wal::lsn::Lsn;
use crate::model::wal::timeline::TimelineId;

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

/// Defines which WAL belongs to the current generation: the history up to the position that a
/// restore chose, and all later epochs.
///
/// It is kept permanently, because a host that was down for months may return with a longer history
/// that was abandoned long ago.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GenerationLineage {
    /// The last epoch of the previous generation.
    pub after: Epoch,
    /// The generation's starting point.
    pub root: LineageRoot,
    /// The only valid data directory until the generation's first primary is activated.
    pub copy: Option<(MemberName, Incarnation)>,
}

/// The starting point of a generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum LineageRoot {
    /// A WAL position and the history that leads to it.
    Place {
        /// The timeline.
        timeline: TimelineId,
        /// The LSN on that timeline.
        end: Lsn,
    },
    /// A restore was undone, so all WAL that was valid before it is valid again. This cannot be a
    /// single position: those epochs may not have been promoted and may have diverged, and if the
    /// last primary is lost, another member has the best remaining copy.
    Undone {
        /// The latest epoch before the restore.
        epoch: Epoch,
        /// The lineage before the restore.
        #[serde(rename = "trunk")]
        lineage: Option<Box<GenerationLineage>>,
    },
}

impl GenerationLineage {
    /// Whether WAL that ends at this position belongs to the generation.
    fn has(&self, ledger: &Ledger, position: (TimelineId, Lsn), epoch: Epoch) -> bool {
        epoch > self.after
            || match &self.root {
                LineageRoot::Place { timeline, end } => {
                    is_wal_prefix(ledger, position, (*timeline, *end))
                }
                LineageRoot::Undone {
                    epoch: last,
                    lineage,
                } => {
                    let before = lineage.as_ref();
                    epoch <= *last
                        && before.is_none_or(|lineage| lineage.has(ledger, position, epoch))
                }
            }
    }
}

impl ClusterState {
    /// Whether this data directory belongs to the current generation, and so counts in a failover.
    pub fn is_current_generation(
        &self,
        (member, incarnation): (&MemberName, Incarnation),
        (timeline, end): (TimelineId, Lsn),
    ) -> bool {
        let Some(lineage) = &self.lineage else {
            return true;
        };
        if let Some((copier, copy)) = &lineage.copy {
            return copier == member && *copy == incarnation;
        }
        let position = self.ledger.position(timeline, end);
        position.is_some_and(|position_in_ledger| {
            lineage.has(&self.ledger, (timeline, end), position_in_ledger.epoch)
        })
    }

    /// The restored copy from which the generation's first primary must be promoted. `None` once
    /// that primary is activated.
    pub fn awaited_copy(&self) -> Option<&(MemberName, Incarnation)> {
        self.lineage.as_ref()?.copy.as_ref()
    }

    /// Whether a restore was undone and no primary has been activated since. Members may still have
    /// to put back their pre-restore data directories.
    pub fn is_undo_in_progress(&self) -> bool {
        let restore = self.restore.as_ref();
        let is_undone = restore.is_some_and(|restore| restore.stage == RestoreStage::Undone);
        let after = self
            .lineage
            .as_ref()
            .map_or(Epoch::NONE, |lineage| lineage.after);
        is_undone && self.live_quorums.iter().any(|rule| rule.epoch <= after)
    }

    /// The latest epoch before a restore that was undone. `None` once another epoch is granted.
    pub fn epoch_before_undone_restore(&self) -> Option<Epoch> {
        match self.lineage.as_ref()?.root {
            LineageRoot::Undone { epoch, .. } if self.is_new_generation() => Some(epoch),
            _ => None,
        }
    }

    /// Whether a new generation has started and no epoch has been granted in it yet.
    pub fn is_new_generation(&self) -> bool {
        let lineage = self.lineage.as_ref();
        lineage.is_some_and(|lineage| lineage.after == self.epoch())
    }
}
