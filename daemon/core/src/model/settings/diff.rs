//! Lists settings as rows, compares two sets of settings and detects changes that risk data loss.

use std::collections::{BTreeMap, BTreeSet};

use super::access;
use super::{Mode, Settings};
use crate::model::units::{show_bytes, show_duration};

impl Settings {
    /// Every key that has a value, in display order. Values are formatted as `settings set` accepts
    /// them.
    pub fn rows(&self) -> Vec<(String, String)> {
        let milliseconds = |ms: u64| show_duration(std::time::Duration::from_millis(ms));
        let mut rows: Vec<(String, String)> = [
            ("mode", self.mode.as_str().to_owned()),
            ("k", self.k.to_string()),
            ("k_min", self.k_min.to_string()),
            ("preset", self.preset.as_str().to_owned()),
            (
                "maximum_lag_on_failover",
                show_bytes(self.maximum_lag_on_failover_bytes),
            ),
            ("seal_patience", milliseconds(self.seal_patience_ms)),
            ("probe_limit", milliseconds(self.probe_limit_ms)),
            (
                "keep_standby_sessions",
                self.keep_standby_sessions.to_string(),
            ),
            ("backup_schedule", self.backup_schedule.to_string()),
        ]
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect();
        let recovery = self.recovery.changed();
        rows.extend(
            recovery
                .iter()
                .map(|setting| (setting.key().to_owned(), setting.to_string())),
        );
        let mut put = |key: String, value: Option<String>| {
            rows.extend(value.map(|value| (key, value)));
        };
        let remote = self.standby_cluster.as_ref().map(ToString::to_string);
        put("standby_cluster".to_owned(), remote);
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
        let ttl = (self.member_slots_ttl_ms > 0).then(|| milliseconds(self.member_slots_ttl_ms));
        put("member_slots_ttl".to_owned(), ttl);
        let accepts = self.accept_other_collations.then(|| "true".to_owned());
        put("accept_other_collations".to_owned(), accepts);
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
        let mut warnings = Vec::new();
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
fn absent(key: &str) -> String {
    let text = if key.contains("parameters.") {
        "not set"
    } else if key.starts_with("members.") {
        "as announced"
    } else {
        "none"
    };
    text.to_owned()
}
