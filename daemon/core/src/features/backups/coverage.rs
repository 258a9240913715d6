//! Which WAL the primary will archive, and which segments no primary will.

use std::ops::Range;

use super::state::archive_position::ArchivePosition;
use crate::base::wal::ledger::Relation;
use crate::base::{Epoch, EpochState, Ledger, Lsn, PostgresStatus, TimelineId};
use crate::cluster::report::MemberReport;

/// The WAL that the current primary archives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveCoverage {
    /// The primary's timeline.
    pub timeline: TimelineId,
    /// The start of its `pg_wal`. Slots and rewinds need nothing earlier from another member.
    pub oldest_wal: Lsn,
    /// Where its part of the archive begins.
    pub since: Lsn,
    /// Its position, unless it has not reported one in this epoch.
    pub position: Option<ArchivePosition>,
}

impl ArchiveCoverage {
    /// From the report of the holder of `epoch`. `None` until that shows a primary.
    pub fn of(epoch: &EpochState, report: &MemberReport) -> Option<ArchiveCoverage> {
        let PostgresStatus::Primary(primary) = &report.postgres else {
            return None;
        };
        let position = report.health.backups.archive_position;
        let (position, oldest_wal) = (
            position.filter(|it| it.epoch == epoch.epoch),
            primary.oldest_wal?,
        );
        (primary.timeline == epoch.timeline).then_some(ArchiveCoverage {
            timeline: epoch.timeline,
            oldest_wal,
            // A member of release 0.4.0 reports no position, and submits all that it has.
            since: position.map_or(oldest_wal, |it| it.since),
            position,
        })
    }

    /// For a site that has had no primary since it left `timeline`.
    pub fn nothing(timeline: TimelineId, needs_all_wal: bool) -> ArchiveCoverage {
        ArchiveCoverage {
            timeline,
            oldest_wal: if needs_all_wal {
                Lsn::ZERO
            } else {
                Lsn(u64::MAX)
            },
            since: Lsn(u64::MAX),
            position: None,
        }
    }

    /// Where the WAL starts that the primary is late in archiving.
    pub fn backlog(&self) -> Option<Lsn> {
        self.position.filter(|it| it.is_late).map(|it| it.start)
    }

    /// The epoch that completed this unarchived segment, if the segment is stranded. WAL that the primary's
    /// timeline has abandoned is not.
    pub fn stranded(
        &self,
        ledger: &Ledger,
        timeline: TimelineId,
        wal: Range<Lsn>,
    ) -> Option<Epoch> {
        let is_in_history =
            ledger.relation(timeline, wal.end, self.timeline) == Relation::InHistory;
        let position = ledger.position(timeline, wal.end)?;
        (is_in_history && wal.start < self.since).then_some(position.epoch)
    }
}
