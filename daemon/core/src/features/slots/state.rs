//! Replication slots: the permanent slots in the settings, and the slots observed on a server.
//!
//! A lost logical slot is never recreated automatically. Its consumer would resume from the new
//! slot without noticing that changes are missing.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::base::slot::{SlotReport, name_problem};
use crate::base::{Epoch, Lsn};

/// The output plugins allowed in settings, sorted. A plugin is a library, and arbitrary libraries
/// must not be configurable over the network; these only decode WAL.
const PLUGINS: [&str; 4] = ["decoderbufs", "pgoutput", "test_decoding", "wal2json"];

/// Maximum number of permanent slots. Each retains WAL, and PostgreSQL allows ten slots by default.
pub const MAX_SLOTS: usize = 64;

/// Slots that permanent slots leave free: `pg_basebackup` needs one for a clone and one for a backup.
pub const SPARE_SLOTS: usize = 2;

/// A value of `max_replication_slots` or `max_wal_senders` that covers `needed`. It is rounded up,
/// so that not every addition takes a restart.
pub fn limit_for(needed: usize) -> usize {
    needed.next_multiple_of(8)
}

/// The name under which a slot that is copied at the next start is listed as a pending restart.
pub fn pending_name(slot: &str) -> String {
    format!("slots.{slot}")
}

/// A server's limits for replication, and their use apart from running clones and backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationCapacity {
    /// `max_replication_slots`, now or after a restart, whichever is lower.
    pub max_slots: usize,
    /// The slots that exist, including temporary ones.
    pub slots: usize,
    /// `max_wal_senders`, now or after a restart, whichever is lower.
    pub max_senders: usize,
    /// The WAL senders of clients that are not members.
    pub client_senders: usize,
}

/// The definition of a permanent slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum PermanentSlot {
    /// A physical replication slot.
    Physical,
    /// A logical replication slot.
    Logical {
        /// The database to decode.
        database: String,
        /// The output plugin.
        plugin: String,
    },
}

impl fmt::Display for PermanentSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PermanentSlot::Physical => f.write_str("physical"),
            PermanentSlot::Logical { database, plugin } => {
                write!(f, "logical {database} {plugin}")
            }
        }
    }
}

/// Text that does not define a permanent slot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSlot {
    /// It has none of the accepted forms.
    #[error("invalid slot definition `{0}` (expected physical, or logical DATABASE PLUGIN)")]
    Form(String),
    /// It names an output plugin that is not allowed.
    #[error("output plugin `{0}` is not allowed in settings (use one of {allowed}, or create the slot \
         in SQL)", allowed = PLUGINS.join(", "))]
    Plugin(String),
}

impl FromStr for PermanentSlot {
    type Err = InvalidSlot;

    fn from_str(text: &str) -> Result<PermanentSlot, InvalidSlot> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (database, plugin) = match words[..] {
            ["physical"] => return Ok(PermanentSlot::Physical),
            ["logical", database] => (database, "pgoutput"),
            ["logical", database, plugin] => (database, plugin),
            _ => {
                return Err(InvalidSlot::Form(text.to_owned()));
            }
        };
        if !PLUGINS.contains(&plugin) {
            return Err(InvalidSlot::Plugin(plugin.to_owned()));
        }
        Ok(PermanentSlot::Logical {
            database: database.to_owned(),
            plugin: plugin.to_owned(),
        })
    }
}

/// Validates the permanent slots and returns one message per problem.
pub(crate) fn problems(slots: &BTreeMap<String, PermanentSlot>) -> Vec<String> {
    let named = slots
        .keys()
        .filter_map(|name| Some(format!("slots.{name}: {}", name_problem(name)?)));
    let mut messages: Vec<String> = named.collect();
    if slots.len() > MAX_SLOTS {
        messages.push(format!("slots: too many (at most {MAX_SLOTS})"));
    }
    messages
}

