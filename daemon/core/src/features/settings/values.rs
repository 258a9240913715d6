//! The value of every cluster setting, as it is stored.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::access::{AccessList, Lines};
use super::fields::simple_settings;
use super::libraries::listed;
use super::recovery::RecoverySettings;
use super::role::Role;
use super::switches;
use crate::base::durability::Mode;
use crate::base::lease::{LeaseTimes, Preset};
use crate::base::remote_primary::RemotePrimary;
use crate::base::{MemberName, Recurrence};
use crate::features::endpoint::state::setting;
use crate::features::notifications;
use crate::features::slots::state::PermanentSlot;

/// The synchronous replication settings, which are changed together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Durability {
    /// See [`Settings::mode`].
    pub mode: Mode,
    /// See [`Settings::k`].
    pub k: u32,
    /// See [`Settings::k_min`].
    pub k_min: u32,
    /// See [`Settings::zones`].
    pub zones: BTreeMap<MemberName, String>,
}

/// Run-time settings of one member, which override its config file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MemberSettings {
    /// See [`crate::base::Tags::nofailover`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nofailover: Option<bool>,
    /// See [`crate::base::Tags::failover_priority`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover_priority: Option<u32>,
    /// See [`crate::base::Tags::noloadbalance`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub noloadbalance: Option<bool>,
    /// See [`crate::base::Tags::clonefrom`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clonefrom: Option<bool>,
    /// See [`crate::base::Tags::nosync`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nosync: Option<bool>,
    /// See [`crate::base::Tags::sync_priority`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync_priority: Option<u32>,
    /// See [`crate::base::Tags::custom`]. Each overrides the announced tag of the same name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// PostgreSQL parameters of this member. They override all others, including its config file.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
}

/// The maximum of `k`. A larger value is never useful and is probably a typo.
pub const MAX_SYNC_STANDBYS: u32 = 8;

