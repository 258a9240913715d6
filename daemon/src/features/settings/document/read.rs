//! Reads the body of `PATCH /config` and `PUT /config`.

use std::fmt::Display;

use cluster_core::base::units;
use cluster_core::features::settings::{obsolete, patroni, secrets, table};
use cluster_core::features::slots::state::PermanentSlot;
use cluster_core::{Assignment, Settings};
use serde_json::{Map, Value};

use super::{PARAMETERS, PAUSE, POSTGRESQL_KEY, WARNINGS, text};

/// Step between the numbers given to lines that arrive as a list.
const LINE_NUMBER_STEP: usize = 10;
/// Managed parameters that are always on, so that a request to turn them on is already met.
const ALWAYS_ON: [&str; 5] = [
    "archive_mode",
    "fsync",
    "full_page_writes",
    "hot_standby",
    "wal_log_hints",
];
/// Managed parameters that Patroni also ignores in its dynamic configuration.
const FROM_CONFIG_FILE: [&str; 3] = ["cluster_name", "listen_addresses", "port"];

/// What a document asks for.
#[derive(Debug, Default)]
pub(crate) struct ConfigChange {
    pub assignments: Vec<Assignment>,
    /// Whether the cluster is to be paused, if the document has that key.
    pub pause: Option<bool>,
    /// One message for each key that is accepted but not applied as written. None has a value.
    pub warnings: Vec<String>,
    /// The assignments were completed from the base settings, and are valid only for those.
    pub is_relative: bool,
}

/// Reads a document that changes `base`. A null value removes a key or restores its default.
///
/// # Errors
/// One message for each key that has the wrong structure or contradicts another.
pub(crate) fn read(
    mut body: Map<String, Value>,
    base: &Settings,
) -> Result<ConfigChange, Vec<String>> {
    let mut reader = Reader {
        base,
        change: ConfigChange::default(),
        problems: Vec::new(),
    };
    // The reply to a change can be sent back.
    body.remove(WARNINGS);
    reader.change.pause = reader.take_switch(&mut body, PAUSE, units::boolean);
    reader.resolve_derived(&mut body);
    for (key, value) in &body {
        reader.top_level(key, value);
    }
    if reader.problems.is_empty() {
        Ok(reader.change)
    } else {
        Err(reader.problems)
    }
}

pub(super) struct Reader<'a> {
    pub(super) base: &'a Settings,
    pub(super) change: ConfigChange,
    problems: Vec<String>,
}