/// A slot observed on a server. Sessions' temporary slots are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedSlot {
    /// The slot name.
    pub name: String,
    /// The database and output plugin of a logical slot.
    pub logical: Option<(String, String)>,
    /// Whether it decodes prepared transactions before they commit.
    pub is_two_phase: bool,
    /// Whether the slot is in use.
    pub is_active: bool,
    /// `restart_lsn`, or `None` if the slot retains no WAL.
    pub restart: Option<Lsn>,
    /// The amount of retained WAL, in bytes.
    pub kept_bytes: u64,
    /// Whether the slot is invalidated and can never be used again.
    pub is_lost: bool,
    /// Whether PostgreSQL synchronizes the slot to standbys (17 and later).
    pub has_failover: bool,
    /// Whether the slot is a synchronized copy on a standby, or was one before a promotion.
    pub is_copy: bool,
    /// Whether the slot is a copy that is not usable yet, because data that it needs is not yet
    /// here.
    pub is_unfinished: bool,
    /// `confirmed_flush_lsn` of a logical slot.
    pub confirmed: Option<Lsn>,
    /// The oldest transaction whose catalog rows the slot needs.
    pub catalog_xmin: Option<u32>,
    /// Whether this server has the snapshot of running transactions at the slot's decoding start.
    pub has_snapshot: bool,
    /// Whether this standby lacks the WAL at which a logical slot starts decoding, as a new clone may.
    pub lacks_wal: bool,
    /// The slot's state file in base64. Only set on a primary before PostgreSQL 17.
    pub state: Option<String>,
}

impl ObservedSlot {
    /// Whether the slot's type, database and plugin match the definition, regardless of its health.
    pub fn matches_definition(&self, wanted: &PermanentSlot) -> bool {
        match (wanted, &self.logical) {
            (PermanentSlot::Physical, None) => true,
            (PermanentSlot::Logical { database, plugin }, Some((slot_database, slot_plugin))) => {
                database == slot_database && plugin == slot_plugin
            }
            (PermanentSlot::Physical, Some(_)) | (PermanentSlot::Logical { .. }, None) => false,
        }
    }
}

/// Whether a consumer could resume from each of the logical slots.
pub fn are_usable(slots: &[SlotReport]) -> bool {
    let mut logical = slots.iter().filter(|slot| slot.is_logical());
    logical.all(|slot| slot.trouble.is_none())
}

/// What a member reports about its slots as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotStatus {
    /// Set if the member listed its slots as the primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listing: Option<SlotListing>,
    /// The logical slots of a primary that has been drained for a switchover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub final_slots: Option<Vec<SlotReport>>,
    /// Whether this standby has copies that only a restart makes known to PostgreSQL.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_staged: bool,
}

impl SlotStatus {
    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        *self == SlotStatus::default()
    }

    /// Whether the reported slots are those of the primary of `epoch`.
    pub fn is_listed_in(&self, epoch: Epoch) -> bool {
        self.listing.is_some_and(|listing| listing.epoch == epoch)
    }
}

/// When a primary listed its slots. A slot that is not in the list did not exist then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotListing {
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The Raft log index that it had applied before.
    pub after_index: u64,
    /// Whether it has logical slots, or its `wal_level` allows them.
    pub has_logical_wal: bool,
}

/// A member's own records about the slots that follow the primary, which survive daemon restarts.
pub type SlotRecords = BTreeMap<String, SlotRecord>;

/// A member's record about one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRecord {
    /// The settings revision that defines the slot. Only a newer revision may drop it.
    pub revision: u64,
    /// Whether the slot has existed on a primary. If it is then lost, recreating it would hide the
    /// gap.
    pub was_made: bool,
    /// Whether this is a slot that a consumer created on a primary, or a copy of one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undeclared: bool,
    /// The `restart_lsn` of the slot when it was new. Decoding from there needs no stored snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_at: Option<Lsn>,
    /// Number of polls for which the consumer's position has been further ahead here than on the
    /// primary.
    #[serde(skip)]
    pub is_ahead_for: u32,
    /// Number of polls for which advancing the copy has been deferred.
    #[serde(skip)]
    pub is_deferred_for: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_definition_round_trips() {
        for text in ["physical", "logical app pgoutput", "logical app wal2json"] {
            let slot: PermanentSlot = text.parse().expect(text);
            assert_eq!(slot.to_string(), text);
        }
        let short: PermanentSlot = "logical app".parse().expect("the plugin is optional");
        assert_eq!(short.to_string(), "logical app pgoutput");
        for (text, expected) in [
            ("", "physical, or logical"),
            ("logical", "physical, or logical"),
            ("logical app /lib/x.so", "not allowed"),
            ("temporary", "physical, or logical"),
        ] {
            let error = text.parse::<PermanentSlot>().expect_err(text).to_string();
            assert!(error.contains(expected), "{error}");
        }
        assert!(PLUGINS.is_sorted());
    }

    #[test]
    fn rejects_invalid_and_reserved_slot_names() {
        assert_eq!(name_problem("cdc_1"), None);
        for name in ["", "Cdc", "a-b", "clusterd_b", &"x".repeat(64)] {
            assert!(name_problem(name).is_some(), "{name}");
        }
    }
}