macro_rules! define_settings {
    (
        [$($(#[$early_attribute:meta])* $early:ident: $early_type:ty = $early_default:expr,)+]
        [$($(#[$attribute:meta])* $field:ident: $type:ty = $default:expr,)+]
    ) => {
        /// All cluster settings. Unknown keys are rejected.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct Settings {
            /// The lease and Raft timing.
            pub preset: Preset,
            /// Durability mode.
            pub mode: Mode,
            /// The number of standbys that acknowledge a commit, except in `async` mode. Default: 1.
            #[serde(skip_serializing_if = "is_one")]
            pub k: u32,
            /// The minimum number of synchronous standbys in `strict` mode. Default: 1.
            #[serde(skip_serializing_if = "is_one")]
            pub k_min: u32,
            /// The failure domain of each member. If zones are set, the primary and any `k` acknowledging
            /// standbys span at least two zones, as long as a standby in another zone is available.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub zones: BTreeMap<MemberName, String>,
            $($(#[$early_attribute])* pub $early: $early_type,)+
            /// Per-member settings.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub members: BTreeMap<MemberName, MemberSettings>,
            $($(#[$attribute])* pub $field: $type,)+
            /// Backup verification, retention, scrubbing and recovery objectives.
            #[serde(skip_serializing_if = "RecoverySettings::is_default")]
            pub recovery: RecoverySettings,
            /// PostgreSQL parameters for every member. A member's config file overrides them.
            pub parameters: BTreeMap<String, String>,
            /// PostgreSQL parameters for the primary. They override `parameters`.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub primary_parameters: BTreeMap<String, String>,
            /// PostgreSQL parameters for standbys. They override `parameters`.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub standby_parameters: BTreeMap<String, String>,
            /// `pg_hba.conf` and `pg_ident.conf` lines, placed after clusterd's own lines and before those
            /// from the member's config file.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub access: BTreeMap<AccessList, Lines>,
            /// Permanent replication slots that every primary has, by name.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub slots: BTreeMap<String, PermanentSlot>,
            /// A member's slots are dropped after it has been unreachable for this many milliseconds. 0
            /// keeps them for as long as it is a member.
            #[serde(skip_serializing_if = "is_zero")]
            pub member_slots_ttl_ms: u64,
            /// The endpoint for applications. Default: none.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub endpoint: Option<setting::Endpoint>,
            /// The security switches, which override the config files.
            #[serde(skip_serializing_if = "switches::Switches::is_default")]
            pub security: switches::Switches,
            /// The webhooks, by name.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub webhooks: BTreeMap<String, notifications::state::Webhook>,
        }

        impl Default for Settings {
            fn default() -> Self {
                Settings {
                    preset: Preset::Lan,
                    mode: Mode::default(),
                    k: 1,
                    k_min: 1,
                    zones: BTreeMap::new(),
                    $($early: $early_default,)+
                    members: BTreeMap::new(),
                    $($field: $default,)+
                    recovery: RecoverySettings::default(),
                    parameters: BTreeMap::new(),
                    primary_parameters: BTreeMap::new(),
                    standby_parameters: BTreeMap::new(),
                    access: BTreeMap::new(),
                    slots: BTreeMap::new(),
                    member_slots_ttl_ms: 0,
                    endpoint: None,
                    security: switches::Switches::default(),
                    webhooks: BTreeMap::new(),
                }
            }
        }
    };
}

simple_settings!(define_settings);

impl Settings {
    /// The endpoint, if it includes PgBouncer.
    pub fn pooler(&self) -> Option<&setting::Endpoint> {
        self.endpoint.as_ref().filter(|it| it.has_pooler)
    }

    /// The timing of the current preset.
    pub fn times(&self) -> LeaseTimes {
        self.preset.times()
    }

    /// The PostgreSQL parameters set for one member at run time.
    pub fn parameters_of_member(&self, member: &MemberName) -> BTreeMap<String, String> {
        let overrides = self.members.get(member);
        overrides
            .map(|overrides| overrides.parameters.clone())
            .unwrap_or_default()
    }

    /// The `pg_hba.conf` or `pg_ident.conf` lines for a server in `role`, with their settings keys,
    /// in matching order.
    pub fn access_of(&self, role: Role, is_hba: bool) -> Vec<(String, String)> {
        let lists = AccessList::of(role, is_hba).into_iter();
        let lines = |list: AccessList| {
            let lines = self.access.get(&list).into_iter().flatten();
            lines.map(move |(number, line)| (format!("{}.{number}", list.as_str()), line.clone()))
        };
        lists.flat_map(lines).collect()
    }

    /// Whether changing to `next` affects PostgreSQL's parameters, access rules or slots.
    pub fn affects_postgres(&self, next: &Settings) -> bool {
        self.parameter_maps() != next.parameter_maps()
            || self.access != next.access
            || self.slots != next.slots
            || self.endpoint != next.endpoint
    }

    /// The synchronous replication settings.
    pub fn durability(&self) -> Durability {
        Durability {
            mode: self.mode,
            k: self.k,
            k_min: self.k_min,
            zones: self.zones.clone(),
        }
    }

    /// Replaces the synchronous replication settings.
    pub fn set_durability(&mut self, durability: Durability) {
        self.mode = durability.mode;
        self.auto_sync_standbys &= self.k == durability.k;
        self.k = durability.k;
        self.k_min = durability.k_min;
        self.zones = durability.zones;
    }

    /// The number of acknowledgements required when all standbys are available; 0 in `async` mode.
    pub fn wanted_k(&self) -> u32 {
        match self.mode {
            Mode::Async => 0,
            Mode::Sync => self.k,
            Mode::Strict => self.k.max(self.k_min),
        }
    }

    /// Replaces `strict` by `sync` for as long as a cluster of `databases` members could not commit.
    pub fn defer_strict(&mut self, databases: usize) {
        if self.mode == Mode::Strict && self.k_min as usize >= databases {
            (self.mode, self.return_to_strict) = (Mode::Sync, true);
        }
    }

    /// Whether [`Settings::require_other_zone`] is in effect.
    pub fn requires_other_zone(&self) -> bool {
        self.require_other_zone && self.mode == Mode::Strict
    }

    /// Whether `standby` is in the zone of `primary`. One without a zone does not meet a requirement for
    /// another zone.
    pub fn shares_zone(&self, primary: &MemberName, standby: &MemberName) -> bool {
        self.zones.get(primary).is_some_and(|own| {
            self.zones
                .get(standby)
                .map_or(self.requires_other_zone(), |zone| zone == own)
        })
    }

    /// [`Settings::seal_patience_ms`] as a duration.
    pub fn seal_patience(&self) -> Duration {
        Duration::from_millis(self.seal_patience_ms)
    }
}

/// Defaults are not serialized, so older versions that lack the key can still read the settings.
#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_one(number: &u32) -> bool {
    *number == 1
}

/// See [`is_one`].
#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Settings {
    /// Whether `next` lists a library that these settings do not list in the same place.
    pub fn gains_library(&self, next: &Settings) -> bool {
        let all = |settings: &Settings| {
            let mut all = BTreeSet::new();
            for (prefix, map) in settings.parameter_maps() {
                all.extend(
                    listed(map)
                        .iter()
                        .map(|name| (prefix.clone(), (*name).to_owned())),
                );
            }
            all
        };
        !all(next).is_subset(&all(self))
    }
}