impl Reader<'_> {
    pub(super) fn problem(&mut self, path: &str, text: impl Display) {
        self.problems.push(format!("{path}: {text}"));
    }

    pub(super) fn warn(&mut self, path: &str, text: impl Display) {
        self.change.warnings.push(format!("{path}: {text}"));
    }

    fn ignore(&mut self, path: &str, reason: &str) {
        self.warn(path, format!("ignored, because {reason}"));
    }

    /// Removes one of Patroni's switches from `body` and parses it. They all default to off.
    pub(super) fn take_switch(
        &mut self,
        body: &mut Map<String, Value>,
        key: &str,
        parse: fn(&str) -> Option<bool>,
    ) -> Option<bool> {
        let value = body.remove(key)?;
        if value.is_null() {
            return Some(false);
        }
        let switch = text(&value).and_then(|text| parse(&text));
        if switch.is_none() {
            self.problem(
                key,
                format!("invalid value {value} (expected true or false)"),
            );
        }
        switch
    }

    fn top_level(&mut self, key: &str, value: &Value) {
        if let Some(reason) = patroni::ignored(key) {
            return self.ignore(key, reason);
        }
        match key {
            "zones" | "security" | "webhooks" | PARAMETERS | "hba" | "ident" => {
                self.map(key, key, None, value)
            }
            "primary" | "standby" => self.role(key, value),
            POSTGRESQL_KEY => self.postgresql(value),
            "members" => self.members(value),
            "standby_cluster" => self.standby_cluster(value),
            _ if patroni::SLOT_KEYS.contains(&key) => self.slots(key, value),
            _ => match (text(value), table::find(key)) {
                (_, Some(setting)) if value.is_null() && setting.is_required => {
                    self.push(key, None, setting.default_value().to_string());
                }
                // Our 0, which keeps the slots, takes precedence over Patroni's.
                (Some(time), _) if key == "member_slots_ttl" && time.trim() != "0" => {
                    self.push(key, None, patroni::member_slots_ttl(&time));
                }
                _ => self.assign(key, None, value),
            },
        }
    }

    fn push(&mut self, key: &str, member: Option<&str>, value: String) {
        self.change.assignments.push(Assignment {
            key: key.to_owned(),
            value,
            member: member.map(str::to_owned),
        });
    }

    fn assign(&mut self, key: &str, member: Option<&str>, value: &Value) {
        match text(value) {
            Some(value) => self.push(key, member, value),
            None => self.problem(key, "expected a scalar value"),
        }
    }

    /// Removes every setting whose key is below `section`.
    fn remove_all(&mut self, section: &str) {
        self.change.is_relative = true;
        let prefix = format!("{section}.");
        for (key, _) in self.base.rows() {
            if !key.starts_with(&prefix) {
                continue;
            }
            let of_member = key.strip_prefix("members.");
            match of_member.and_then(|rest| rest.split_once('.')) {
                Some((member, key)) => self.push(key, Some(member), String::new()),
                None => self.push(&key, None, String::new()),
            }
        }
    }

    /// Returns the entries of an object. Null has none, and removes the settings in `sections`.
    fn entries<'v>(
        &mut self,
        path: &str,
        sections: &[&str],
        value: &'v Value,
    ) -> Vec<(&'v str, &'v Value)> {
        match value {
            Value::Object(entries) => {
                let entries = entries.iter();
                return entries.map(|(key, value)| (key.as_str(), value)).collect();
            }
            Value::Null => {
                for section in sections {
                    self.remove_all(section);
                }
            }
            _ => self.problem(path, "expected an object"),
        }
        Vec::new()
    }

    /// Reads an object whose entries are the settings `PREFIX.NAME`. `path` is also their section.
    fn map(&mut self, path: &str, prefix: &str, member: Option<&str>, value: &Value) {
        for (name, value) in self.entries(path, &[path], value) {
            self.assign(&format!("{prefix}.{name}"), member, value);
        }
    }

    fn role(&mut self, role: &str, value: &Value) {
        for (name, value) in self.entries(role, &[role], value) {
            let path = format!("{role}.{name}");
            match name {
                PARAMETERS | "hba" | "ident" => self.map(&path, &path, None, value),
                _ => self.problem(&path, "unknown key, expected parameters, hba or ident"),
            }
        }
    }

    fn members(&mut self, value: &Value) {
        for (member, overrides) in self.entries("members", &["members"], value) {
            let path = format!("members.{member}");
            for (key, value) in self.entries(&path, &[path.as_str()], overrides) {
                match key {
                    PARAMETERS | "tags" => {
                        self.map(&format!("{path}.{key}"), key, Some(member), value);
                    }
                    _ => self.assign(key, Some(member), value),
                }
            }
        }
    }

    fn postgresql(&mut self, value: &Value) {
        let sections = [PARAMETERS, "hba", "ident"];
        for (name, value) in self.entries(POSTGRESQL_KEY, &sections, value) {
            let path = format!("{POSTGRESQL_KEY}.{name}");
            let list = patroni::LISTS.iter().find(|(list, _)| *list == name);
            let is_empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
            match (name, list, patroni::ignored(&path)) {
                (_, Some((_, key)), _) => self.lines(&path, key, value),
                (_, _, Some(reason)) => self.ignore(&path, reason),
                (PARAMETERS, _, _) => self.parameters(&path, PARAMETERS, value),
                ("parameters_primary", _, _) => self.parameters(&path, "primary.parameters", value),
                ("parameters_replica", _, _) => self.parameters(&path, "standby.parameters", value),
                ("recovery_conf" | "callbacks", _, _) if is_empty => {}
                ("recovery_conf" | "callbacks", _, _) => self.problem(
                    &path,
                    "cannot be set over the network (use each member's config file)",
                ),
                _ => self.problem(
                    &path,
                    "unknown key, expected parameters, pg_hba or pg_ident",
                ),
            }
        }
    }

    /// Reads parameters as Patroni does, which translates those of older PostgreSQL versions.
    fn parameters(&mut self, section_path: &str, prefix: &str, all: &Value) {
        for (given, value) in self.entries(section_path, &[prefix], all) {
            let (path, name) = (
                format!("{section_path}.{given}"),
                given.to_ascii_lowercase(),
            );
            let Some(value) = text(value) else {
                self.problem(&path, "expected a scalar value");
                continue;
            };
            if ALWAYS_ON.contains(&name.as_str())
                && (value.is_empty() || units::boolean(&value) == Some(true))
            {
                self.ignore(&path, "it is always on");
                continue;
            }
            if FROM_CONFIG_FILE.contains(&name.as_str()) {
                self.ignore(&path, "it is derived from each member's config file");
                continue;
            }
            let current = if value.is_empty() {
                // Only the name matters in a removal, which is always allowed.
                let renamed = obsolete::current(&name, "0", None);
                Ok((renamed.map_or_else(|_| name.clone(), |(new, _)| new), value))
            } else {
                obsolete::current(&name, &value, None)
            };
            match current {
                Ok((new, _)) if new != name && all.get(&new).is_some() => {
                    self.ignore(&path, &format!("{new} replaces it"));
                }
                Ok((new, value)) => {
                    if new != name {
                        self.warn(&path, format!("is stored as {new}"));
                    }
                    self.push(&format!("{prefix}.{new}"), None, value);
                }
                Err(error) => self.problem(&path, error),
            }
        }
    }

    /// Reads a Patroni-style list, which replaces all existing lines.
    fn lines(&mut self, path: &str, key: &str, value: &Value) {
        let lines: &[Value] = match value {
            Value::Null => &[],
            Value::Array(lines) => lines,
            _ => return self.problem(path, "expected a list"),
        };
        if key.contains('.') && !lines.is_empty() {
            let text = "precedes the lines common to all members instead of replacing them";
            self.warn(path, text);
        }
        self.push(key, None, String::new());
        for (index, line) in lines.iter().enumerate() {
            match line.as_str().map(str::trim) {
                // The mask stands for the line with the same number, and a list is renumbered.
                Some(secrets::MASK) => self.problem(path, "has a masked line (give the real one)"),
                Some(line) if line.starts_with('#') => {}
                _ => {
                    let number = (index + 1) * LINE_NUMBER_STEP;
                    self.assign(&format!("{key}.{number}"), None, line);
                }
            }
        }
    }

    /// Applies the fields of an object to `current`, which has the values of `names`.
    fn merge_fields<const N: usize>(
        &mut self,
        path: &str,
        fields: &Map<String, Value>,
        names: [&str; N],
        mut current: [Option<String>; N],
    ) -> [Option<String>; N] {
        self.change.is_relative |= names.iter().any(|name| !fields.contains_key(*name));
        for (field, value) in fields {
            let path = format!("{path}.{field}");
            let index = names.iter().position(|name| *name == field.as_str());
            match (index, text(value), patroni::ignored(&path)) {
                (_, _, Some(reason)) => self.ignore(&path, reason),
                (Some(index), Some(value), _) => {
                    current[index] = Some(value).filter(|value| !value.is_empty());
                }
                (Some(_), None, _) => self.problem(&path, "expected a scalar value"),
                (None, _, _) => {
                    let names = names.join(", ");
                    self.problem(&path, format!("unknown key, expected one of {names}"));
                }
            }
        }
        current
    }

    /// Reads slots, each given as a string or as a Patroni-style object.
    fn slots(&mut self, path: &str, value: &Value) {
        for (name, slot) in self.entries(path, &["slots"], value) {
            let key = format!("slots.{name}");
            let Value::Object(fields) = slot else {
                self.assign(&key, None, slot);
                continue;
            };
            let mut fields = fields.clone();
            if fields.remove("cluster_type").is_some() {
                let path = format!("{key}.cluster_type");
                self.ignore(&path, "slots do not depend on the role of the cluster");
            }
            let is_physical = fields.get("type").and_then(Value::as_str) == Some("physical");
            let current = match self.base.slots.get(name) {
                Some(PermanentSlot::Logical { database, plugin }) if !is_physical => {
                    [None, Some(database.clone()), Some(plugin.clone())]
                }
                _ => [None, None, None],
            };
            let names = ["type", "database", "plugin"];
            let was_relative = self.change.is_relative;
            let [kind, database, plugin] = self.merge_fields(&key, &fields, names, current);
            // A physical slot takes nothing from the base, so a concurrent change is no conflict.
            if is_physical {
                self.change.is_relative = was_relative;
            }
            let slot = patroni::slot(kind.as_deref(), database.as_deref(), plugin.as_deref());
            self.push(&key, None, slot);
        }
    }

    /// Reads `standby_cluster`, given as a string or as a Patroni-style object.
    fn standby_cluster(&mut self, value: &Value) {
        let key = "standby_cluster";
        let Value::Object(fields) = value else {
            return self.assign(key, None, value);
        };
        let current = match &self.base.standby_cluster {
            Some(remote) => [
                Some(remote.hosts.join(",")),
                Some(remote.port.to_string()),
                remote.slot.clone(),
            ],
            None => [None, None, None],
        };
        let names = ["host", "port", "primary_slot_name"];
        let [host, port, slot] = self.merge_fields(key, fields, names, current);
        let Some(host) = host else {
            return self.problem(key, "requires host (null promotes a standby cluster)");
        };
        let remote = patroni::remote_primary(&host, port.as_deref(), slot.as_deref());
        self.push(key, None, remote);
    }
}
