//! Which WAL belongs to the current generation of the cluster.

use serde::{Deserialize, Serialize};

use super::epoch::Epoch;
use super::ids::{Incarnation, MemberName};
use super::sync_quorum::is_wal_prefix;
use super::wal::ledger::Ledger;
use super::wal::lsn::Lsn;
use super::wal::timeline::TimelineId;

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
    pub(crate) fn has(&self, ledger: &Ledger, position: (TimelineId, Lsn), epoch: Epoch) -> bool {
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
