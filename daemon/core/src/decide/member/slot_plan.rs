//! The inputs and the result of planning the permanent slots.

use std::collections::BTreeMap;

use crate::model::replication::slots::{ObservedSlot, PermanentSlot, SlotRecords, SlotReport};
use crate::model::settings::Role;
use crate::model::{ClusterState, Lsn, MemberName};

/// The inputs of [`super::slots::permanent_slots`].
#[derive(Clone, Debug)]
pub struct SlotsView<'a> {
    /// This member.
    pub me: &'a MemberName,
    /// The locally applied cluster state, which may be stale.
    pub state: &'a ClusterState,
    /// The role of this server.
    pub role: Role,
    /// The slots that exist on this server.
    pub found: &'a [ObservedSlot],
    /// The primary's slots as last reported; empty on the primary or if unknown.
    pub primary: &'a [SlotReport],
    /// The slots that each member last reported, however long ago.
    pub members: &'a BTreeMap<MemberName, Vec<SlotReport>>,
    /// The state remembered from earlier checks.
    pub known: &'a SlotRecords,
    /// Why this server cannot create logical slots that survive a failover, if it cannot.
    pub cannot_decode: Option<String>,
    /// PostgreSQL synchronizes logical slots to standbys itself (version 17 and later).
    pub has_native_sync: bool,
    /// The start of this server's WAL, if it was looked up.
    pub oldest_wal: Option<Lsn>,
}

impl SlotsView<'_> {
    /// The slot of this name on this server.
    pub(super) fn here(&self, name: &str) -> Option<&ObservedSlot> {
        self.found.iter().find(|slot| slot.name == name)
    }

    /// The primary's report of the slot.
    pub(super) fn on_primary(&self, name: &str) -> Option<&SlotReport> {
        self.primary.iter().find(|slot| slot.name == name)
    }

    /// Whether the primary's slot needs WAL that this server lacks, as after a clone.
    pub(super) fn lacks_wal_for(&self, name: &str) -> bool {
        let restart = self.on_primary(name).and_then(|slot| slot.restart);
        restart
            .zip(self.oldest_wal)
            .is_some_and(|(restart, oldest)| restart < oldest)
    }

    /// The other members that may be promoted.
    pub fn successors(&self) -> impl Iterator<Item = &MemberName> {
        let names = self.state.databases().map(|(name, _)| name);
        names.filter(|name| *name != self.me && self.state.never_promoted(name).is_none())
    }
}

/// A change to one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotStep {
    /// Create the slot. For a logical slot, first store [`SlotRecord::was_made`].
    ///
    /// [`SlotRecord::was_made`]: crate::model::replication::slots::SlotRecord::was_made
    Create(String, PermanentSlot),
    /// Advance a physical slot to the position of the primary's slot.
    Advance(String, Lsn),
    /// Advance a logical slot, which requires decoding in this database.
    Decode(String, String, Lsn),
    /// Drop a slot that is no longer configured or can never be used again.
    Drop(String),
}

/// The steps to execute, the status to report and the state to remember.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotPlan {
    /// The steps, in execution order.
    pub steps: Vec<SlotStep>,
    /// The status of every slot that exists or should exist.
    pub reports: Vec<SlotReport>,
    /// The state for the next check.
    pub known: SlotRecords,
    /// The primary's logical slot files, in base64, to install at this server's next start.
    pub install_at_start: BTreeMap<String, String>,
    /// Slots whose consumers would miss changes. They are dropped before a promotion.
    pub unfinished: Vec<String>,
    /// The primary's failover slots that become synchronized copies at this server's next start.
    pub convert_at_start: Vec<String>,
}
