//! Converts the dynamic configuration: durability and replication slots.

use cluster_core::base::{slot, units};
use cluster_core::features::settings::patroni;
use cluster_core::features::settings::values::MAX_SYNC_STANDBYS;
use cluster_core::features::slots::state::PermanentSlot;

use super::translated::Translated;
use crate::installer::import_patroni::source::Source;
use crate::installer::import_patroni::yaml::{self, Node};

/// Reports the shared `postgresql` keys that local ones replace. Only parameters are merged.
pub(super) fn apply_overrides(local: &Source, shared: &mut Source) {
    for key in local.keys() {
        if local.peek(&key).is_some() && !key.starts_with("parameters") {
            shared.skip(&key, "overridden by this member's value");
        }
    }
}

impl Translated {
    pub(super) fn durability(&mut self, dynamic: &mut Source) {
        let lag = dynamic.parsed("maximum_lag_on_failover", "a number of bytes", |text| {
            match yaml::integer(text) {
                Some(bytes) => u64::try_from(bytes).ok(),
                None => units::bytes(text).ok(),
            }
        });
        if let Some(bytes) = lag {
            self.put(
                "settings",
                "maximum_lag_on_failover",
                units::show_bytes(bytes),
            );
        }
        let expected = "a boolean or quorum";
        let mode = dynamic.parsed("synchronous_mode", expected, patroni::synchronous_mode);
        let is_strict = dynamic.boolean("synchronous_mode_strict") == Some(true);
        let expected = format!("a number up to {MAX_SYNC_STANDBYS}");
        let count = dynamic.parsed("synchronous_node_count", &expected, |text| {
            let count = u32::try_from(yaml::integer(text)?.max(1)).ok()?;
            (count <= MAX_SYNC_STANDBYS).then_some(i64::from(count))
        });
        let is_synchronous = mode == Some(true);
        let mode = patroni::mode(is_synchronous, is_strict);
        self.put("settings", "mode", mode.as_str());
        if is_synchronous || count.is_some() {
            self.put("settings", "sync_standbys", count.unwrap_or(1));
        }
        if !is_synchronous {
            dynamic.note(
                "synchronous_mode",
                "is off, so replication stays asynchronous and a failover may lose the latest \
                 commits; to prevent that, run `clusterctl settings set mode=sync`",
            );
        }
        if is_strict && is_synchronous {
            self.put("settings", "min_sync_standbys", 1_i64);
        } else if is_strict {
            let advice = "has no effect while synchronous_mode is off";
            dynamic.note("synchronous_mode_strict", advice);
        }
    }

    /// Converts permanent slots and the retention time of an absent member's slots.
    pub(super) fn slots(&mut self, dynamic: &mut Source) {
        for key in patroni::SLOT_KEYS {
            let mut slots = dynamic.map(key);
            for name in slots.keys() {
                self.slot(&mut slots, &name);
            }
        }
        let ttl = dynamic.parsed("member_slots_ttl", "a duration", |text| {
            Some(patroni::member_slots_ttl(text)).filter(|ttl| units::duration(ttl).is_ok())
        });
        if let Some(ttl) = ttl {
            self.set("member_slots_ttl", &ttl);
        }
    }

    fn slot(&mut self, slots: &mut Source, name: &str) {
        // An entry without a mapping, such as `name:` or `name: 0`, is a physical slot.
        let text = if matches!(slots.peek(name), Some(Node::Map(_))) {
            let mut slot = slots.map(name);
            let [kind, database, plugin] = ["type", "database", "plugin"].map(|key| slot.text(key));
            slot.skip_rest("has no equivalent");
            patroni::slot(kind.as_deref(), database.as_deref(), plugin.as_deref())
        } else {
            slots.scalar(name);
            patroni::slot(None, None, None)
        };
        if let Some(problem) = slot::name_problem(name) {
            slots.note(name, problem);
            return;
        }
        match text.parse::<PermanentSlot>() {
            Ok(slot) => self.set(&format!("slots.{name}"), &slot.to_string()),
            Err(error) => slots.note(name, error),
        }
    }
}
