//! Patroni's keys that repeat a setting: `synchronous_*` and the `pg_hba` and `pg_ident` lists.
//!
//! A client that reads the document, edits one spelling and sends it back leaves the other one
//! outdated. The document therefore records in `derived_from` what both were when it was read. A
//! comparison with the current settings would not do, because repeating a request would undo it.

use cluster_core::Settings;
use cluster_core::base::durability::Mode;
use cluster_core::base::units;
use cluster_core::features::settings::patroni;
use serde_json::{Map, Value, json};

use super::read::Reader;
use super::{POSTGRESQL_KEY, text};

const DERIVED_FROM: &str = "derived_from";
const SYNCHRONOUS: &str = "synchronous_mode";
const STRICT: &str = "synchronous_mode_strict";
const NODE_COUNT: &str = "synchronous_node_count";

/// Adds Patroni's keys to a document that has the settings.
pub(super) fn add(body: &mut Value, settings: &Settings) {
    let mut origin = json!({ "mode": settings.mode.as_str() });
    body[SYNCHRONOUS] = json!(settings.mode != Mode::Async);
    body[STRICT] = json!(settings.mode == Mode::Strict);
    if settings.mode != Mode::Async {
        body[NODE_COUNT] = json!(settings.k);
        origin["k"] = json!(settings.k);
    }
    for (name, key) in patroni::LISTS {
        // The lists of a role are not top-level keys, and mean something else in Patroni.
        if let Some(lines) = body.get(key).map(in_order) {
            origin[key] = checksum(&lines);
            body[POSTGRESQL_KEY][name] = lines;
        }
    }
    body[DERIVED_FROM] = origin;
}

/// Converts an object of numbered lines into a list.
fn in_order(numbered: &Value) -> Value {
    let mut lines: Vec<(&String, &Value)> = numbered.as_object().into_iter().flatten().collect();
    lines.sort_by_key(|(number, _)| number.parse::<u32>().ok());
    Value::Array(lines.into_iter().map(|(_, line)| line.clone()).collect())
}

fn checksum(lines: &Value) -> Value {
    let sum = crc32fast::hash(lines.to_string().as_bytes());
    Value::String(format!("{sum:08x}"))
}

fn mode_of(value: &Value) -> Option<Mode> {
    match value {
        Value::Null => Some(Mode::default()),
        _ => value.as_str()?.trim().to_ascii_lowercase().parse().ok(),
    }
}

fn count_of(value: &Value) -> Option<u32> {
    match value {
        Value::Null => Some(Settings::default().k),
        _ => text(value)?.trim().parse().ok(),
    }
}

impl Reader<'_> {
    /// Leaves one spelling of each setting in `body`.
    pub(super) fn resolve_derived(&mut self, body: &mut Map<String, Value>) {
        let origin = body.remove(DERIVED_FROM).unwrap_or_default();
        self.resolve_mode(body, &origin);
        self.resolve_count(body, &origin);
        self.resolve_lists(body, &origin);
    }

    fn resolve_mode(&mut self, body: &mut Map<String, Value>, origin: &Value) {
        let synchronous = self.take_switch(body, SYNCHRONOUS, patroni::synchronous_mode);
        let strict = self.take_switch(body, STRICT, units::boolean);
        if synchronous.is_none() && strict.is_none() {
            return;
        }
        let given = body.get("mode").and_then(mode_of);
        if given.is_none() && body.contains_key("mode") {
            return self.problem("mode", "expected sync, strict or async");
        }
        let shown = origin.get("mode").and_then(mode_of);
        let before = shown.or(given).unwrap_or(self.base.mode);
        self.change.is_relative |= shown.or(given).is_none() && synchronous.and(strict).is_none();
        let is_strict = strict.unwrap_or(before == Mode::Strict);
        let wanted = patroni::mode(synchronous.unwrap_or(before != Mode::Async), is_strict);
        if wanted == Mode::Async && is_strict {
            let text = "is not stored while synchronous_mode is off (send both to turn it on)";
            self.warn(STRICT, text);
        }
        if shown == Some(wanted) {
            return;
        }
        if given.is_some_and(|mode| mode != wanted) && given != shown {
            return self.problem(SYNCHRONOUS, "contradicts mode (keep one)");
        }
        body.insert("mode".to_owned(), json!(wanted.as_str()));
    }

    fn resolve_count(&mut self, body: &mut Map<String, Value>, origin: &Value) {
        let Some(value) = body.remove(NODE_COUNT) else {
            return;
        };
        let Some(wanted) = count_of(&value) else {
            return self.problem(NODE_COUNT, "expected a positive integer");
        };
        let shown = origin.get("k").and_then(count_of);
        if shown == Some(wanted) {
            return;
        }
        // A document that was read in async mode had no count, so the client has added it.
        let is_added = origin.is_object() && shown.is_none();
        for key in ["k", "sync_standbys"] {
            let given = body.remove(key).map(|value| count_of(&value));
            let is_edited = |count: Option<u32>| count.is_none() || (count != shown && !is_added);
            if given.is_some_and(|count| count != Some(wanted) && is_edited(count)) {
                self.problem(NODE_COUNT, format!("contradicts {key} (keep one)"));
            }
        }
        body.insert("k".to_owned(), json!(wanted));
    }

    fn resolve_lists(&mut self, body: &mut Map<String, Value>, origin: &Value) {
        for (name, key) in patroni::LISTS {
            let section = body.get_mut(POSTGRESQL_KEY).and_then(Value::as_object_mut);
            let (Some(section), Some(shown)) = (section, origin.get(key)) else {
                continue;
            };
            let Some(sum) = section.get(name).map(checksum) else {
                continue;
            };
            if sum == *shown {
                section.remove(name);
            } else if let Some(numbered) = body.remove(key)
                && checksum(&in_order(&numbered)) != *shown
            {
                let path = format!("{POSTGRESQL_KEY}.{name}");
                self.problem(&path, format!("contradicts {key} (keep one)"));
            }
        }
    }
}
