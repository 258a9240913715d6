//! The logical slots at a change of primary: the old primary's final list, and the new one's last steps.

use std::sync::atomic::Ordering;

use cluster_core::Lsn;
use cluster_core::base::slot::SlotReport;
use cluster_core::features::slots::member::slot_report;
use cluster_core::features::slots::state::SlotStatus;

use crate::session::unsigned;
use crate::{Error, Slots, limits};

/// A switch needs WAL in the current segment. The commit of the statement leaves some in the next.
const SKIP_SEGMENT: &str = "SELECT pg_current_xact_id()::text, (pg_switch_wal() - '0/0')::int8, \
    (pg_current_wal_insert_lsn() - '0/0')::int8 AS position";
/// Bounds the delay of a failover, because each skipped segment is written and replicated.
const MAX_SKIPPED_BYTES: u64 = 256 << 20;

impl Slots {
    /// What the member reports besides its list of slots. This reads no file.
    pub fn status(&self) -> SlotStatus {
        SlotStatus {
            listing: None,
            final_slots: self.final_slots.lock().clone(),
            has_staged: self.has_staged.load(Ordering::Acquire),
        }
    }

    /// Records the logical slots of a primary that no client can reach any more.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn record_final_slots(&self) -> Result<(), Error> {
        let found = self.list().await?;
        let logical = found.iter().filter(|slot| slot.logical.is_some());
        let reports = logical.map(|slot| SlotReport {
            state: None,
            ..slot_report(&slot.name, Some(slot))
        });
        *self.final_slots.lock() = Some(reports.collect());
        Ok(())
    }

    /// Forgets them once the switchover has ended.
    pub fn forget_final_slots(&self) {
        *self.final_slots.lock() = None;
    }

    /// Moves a new primary's WAL position from `fork` to at least one segment beyond `lost`.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn skip_wal(&self, fork: Lsn, lost: Lsn, segment_bytes: u64) -> Result<(), Error> {
        let until = lost.0.min(fork.0 + MAX_SKIPPED_BYTES) + segment_bytes;
        loop {
            let row = self
                .sessions
                .query_one(limits::STATEMENT, SKIP_SEGMENT, &[]);
            if unsigned(row.await?.get("position")) >= until {
                return Ok(());
            }
        }
    }
}
