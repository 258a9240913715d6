//! Learns from reports how much WAL each data directory has flushed.

use super::state::flush_marks::FlushMarks;
use crate::base::{Incarnation, Lsn, PostgresStatus};
use crate::cluster::report::MemberReport;
use crate::cluster::state::ClusterState;

/// The smallest WAL page size that PostgreSQL can be built with.
const MIN_WAL_PAGE: u64 = 1024;

impl FlushMarks {
    /// Whether no position is known.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The mark of an incarnation.
    pub fn of(&self, incarnation: Incarnation) -> Option<Lsn> {
        self.0.get(&incarnation).copied()
    }

    /// Raises a mark. Marks never decrease.
    pub fn raise(&mut self, incarnation: Incarnation, flushed: Lsn) {
        let mark = self.0.entry(incarnation).or_default();
        *mark = flushed.max(*mark);
    }

    /// Adds the position of a member, and the marks it knows.
    pub fn learn(&mut self, report: &MemberReport) {
        for (incarnation, flushed) in &report.health.flush_marks.0 {
            self.raise(*incarnation, *flushed);
        }
        // During a clone or rewind the status may describe the previous incarnation.
        if report.busy.is_none()
            && let Some(incarnation) = report.incarnation
            && let Some(flushed) = flushed_record_end(&report.postgres)
        {
            self.raise(incarnation, flushed);
        }
    }

    /// Removes the marks of incarnations whose seals can no longer count.
    pub fn prune(&mut self, state: &ClusterState) {
        self.0.retain(|incarnation, _| {
            let mut members = state.members.values();
            members.any(|member| member.incarnation == Some(*incarnation))
                || state.live_quorums.iter().any(|rule| {
                    let primary = state.ledger.of_epoch(rule.epoch);
                    primary.is_some_and(|entry| entry.incarnation == *incarnation)
                        || rule.set.values().any(|named| named == incarnation)
                })
        });
    }
}

/// PostgreSQL flushes and sends WAL up to the end of a record or of a page. A page may end inside a
/// record that a crash leaves incomplete, so such a position is no lower bound.
fn flushed_record_end(postgres: &PostgresStatus) -> Option<Lsn> {
    let ends_record = |lsn: &Lsn| !lsn.0.is_multiple_of(MIN_WAL_PAGE);
    match postgres {
        PostgresStatus::Primary(primary) => Some(primary.flushed).filter(ends_record),
        PostgresStatus::Standby(standby) => {
            let received = standby.received.filter(ends_record);
            received.max(Some(standby.replayed))
        }
        PostgresStatus::Unknown { .. }
        | PostgresStatus::Empty
        | PostgresStatus::Unusable { .. }
        | PostgresStatus::Stopped(_)
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Stopping => None,
    }
}
