//! The inputs and the result of planning the permanent slots.

use std::collections::BTreeMap;

use crate::base::slot::SlotReport;
use crate::base::{Lsn, MemberName};
use crate::cluster::state::ClusterState;
use crate::features::replication::upstream;
use crate::features::settings::role::Role;
use crate::features::slots::state::{ObservedSlot, PermanentSlot, SlotRecords};

/// The inputs of [`super::permanent_slots`].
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
    /// The primary listed them in the current epoch, so a slot that is missing there does not exist.
    pub is_primary_list_current: bool,
    /// The slots that each member last reported, however long ago.
    pub members: &'a BTreeMap<MemberName, Vec<SlotReport>>,
    /// The state remembered from earlier checks.
    pub known: &'a SlotRecords,
    /// Why this server cannot create logical slots that survive a failover, if it cannot.
    pub cannot_decode: Option<String>,
    /// PostgreSQL synchronizes logical slots to standbys itself (version 17 and later).
    pub has_native_sync: bool,
    /// This server is configured with `wal_level = logical`.
    pub has_logical_wal: bool,
    /// How far this standby has replayed.
    pub replayed: Lsn,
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

    /// Whether PostgreSQL synchronizes failover slots to this standby. It does not to a cascading one.
    pub(super) fn is_synchronized(&self) -> bool {
        let holder = self.state.granted().map(|epoch_state| &epoch_state.holder);
        let is_direct = match self.state.settings.standby_cluster {
            Some(_) => self.state.standby_leader.as_ref() == Some(self.me),
            None => upstream::upstream(self.state, self.me).is_none_or(|it| Some(&it) == holder),
        };
        self.has_native_sync && self.cannot_decode.is_none() && is_direct
    }

    /// Where the current primary's WAL starts.
    pub(super) fn start_of_epoch(&self) -> Option<Lsn> {
        self.state.granted().map(|epoch_state| epoch_state.start)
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
    /// [`SlotRecord::was_made`]: crate::features::slots::state::SlotRecord::was_made
    Create(String, PermanentSlot),
    /// Advance a physical slot to the position of the primary's slot.
    Advance(String, Lsn),
    /// Advance a logical slot, which requires decoding in this database.
    Decode(String, String, Lsn),
    /// Give the primary's logical slot in this database the `failover` option.
    EnableFailover(String, String),
    /// Drop a slot that is no longer configured or can never be used again.
    Drop(String),
    /// Store a copy of the primary's logical slot for the next start, or keep that copy current.
    Stage {
        /// The primary's report.
        original: Box<SlotReport>,
        /// Whether PostgreSQL synchronizes the copy once it is installed.
        is_synchronized: bool,
    },
}

impl SlotStep {
    /// The name of the slot.
    pub fn slot(&self) -> &str {
        match self {
            SlotStep::Create(name, _)
            | SlotStep::Advance(name, _)
            | SlotStep::Decode(name, ..)
            | SlotStep::EnableFailover(name, _)
            | SlotStep::Drop(name) => name,
            SlotStep::Stage { original, .. } => &original.name,
        }
    }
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
    /// Slots whose consumers would miss changes. They are dropped before a promotion.
    pub unfinished: Vec<String>,
    /// Slots whose output plugin this server does not allow.
    pub refused_plugins: Vec<String>,
    /// The primary's failover slots that become synchronized copies at this server's next start.
    pub convert_at_start: Vec<String>,
}

/// The report of a slot as it was found.
pub fn slot_report(name: &str, found: Option<&ObservedSlot>) -> SlotReport {
    SlotReport {
        name: name.to_owned(),
        is_active: found.is_some_and(|slot| slot.is_active),
        restart: found.and_then(|slot| slot.restart),
        kept_bytes: found.map_or(0, |slot| slot.kept_bytes),
        confirmed: found.and_then(|slot| slot.confirmed),
        catalog_xmin: found.and_then(|slot| slot.catalog_xmin),
        state: found.and_then(|slot| slot.state.clone()),
        has_failover: found.is_some_and(|slot| slot.has_failover),
        needs_no_snapshot: found.is_some_and(|slot| slot.logical.is_some() && !slot.has_snapshot),
        logical: found.and_then(|slot| slot.logical.clone()),
        is_two_phase: found.is_some_and(|slot| slot.is_two_phase),
        is_lost: found.is_some_and(|slot| slot.is_lost),
        ..SlotReport::default()
    }
}

/// Whether a live sync quorum lists the member.
pub(super) fn is_in_live_quorum(state: &ClusterState, name: &MemberName) -> bool {
    state
        .live_quorums
        .iter()
        .any(|rule| rule.set.contains_key(name))
}
