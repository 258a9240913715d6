//! The names of replication slots, and what is reported about one.

use serde::{Deserialize, Serialize};

use super::epoch::Epoch;
use super::wal::lsn::Lsn;

/// The name prefix reserved for members' slots.
pub const MEMBER_SLOT_PREFIX: &str = "clusterd_";

/// Validates the name of a permanent slot and returns the error message if it is invalid.
pub fn name_problem(name: &str) -> Option<String> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    if name.is_empty() || name.len() > 63 || !name.chars().all(is_plain) {
        return Some(format!(
            "invalid slot name `{name}` (expected 1 to 63 lower-case letters, digits or \
             underscores)"
        ));
    }
    name.starts_with(MEMBER_SLOT_PREFIX).then(|| {
        format!("the prefix {MEMBER_SLOT_PREFIX} is reserved for members' slots (use another name)")
    })
}

/// A slot as reported by a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotReport {
    /// The slot name.
    pub name: String,
    /// Whether the slot is defined in the settings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_permanent: bool,
    /// Whether the slot is in use.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_active: bool,
    /// `restart_lsn`, or `None` if the slot retains no WAL or does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<Lsn>,
    /// The amount of retained WAL, in bytes.
    #[serde(default)]
    pub kept_bytes: u64,
    /// Why the consumer could not resume from this slot (on a standby: after a promotion).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// `confirmed_flush_lsn` of a logical slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<Lsn>,
    /// The oldest transaction whose catalog rows the slot needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catalog_xmin: Option<u32>,
    /// The state file from which a standby of release 0.4.0 or earlier creates its copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// For a logical slot that this standby has no record of: the latest epoch that it knows. It
    /// did not create the slot in any earlier epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_created_before: Option<Epoch>,
    /// Whether the slot has the `failover` option, so that PostgreSQL synchronizes it to standbys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failover: bool,
    /// Whether this standby's copy is staged, and stays so until a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_restart: bool,
    /// Whether the primary decodes from `restart` without a stored snapshot, as it does for a new slot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_no_snapshot: bool,
    /// The database and output plugin of a logical slot. `None` from an older release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical: Option<(String, String)>,
    /// Whether it decodes prepared transactions before they commit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_two_phase: bool,
    /// Whether the slot is invalidated and can never be used again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lost: bool,
}

impl SlotReport {
    /// Whether the slot exists and is logical.
    pub fn is_logical(&self) -> bool {
        self.logical.is_some() || self.confirmed.is_some()
    }

    /// Whether the slot follows the primary: it is logical, or in the settings.
    pub fn must_survive(&self) -> bool {
        self.is_permanent || self.is_logical()
    }

    /// Whether this copy decodes as `original` does, once it is at the same position. That may also be
    /// true of the copy of an earlier slot with the same name.
    pub fn can_stand_for(&self, original: &SlotReport) -> bool {
        let definition = |slot: &SlotReport| (slot.is_two_phase, slot.has_failover);
        self.is_logical()
            && (original.logical.is_none()
                || self.logical == original.logical && definition(self) == definition(original))
    }
}
