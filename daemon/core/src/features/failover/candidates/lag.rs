//! How much WAL a sealed member is known to lack.

use super::rollback;
use crate::base::wal::ledger::Relation;
use crate::base::{Lsn, Position, PostgresStatus, SealReport, TimelineId};
use crate::cluster::view::ClusterView;

/// How many bytes of WAL a sealed member is known to lack, compared with the most advanced sealed
/// member and with the former primary's last report, however stale. This includes epochs from which
/// the member received nothing.
pub fn known_lag(view: &ClusterView, seal: &SealReport, best: Position) -> u64 {
    let behind_best = seal.end.bytes_behind(best.end);
    let Some((timeline, flushed)) = last_reported_flush(view) else {
        return behind_best;
    };
    let behind_reported = match view
        .state
        .ledger
        .relation(seal.timeline, seal.end, timeline)
    {
        Relation::InHistory => seal.end.bytes_behind(flushed),
        // The member has none of the WAL written after the fork.
        Relation::Diverged { fork } => fork.bytes_behind(flushed),
        Relation::Unknown => 0,
    };
    behind_best.max(behind_reported)
}

/// The timeline and flush LSN that the former primary last reported. Undoing a restore discards the
/// WAL written since, so the former primary is then the last one before the restore.
fn last_reported_flush(view: &ClusterView) -> Option<(TimelineId, Lsn)> {
    let epoch_state = view.state.own_epoch_state()?;
    if let Some(epoch) = view.state.epoch_before_undone_restore() {
        let mut entries = view.state.ledger.entries.iter().rev();
        let entry = entries.find(|entry| entry.epoch <= epoch)?;
        let end_of_wal = (
            entry.timeline,
            rollback::flush_mark(view, entry.incarnation)?,
        );
        let directory = (&entry.member, entry.incarnation);
        let is_current = view.state.is_current_generation(directory, end_of_wal);
        return is_current.then_some(end_of_wal);
    }
    let seen = view.reports.get(&epoch_state.holder);
    let reported = seen.and_then(|seen| match &seen.report.postgres {
        PostgresStatus::Primary(primary) if primary.timeline == epoch_state.timeline => {
            Some(primary.flushed)
        }
        _ => None,
    });
    // The other members' marks are newer than a report from an earlier term.
    let flushed = reported.max(rollback::flush_mark(view, epoch_state.incarnation))?;
    Some((epoch_state.timeline, flushed))
}
