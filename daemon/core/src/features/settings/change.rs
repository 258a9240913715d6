//! A change to individual settings, or a replacement of all of them.
//!
//! Keys that are not named keep their values, so concurrent changes to different keys do not
//! overwrite each other.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use super::access::AccessChange;
use super::fields::simple_settings;
use super::recovery::RecoverySetting;
use super::switches::Switch;
use super::values::{MemberSettings, Settings};
use crate::base::durability::Mode;
use crate::base::lease::Preset;
use crate::base::remote_primary::RemotePrimary;
use crate::base::{MemberName, Recurrence};
use crate::features::endpoint::state::setting::Endpoint;
use crate::features::notifications::state::Webhook;
use crate::features::slots::state::PermanentSlot;

/// Per-member values. `None` removes the override, so the member's config file applies again.
pub type PerMember<T> = BTreeMap<MemberName, Option<T>>;
/// PostgreSQL parameter values. `None` removes the parameter.
pub type ParameterChange = BTreeMap<String, Option<String>>;

macro_rules! define_change {
    (
        [$($(#[$early_attribute:meta])* $early:ident: $early_type:ty = $early_default:expr,)+]
        [$($(#[$attribute:meta])* $field:ident: $type:ty = $default:expr,)+]
    ) => {
        /// The settings to change. This is stored in the Raft log, so fields must never be renamed.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct SettingsChange {
            /// Replaces all settings before the other fields are applied.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub whole: Option<Box<Settings>>,
            /// See [`Settings::mode`].
            #[serde(skip_serializing_if = "Option::is_none")]
            pub mode: Option<Mode>,
            /// See [`Settings::k`].
            #[serde(skip_serializing_if = "Option::is_none")]
            pub k: Option<u32>,
            /// See [`Settings::k_min`].
            #[serde(skip_serializing_if = "Option::is_none")]
            pub k_min: Option<u32>,
            $(
                #[doc = concat!("See [`Settings::", stringify!($early), "`].")]
                #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
                pub $early: Option<$early_type>,
            )+
            /// See [`Settings::preset`].
            #[serde(skip_serializing_if = "Option::is_none")]
            pub preset: Option<Preset>,
            $(
                #[doc = concat!("See [`Settings::", stringify!($field), "`].")]
                #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
                pub $field: Option<$type>,
            )+
            /// See [`Settings::recovery`]. Applied in order.
            #[serde(skip_serializing_if = "Vec::is_empty")]
            pub recovery: Vec<RecoverySetting>,
            /// See [`Settings::zones`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub zones: PerMember<String>,
            /// See [`MemberSettings::nosync`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub nosync: PerMember<bool>,
            /// See [`MemberSettings::sync_priority`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub sync_priority: PerMember<u32>,
            /// See [`MemberSettings::nofailover`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub nofailover: PerMember<bool>,
            /// See [`MemberSettings::failover_priority`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub failover_priority: PerMember<u32>,
            /// See [`MemberSettings::noloadbalance`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub noloadbalance: PerMember<bool>,
            /// See [`MemberSettings::clonefrom`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub clonefrom: PerMember<bool>,
            /// See [`Settings::parameters`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub parameters: ParameterChange,
            /// See [`Settings::primary_parameters`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub primary_parameters: ParameterChange,
            /// See [`Settings::standby_parameters`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub standby_parameters: ParameterChange,
            /// See [`MemberSettings::tags`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub member_tags: BTreeMap<MemberName, ParameterChange>,
            /// See [`MemberSettings::parameters`].
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub member_parameters: BTreeMap<MemberName, ParameterChange>,
            /// See [`Settings::access`]. Applied in order.
            #[serde(skip_serializing_if = "Vec::is_empty")]
            pub access: Vec<AccessChange>,
            /// See [`Settings::slots`]. `None` removes a slot.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub slots: BTreeMap<String, Option<PermanentSlot>>,
            /// See [`Settings::member_slots_ttl_ms`].
            #[serde(skip_serializing_if = "Option::is_none")]
            pub member_slots_ttl_ms: Option<u64>,
            /// See [`Settings::endpoint`]. `Some(None)` disables it.
            #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
            pub endpoint: Option<Option<Endpoint>>,
            /// See [`Settings::security`]. Applied in order.
            #[serde(skip_serializing_if = "Vec::is_empty")]
            pub security: Vec<Switch>,
            /// See [`Settings::webhooks`]. `None` removes a webhook.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub webhooks: BTreeMap<String, Option<Webhook>>,
        }

        impl SettingsChange {
            fn apply_simple(&self, next: &mut Settings) {
                $(assign(self.$early.as_ref(), &mut next.$early);)+
                $(assign(self.$field.as_ref(), &mut next.$field);)+
            }
        }
    };
}

simple_settings!(define_change);

impl SettingsChange {
    /// Completes a requested endpoint before it is proposed. See [`Endpoint::inherit_pool_mode`].
    pub fn inherit_pool_mode(&mut self, current: &Settings) {
        let whole = self.whole.iter_mut().map(|it| &mut it.endpoint);
        for endpoint in whole.chain(&mut self.endpoint).flatten() {
            endpoint.inherit_pool_mode(current.endpoint.as_ref());
        }
    }

    /// A change that replaces all settings.
    pub fn replace_all(settings: Settings) -> SettingsChange {
        SettingsChange {
            whole: Some(Box::new(settings)),
            ..SettingsChange::default()
        }
    }

    /// Returns `settings` with this change applied. The result is not validated.
    pub fn applied_to(&self, settings: &Settings) -> Settings {
        let mut next = match &self.whole {
            Some(whole) => (**whole).clone(),
            None => settings.clone(),
        };
        self.apply_simple(&mut next);
        assign(self.preset.as_ref(), &mut next.preset);
        assign(self.mode.as_ref(), &mut next.mode);
        assign(self.k.as_ref(), &mut next.k);
        assign(self.k_min.as_ref(), &mut next.k_min);
        assign(self.endpoint.as_ref(), &mut next.endpoint);
        // A number that the operator chooses stays, even in a document that repeats the other setting.
        let is_overridden = settings.auto_sync_standbys && next.k != settings.k;
        let is_chosen = self.k.is_some() && self.auto_sync_standbys.is_none();
        next.auto_sync_standbys &= !is_chosen && !is_overridden;
        // A mode that the operator chooses is final.
        next.return_to_strict &= self.mode.is_none() || self.return_to_strict.is_some();
        for entry in &self.recovery {
            next.recovery.set(entry);
        }
        for switch in &self.security {
            next.security.set(switch);
        }
        merge_map(&self.webhooks, &mut next.webhooks);
        merge_map(&self.zones, &mut next.zones);
        merge_map(&self.parameters, &mut next.parameters);
        merge_map(&self.primary_parameters, &mut next.primary_parameters);
        merge_map(&self.standby_parameters, &mut next.standby_parameters);
        merge_map(&self.slots, &mut next.slots);
        next.member_slots_ttl_ms = self.member_slots_ttl_ms.unwrap_or(next.member_slots_ttl_ms);
        for entry in &self.access {
            entry.apply_to(&mut next.access);
        }
        let members = &mut next.members;
        merge_member_field(&self.nosync, members, |overrides| &mut overrides.nosync);
        merge_member_field(&self.sync_priority, members, |overrides| {
            &mut overrides.sync_priority
        });
        merge_member_field(&self.nofailover, members, |overrides| {
            &mut overrides.nofailover
        });
        merge_member_field(&self.failover_priority, members, |overrides| {
            &mut overrides.failover_priority
        });
        merge_member_field(&self.noloadbalance, members, |overrides| {
            &mut overrides.noloadbalance
        });
        merge_member_field(&self.clonefrom, members, |overrides| {
            &mut overrides.clonefrom
        });
        for (member, change) in &self.member_parameters {
            let overrides = members.entry(member.clone()).or_default();
            merge_map(change, &mut overrides.parameters);
        }
        for (member, change) in &self.member_tags {
            let overrides = members.entry(member.clone()).or_default();
            merge_map(change, &mut overrides.tags);
        }
        let empty = MemberSettings::default();
        members.retain(|_, overrides| *overrides != empty);
        next
    }
}

/// Deserializes an explicit `null` as `Some(None)`, to distinguish it from a missing key.
fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

fn assign<T: Clone>(change: Option<&T>, into: &mut T) {
    if let Some(value) = change {
        into.clone_from(value);
    }
}

/// Inserts the entries that have a value and removes those that are `None`.
fn merge_map<K: Ord + Clone, V: Clone>(change: &BTreeMap<K, Option<V>>, into: &mut BTreeMap<K, V>) {
    for (key, value) in change {
        match value {
            Some(value) => drop(into.insert(key.clone(), value.clone())),
            None => drop(into.remove(key)),
        }
    }
}

/// Applies per-member values to one field of [`MemberSettings`].
fn merge_member_field<T: Clone>(
    change: &PerMember<T>,
    members: &mut BTreeMap<MemberName, MemberSettings>,
    field: impl Fn(&mut MemberSettings) -> &mut Option<T>,
) {
    for (member, value) in change {
        *field(members.entry(member.clone()).or_default()) = value.clone();
    }
}
