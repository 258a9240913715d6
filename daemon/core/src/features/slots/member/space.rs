//! Keeps replication slots from filling the WAL volume, and gives none up while it has room.

use super::plan::is_in_live_quorum;
use crate::base::slot::MEMBER_SLOT_PREFIX;
use crate::cluster::state::ClusterState;
use crate::features::settings::role::Role;
use crate::features::slots::state::ObservedSlot;

/// The upper limit, in bytes, of the free space to maintain: about what a busy server writes while
/// a slot is dropped and a checkpoint removes its WAL.
const MAX_RESERVED_BYTES: u64 = 1 << 30;
/// The same for a standby, which removes WAL only after the primary's next checkpoint. With the
/// largest `max_wal_size` that `init` chooses, checkpoints are this far apart.
const MAX_STANDBY_RESERVED_BYTES: u64 = 4 << 30;

/// Space on the WAL volume, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalVolumeSpace {
    /// Space available to PostgreSQL.
    pub free: u64,
    /// The size of the volume.
    pub total: u64,
}

impl WalVolumeSpace {
    /// The free space that slots must leave.
    pub fn reserve(self, role: Role) -> u64 {
        match role {
            Role::Primary => (self.total / 20).min(MAX_RESERVED_BYTES),
            Role::Standby => (self.total / 10).min(MAX_STANDBY_RESERVED_BYTES),
        }
    }

    /// Whether less room is left than a slot retains, so that [`wal_limit`] applies.
    pub fn is_tight(self, role: Role, found: &[ObservedSlot]) -> bool {
        let mut valid = found.iter().filter(|slot| !slot.is_lost);
        valid.any(|slot| self.free < slot.kept_bytes.saturating_add(self.reserve(role)))
    }

    /// Giving up a slot that retains less would not help: something else fills the volume.
    fn least_gain(self) -> u64 {
        self.reserve(Role::Primary) / 2
    }
}

/// The next slot to drop while the WAL volume is nearly full, since a full volume stops the server.
///
/// Only inactive slots qualify: first those of asynchronous members, which are cloned when they
/// return, then permanent physical slots. Within each class, the slot that retains the most WAL
/// goes first. Other slots are left to [`wal_limit`]: the consumer of a dropped logical slot may
/// create it again, and never notice the gap.
pub fn slot_to_drop<'a>(
    state: &ClusterState,
    found: &'a [ObservedSlot],
    space: WalVolumeSpace,
) -> Option<&'a ObservedSlot> {
    if space.free >= space.reserve(Role::Primary) {
        return None;
    }
    let counted_on: Vec<String> = state
        .databases()
        .filter(|(name, _)| is_in_live_quorum(state, name))
        .map(|(name, _)| name.slot_name())
        .collect();
    let drop_order = |slot: &&ObservedSlot| {
        if slot.name.starts_with(MEMBER_SLOT_PREFIX) {
            (!counted_on.contains(&slot.name)).then_some(0)
        } else {
            let is_permanent = state.settings.slots.contains_key(&slot.name);
            (is_permanent && slot.logical.is_none()).then_some(1)
        }
    };
    let idle = found.iter().filter(|slot| !slot.is_active);
    idle.filter(|slot| slot.kept_bytes >= space.least_gain())
        .filter_map(|slot| Some((drop_order(&slot)?, slot)))
        .min_by_key(|(drop_order, slot)| (*drop_order, std::cmp::Reverse(slot.kept_bytes)))
        .map(|(_, slot)| slot)
}

/// The `max_slot_wal_keep_size` at which WAL, now `wal_bytes`, would fill the volume up to its reserve.
///
/// PostgreSQL enforces it at every checkpoint, also for active slots and however fast WAL is written.
/// It invalidates only the slots that hold the oldest WAL, and their consumers get an error.
pub fn wal_limit(role: Role, space: WalVolumeSpace, wal_bytes: u64) -> u64 {
    let limit = (wal_bytes + space.free).saturating_sub(space.reserve(role));
    // In steps, because each new value takes a reload.
    let step = (space.least_gain() / 2).max(1);
    (limit / step * step).max(space.least_gain())
}
