//! Lists settings as rows, and compares two sets of settings.

use std::collections::{BTreeMap, BTreeSet};

use super::access;
use super::descriptor::Listed;
use super::table::SETTINGS;
use super::values::Settings;

impl Settings {
    /// Every key that has a value, in display order. Values are formatted as `settings set` accepts
    /// them.
    pub fn rows(&self) -> Vec<(String, String)> {
        let single_valued = |is_last: bool| {
            SETTINGS
                .iter()
                .filter(move |setting| (setting.listed == Listed::LastIfChanged) == is_last)
                .filter_map(move |setting| setting.row(self))
        };
        let mut rows: Vec<(String, String)> = single_valued(false).collect();
        let mut put = |key: String, value: Option<String>| {
            rows.extend(value.map(|value| (key, value)));
        };
        for (name, zone) in &self.zones {
            put(format!("zones.{name}"), Some(zone.clone()));
        }
        for (name, overrides) in &self.members {
            let key = |field: &str| format!("members.{name}.{field}");
            put(key("nofailover"), optional_text(overrides.nofailover));
            put(
                key("failover_priority"),
                optional_text(overrides.failover_priority),
            );
            put(key("noloadbalance"), optional_text(overrides.noloadbalance));
            put(key("clonefrom"), optional_text(overrides.clonefrom));
            put(key("nosync"), optional_text(overrides.nosync));
            put(key("sync_priority"), optional_text(overrides.sync_priority));
            for (tag, value) in &overrides.tags {
                put(key(&format!("tags.{tag}")), Some(value.clone()));
            }
        }
        for (prefix, parameters) in self.parameter_maps() {
            for (name, value) in parameters {
                put(format!("{prefix}.{name}"), Some(value.clone()));
            }
        }
        for (name, slot) in &self.slots {
            put(format!("slots.{name}"), Some(slot.to_string()));
        }
        for (name, webhook) in &self.webhooks {
            put(format!("webhooks.{name}"), Some(webhook.to_string()));
        }
        rows.extend(single_valued(true));
        rows.extend(access::rows(&self.access));
        rows
    }

    /// The changed settings as `key old -> new`, in display order.
    pub fn differences(&self, next: &Settings) -> Vec<String> {
        let (old, new) = (self.rows(), next.rows());
        let before: BTreeMap<&str, &str> = pairs(&old);
        let after: BTreeMap<&str, &str> = pairs(&new);
        let mut listed = BTreeSet::new();
        let keys = new.iter().chain(&old).map(|(key, _)| key.as_str());
        keys.filter(|key| listed.insert(*key))
            .filter(|key| before.get(key) != after.get(key))
            .map(|key| {
                let value_in = |rows: &BTreeMap<&str, &str>| {
                    rows.get(key)
                        .map_or_else(|| absent(key), |value| (*value).to_owned())
                };
                format!("{key} {} -> {}", value_in(&before), value_in(&after))
            })
            .collect()
    }
}

fn pairs(rows: &[(String, String)]) -> BTreeMap<&str, &str> {
    let pairs = rows.iter();
    pairs
        .map(|(key, value)| (key.as_str(), value.as_str()))
        .collect()
}

fn optional_text<T: ToString>(value: Option<T>) -> Option<String> {
    value.map(|value| value.to_string())
}

/// The text shown for a key that has no value.
pub(super) fn absent(key: &str) -> String {
    let text = if key.contains("parameters.") {
        "not set"
    } else if key.starts_with("members.") {
        "as announced"
    } else {
        "none"
    };
    text.to_owned()
}
