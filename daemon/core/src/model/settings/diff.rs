//! Lists settings as rows, compares two sets of settings and detects changes that risk data loss.

use std::collections::{BTreeMap, BTreeSet};

use super::access;
use super::descriptor::Listed;
use super::table::SETTINGS;
use super::{Mode, Settings};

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

    /// Describes each way in which `next` weakens durability, so that the operator can confirm it.
    pub fn durability_warnings(&self, next: &Settings) -> Vec<String> {
        let backups = self.recovery.backup_setup();
        let mut warnings = backups.warnings(&next.recovery.backup_setup());
        warnings.extend(super::endpoint::Endpoint::warnings(
            self.endpoint.as_ref(),
            next.endpoint.as_ref(),
        ));
        match (self.mode, next.mode) {
            (Mode::Sync | Mode::Strict, Mode::Async) => warnings.push(
                "mode async: commits no longer wait for a standby, so a failover may lose \
                 the latest ones"
                    .to_owned(),
            ),
            (Mode::Strict, Mode::Sync) => warnings.push(
                "mode sync: if no standby is available, commits proceed without one instead \
                 of waiting"
                    .to_owned(),
            ),
            (Mode::Async, _) | (Mode::Sync, Mode::Sync | Mode::Strict) | (_, Mode::Strict) => {}
        }
        if next.mode != Mode::Async && next.wanted_k() < self.wanted_k() {
            warnings.push(format!(
                "k {}: fewer standbys acknowledge each commit (previously {})",
                next.wanted_k(),
                self.wanted_k()
            ));
        }
        if next.mode == Mode::Strict && self.mode == Mode::Strict && next.k_min < self.k_min {
            warnings.push(format!(
                "k_min {}: writes continue with fewer synchronous standbys (previously at \
                 least {})",
                next.k_min, self.k_min
            ));
        }
        if self.requires_other_zone() && !next.requires_other_zone() {
            warnings
                .push("require_other_zone: commits may be acknowledged within one zone".to_owned());
        }
        if let (None, Some(remote)) = (&self.standby_cluster, &next.standby_cluster) {
            warnings.push(format!(
                "standby_cluster: the primary is demoted and writes stop; all members follow \
                 {remote}, and local commits that never reached it are lost"
            ));
        }
        if let (Some(remote), None) = (&self.standby_cluster, &next.standby_cluster) {
            warnings.push(format!(
                "standby_cluster: a member is promoted and replication from {remote} stops; \
                 stop that cluster first, or both will accept writes (split-brain)"
            ));
        }
        warnings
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
