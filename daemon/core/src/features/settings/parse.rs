//! Parses the assignments of `clusterctl settings set` and `PATCH /config`, reporting all errors at
//! once.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::access::AccessChange;
use super::change::{ParameterChange, PerMember, SettingsChange};
use super::descriptor::Descriptor;
use super::table::{self, cluster_keys, member_keys};
use super::value::{BOOLEAN, COUNT, InvalidValue};
use super::values::Settings;
use super::{key, literal, parameters};
use crate::base::{MemberName, slot, units};
use crate::features::notifications::state::Webhook;
use crate::features::replication::{archive_only, cascade, delayed};
use crate::features::slots;

/// An unparsed key and value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The key.
    pub key: String,
    /// The value, which may be quoted (see [`literal`]). An empty value removes the setting, where
    /// that is possible.
    pub value: String,
    /// The member that it applies to, or `None` for the cluster.
    pub member: Option<String>,
}

/// Whether `key` is a per-member key without a prefix.
fn is_member_key(key: &str) -> bool {
    !key.contains('.')
        && table::MEMBER_SETTINGS
            .iter()
            .any(|(known, ..)| *known == key)
}

/// The endings of the names of PostgreSQL's own parameters that take a duration.
const DURATION_ENDINGS: [&str; 10] = [
    "_delay",
    "_duration",
    "_duration_sample",
    "_duration_statement",
    "_idle",
    "_interval",
    "_naptime",
    "_timeout",
    "checkpoint_warning",
    "rotation_age",
];

impl Assignment {
    /// Says how the value is read, if its quotes are ambiguous.
    pub fn warning(&self) -> Option<String> {
        literal::accept(&key::canonical(&self.key), &self.value)
            .ok()?
            .warning
    }

    /// The key as [`Settings::rows`] lists it, with the member.
    pub fn row_key(&self) -> String {
        let key = key::canonical(&self.key);
        match &self.member {
            Some(member) if key == delayed::KEY => {
                format!("members.{member}.parameters.{}", delayed::PARAMETER)
            }
            Some(member) => format!("members.{member}.{key}"),
            None => table::find(&key).map_or(key, |setting| setting.key.to_owned()),
        }
    }
}

impl SettingsChange {
    /// Parses assignments into a change and one `key: message` entry per error.
    ///
    /// If there are errors, the change must not be applied. It holds the valid assignments only so
    /// that the caller can find further problems.
    pub fn read(assignments: &[Assignment]) -> (SettingsChange, Vec<String>) {
        SettingsChange::read_against(assignments, &Settings::default())
    }

    /// Like [`SettingsChange::read`], but a parameter may always keep its value in `current`, even
    /// if only a config file could have set it.
    pub fn read_against(
        assignments: &[Assignment],
        current: &Settings,
    ) -> (SettingsChange, Vec<String>) {
        let stored: BTreeMap<String, String> = current.rows().into_iter().collect();
        let mut reader = Reader::default();
        let mut given = BTreeMap::new();
        for assignment in assignments {
            let (key, row_key) = (key::canonical(&assignment.key), assignment.row_key());
            let read = literal::accept(&key, &assignment.value).map(|accepted| accepted.value);
            let Some(value) = reader.value_or_report(&key, read) else {
                continue;
            };
            reader.is_unchanged = value.is_some() && stored.get(&row_key) == value.as_ref();
            match given.insert(row_key, value.clone()) {
                Some(earlier) if earlier == value => continue,
                Some(_) => reader.problem(&key, "given twice with different values (keep one)"),
                None => {}
            }
            match &assignment.member {
                Some(member) => reader.member_setting(member, &key, value.as_deref()),
                None => reader.cluster_setting(&key, value.as_deref()),
            }
        }
        if assignments.is_empty() {
            reader.problem(
                "settings",
                format!("nothing to change (valid keys: {})", cluster_keys()),
            );
        }
        (reader.change, reader.problems)
    }
}

#[derive(Default)]
struct Reader {
    change: SettingsChange,
    problems: Vec<String>,
    /// Whether the assignment being read repeats the stored value.
    is_unchanged: bool,
}

impl Reader {
    fn problem(&mut self, key: &str, text: impl Display) {
        self.problems.push(format!("{}: {text}", table::name(key)));
    }

    fn cluster_setting(&mut self, key: &str, given: Option<&str>) {
        if let Some(setting) = table::find(key) {
            let value = given.unwrap_or_default();
            if let Err(error) = add_in_any_case(setting, value, &mut self.change) {
                self.problem(key, error);
            }
        } else if is_member_key(key) {
            self.problem(key, "is a per-member setting (add --member NAME)");
        } else {
            self.prefixed_cluster_setting(key, given);
        }
    }

    fn prefixed_cluster_setting(&mut self, key: &str, given: Option<&str>) {
        let value = given.unwrap_or_default();
        if let Some(read) = AccessChange::read(key, value) {
            let read = self.value_or_report(key, read);
            return self.change.access.extend(read);
        }
        if let Some(name) = key.strip_prefix("webhooks.") {
            return self.webhook(key, name, value);
        }
        if let Some(name) = key.strip_prefix("slots.") {
            return self.slot(key, name, value);
        }
        let parameters = [
            ("parameters.", &mut self.change.parameters),
            ("primary.parameters.", &mut self.change.primary_parameters),
            ("standby.parameters.", &mut self.change.standby_parameters),
        ];
        for (prefix, into) in parameters {
            if let Some(name) = key.strip_prefix(prefix) {
                let problem = parameter(name, given, self.is_unchanged, into);
                return self
                    .problems
                    .extend(problem.map(|error| format!("{key}: {error}")));
            }
        }
        match key.strip_prefix("zones.").map(str::parse::<MemberName>) {
            Some(Ok(member)) => {
                let zone = (!value.is_empty()).then(|| value.to_owned());
                self.change.zones.insert(member, zone);
            }
            Some(Err(error)) => self.problem(key, error),
            None => self.problem(
                key,
                format!(
                    "no such key (valid keys: {}; with --member: {})",
                    cluster_keys(),
                    member_keys()
                ),
            ),
        }
    }

    fn webhook(&mut self, key: &str, name: &str, value: &str) {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if !(1..=63).contains(&name.len()) || !name.chars().all(is_allowed) {
            self.problem(key, "invalid name (use up to 63 letters, digits, - and _)");
        } else if value.is_empty() {
            self.change.webhooks.insert(name.to_owned(), None);
        } else if let Some(webhook) = self.value_or_report(key, value.parse::<Webhook>()) {
            self.change.webhooks.insert(name.to_owned(), Some(webhook));
        }
    }

    fn slot(&mut self, key: &str, name: &str, value: &str) {
        if value.is_empty() {
            self.change.slots.insert(name.to_owned(), None);
            return;
        }
        if let Some(error) = slot::name_problem(name) {
            self.problem(key, error);
        } else if let Some(slot) =
            self.value_or_report(key, value.parse::<slots::state::PermanentSlot>())
        {
            self.change.slots.insert(name.to_owned(), Some(slot));
        }
    }

    fn member_setting(&mut self, member: &str, key: &str, given: Option<&str>) {
        let value = given.unwrap_or_default();
        let name = match member.parse::<MemberName>() {
            Ok(name) => name,
            Err(error) => return self.problem("--member", error),
        };
        // The delay is passed to PostgreSQL, which does not accept every form that we do.
        if key == delayed::KEY && !value.is_empty() && delayed::amount(value).is_none() {
            if let Some(delay) = self.value_or_report(key, units::duration(value)) {
                self.member_setting(member, key, Some(&units::show_duration(delay)));
            }
            return;
        }
        let parameter_name = match key {
            delayed::KEY => Some(delayed::PARAMETER),
            _ => key.strip_prefix("parameters."),
        };
        if let Some(parameter_name) = parameter_name {
            let into = self.change.member_parameters.entry(name).or_default();
            let problem = parameter(parameter_name, given, self.is_unchanged, into);
            return self
                .problems
                .extend(problem.map(|error| format!("{key}: {error}")));
        }
        if key == archive_only::KEY {
            if let Some(switch) = self.boolean(key, value) {
                let into = self.change.member_tags.entry(name).or_default();
                into.insert(key.to_owned(), switch.map(|flag| flag.to_string()));
            }
            return;
        }
        let tag = match key {
            cascade::KEY => Some(key),
            _ => key.strip_prefix("tags."),
        };
        if let Some(tag) = tag {
            if tag.is_empty() || is_member_key(tag) && tag != cascade::KEY {
                return self.problem(
                    key,
                    format!(
                        "the tag name is empty or reserved (valid keys: {})",
                        member_keys()
                    ),
                );
            }
            let value = (!value.is_empty()).then(|| value.to_owned());
            let into = self.change.member_tags.entry(name).or_default();
            into.insert(tag.to_owned(), value);
            return;
        }
        if matches!(key, "sync_priority" | "failover_priority") {
            let Some(number) = self.priority(key, value) else {
                return;
            };
            let into: &mut PerMember<u32> = match key {
                "sync_priority" => &mut self.change.sync_priority,
                _ => &mut self.change.failover_priority,
            };
            into.insert(name, number);
            return;
        }
        if !is_member_key(key) {
            return self.problem(
                key,
                format!(
                    "is not a per-member setting (valid keys: {})",
                    member_keys()
                ),
            );
        }
        let Some(switch) = self.boolean(key, value) else {
            return;
        };
        let into: &mut PerMember<bool> = match key {
            "nofailover" => &mut self.change.nofailover,
            "noloadbalance" => &mut self.change.noloadbalance,
            "clonefrom" => &mut self.change.clonefrom,
            _ => &mut self.change.nosync,
        };
        into.insert(name, switch);
    }

    fn value_or_report<T>(&mut self, key: &str, read: Result<T, impl Display>) -> Option<T> {
        read.map_err(|error| self.problem(key, error)).ok()
    }

    /// Returns `None` for an invalid value and `Some(None)` for an empty one.
    fn priority(&mut self, key: &str, value: &str) -> Option<Option<u32>> {
        if value.is_empty() {
            return Some(None);
        }
        self.value_or_report(key, (COUNT.parse)(value)).map(Some)
    }

    /// Returns `None` for an invalid value and `Some(None)` for an empty one.
    fn boolean(&mut self, key: &str, value: &str) -> Option<Option<bool>> {
        if value.is_empty() {
            return Some(None);
        }
        self.value_or_report(key, (BOOLEAN.parse)(value)).map(Some)
    }
}

/// Adds a setting to the change. Keywords have any letter case, but units do not: `M` is not `m`.
fn add_in_any_case(
    setting: &Descriptor,
    value: &str,
    change: &mut SettingsChange,
) -> Result<(), InvalidValue> {
    let lower = value.to_ascii_lowercase();
    setting.add_to(change, value).or_else(|error| {
        if matches!(error, InvalidValue::Keyword(_)) || lower == "off" {
            setting.add_to(change, &lower)
        } else {
            Err(error)
        }
    })
}

/// Adds a parameter to the change, or returns the error message if it is invalid.
fn parameter(
    name: &str,
    value: Option<&str>,
    is_unchanged: bool,
    into: &mut ParameterChange,
) -> Option<String> {
    if is_unchanged {
        into.insert(name.to_owned(), value.map(str::to_owned));
        return None;
    }
    let value = value.map(|value| respelled(name, value).unwrap_or_else(|| value.to_owned()));
    let checked_value = value.as_deref().unwrap_or("on");
    if let Some(error) = parameters::remote_problem(name, checked_value)
        // Removal is always allowed, except for managed parameters, which are never stored.
        && (value.is_some() || parameters::managed(name).is_some())
    {
        return Some(error);
    }
    into.insert(name.to_owned(), value);
    None
}

/// Another spelling of a parameter's value, if `apply` or PostgreSQL may not know the given one.
fn respelled(name: &str, value: &str) -> Option<String> {
    if name == "wal_level" {
        return Some(value.to_ascii_lowercase());
    }
    if name == "synchronous_commit" {
        return (units::boolean(value) == Some(true)).then(|| "on".to_owned());
    }
    let takes_duration =
        !name.contains('.') && DURATION_ENDINGS.iter().any(|end| name.ends_with(end));
    if !takes_duration || units::is_postgres_duration(value) {
        return None;
    }
    units::duration(value).ok().map(units::show_duration)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::durability::Mode;
    use crate::features::settings::values::MemberSettings;

    fn set(key: &str, value: &str, member: Option<&str>) -> Assignment {
        Assignment {
            key: key.to_owned(),
            value: value.to_owned(),
            member: member.map(str::to_owned),
        }
    }

    fn name(text: &str) -> MemberName {
        text.parse().expect("name")
    }

    #[test]
    fn a_stored_key_is_read_as_its_setting_and_reported_by_its_name() {
        for (name, key, value) in [
            ("sync_standbys", "k", "2"),
            ("min_sync_standbys", "k_min", "2"),
            ("seal_timeout", "seal_patience", "2s"),
        ] {
            let both = [set(name, value, None), set(key, value, None)];
            assert_eq!(
                SettingsChange::read(&both[..1]),
                SettingsChange::read(&both[1..])
            );
            assert_eq!(
                SettingsChange::read(&both),
                SettingsChange::read(&both[1..])
            );
            let different = [set(name, "0", None), set(key, value, None)];
            let expected = format!("{name}: given twice with different values (keep one)");
            assert_eq!(SettingsChange::read(&different).1, [expected]);
        }
    }

    #[test]
    fn pasted_values_are_normalized_before_they_are_proposed() {
        for (key, given, member, stored) in [
            ("Mode", "'STRICT'", None, "strict"),
            ("keep_standby_sessions", "ON", None, "true"),
            ("backup_schedule", "OFF", None, "off"),
            ("backup_schedule", "every 1 day", None, "every 24h"),
            ("keep_window", "'2 weeks' # audit", None, "336h"),
            ("parameters.Search_Path", "'a, b'", None, "a, b"),
            ("parameters.search_path", "''", None, ""),
            ("parameters.wal_level", "Logical", None, "logical"),
            ("parameters.synchronous_commit", "True", None, "on"),
            ("parameters.statement_timeout", "1h30m", None, "90min"),
            ("parameters.statement_timeout", "1.5d", None, "1.5d"),
            ("parameters.statement_timeout", "500", None, "500"),
            ("parameters.application_name", "30m", None, "30m"),
            ("nosync", "Yes", Some("a"), "true"),
            ("apply_delay", "'30m'", Some("a"), "30min"),
        ] {
            let assignment = set(key, given, member);
            let row = (assignment.row_key(), stored.to_owned());
            let (change, problems) = SettingsChange::read(&[assignment]);
            assert_eq!(problems, Vec::<String>::new());
            let rows = change.applied_to(&Settings::default()).rows();
            assert!(rows.contains(&row), "{row:?} in {rows:?}");
        }
    }

    #[test]
    fn a_parameter_from_a_config_file_may_be_repeated_but_not_changed() {
        let mut current = Settings::default();
        let library = ("shared_preload_libraries".to_owned(), "pgaudit".to_owned());
        current.parameters.extend([library]);
        let read = |value| {
            let assignment = set("parameters.shared_preload_libraries", value, None);
            SettingsChange::read_against(&[assignment], &current)
        };
        let (change, problems) = read("'pgaudit'");
        assert_eq!(problems, Vec::<String>::new());
        assert_eq!(change.applied_to(&Settings::default()), current);
        assert!(read("/opt/other").1[0].contains("can execute code"));
    }

    #[test]
    fn apply_delay_is_stored_in_a_form_that_postgres_accepts() {
        for (given, stored) in [("60s", "60s"), ("1h30m", "90min"), ("2d", "48h")] {
            let (change, _) = SettingsChange::read(&[set("apply_delay", given, Some("a"))]);
            let settings = change.applied_to(&Settings::default());
            assert_eq!(delayed::apply_delay(&settings, &name("a")), Some(stored));
        }
    }

    #[test]
    fn changes_only_named_keys_and_empty_value_unsets() {
        let (change, problems) = SettingsChange::read(&[
            set("mode", "strict", None),
            set("zones.a", "east", None),
            set("zones.b", "", None),
            set("nosync", "true", Some("c")),
            set("sync_priority", "", Some("d")),
        ]);
        assert_eq!(problems, Vec::<String>::new());
        let mut before = Settings {
            k: 2,
            ..Settings::default()
        };
        before.zones.insert(name("b"), "west".to_owned());
        let priority = MemberSettings {
            sync_priority: Some(3),
            ..MemberSettings::default()
        };
        before.members.insert(name("d"), priority);
        let after = change.applied_to(&before);
        assert_eq!((after.mode, after.k), (Mode::Strict, 2));
        assert_eq!(
            after.zones,
            BTreeMap::from([(name("a"), "east".to_owned())])
        );
        assert_eq!(after.members.keys().collect::<Vec<_>>(), [&name("c")]);
        assert_eq!(after.members[&name("c")].nosync, Some(true));
        let written = serde_json::to_string(&change).expect("JSON");
        let read: SettingsChange = serde_json::from_str(&written).expect("read back");
        assert_eq!(read, change);
    }

    #[test]
    fn reports_all_invalid_settings_with_expected_values() {
        let (change, problems) = SettingsChange::read(&[
            set("mode", "quorum", None),
            set("k", "-1", None),
            set("preset", "quick", None),
            set("nosync", "true", None),
            set("zones.B!", "x", None),
            set("colour", "red", None),
            set("probe_limit", "soon", None),
            set("parameters.fsync", "off", None),
            set("standby.parameters.shared_preload_libraries", "/x", None),
            set("k", "2", None),
            set("nosync", "perhaps", Some("b")),
            set("mode", "sync", Some("b")),
            set("nosync", "true", Some("B!")),
            set("k_min", "2", None),
            set("slots.cdc", "temporary", None),
            set("slots.CDC", "physical", None),
            set("hba.10", "allow everybody", None),
            set("member_slots_ttl", "soon", None),
        ]);
        assert_eq!(change.k_min, Some(2), "valid assignments are kept");
        for (start, expected) in [
            ("mode: ", "sync, strict or async"),
            ("sync_standbys: invalid number `-1`", "non-negative integer"),
            ("preset: ", "fast, lan or wan"),
            ("nosync: ", "--member NAME"),
            ("zones.B!: ", "member name"),
            ("colour: no such key", "min_sync_standbys"),
            ("probe_limit: invalid duration `soon`", "10s"),
            (
                "parameters.fsync: is managed by clusterd",
                "acknowledged commits",
            ),
            (
                "standby.parameters.shared_preload_libraries: ",
                "config file",
            ),
            ("sync_standbys: given twice", "keep one"),
            ("nosync: invalid value `perhaps`", "true or false"),
            ("mode: is not a per-member setting", "sync_priority"),
            ("--member: ", "member name"),
            ("slots.cdc: ", "physical, or logical"),
            ("slots.CDC: ", "lower-case"),
            ("hba.10: ", "hostssl"),
            ("member_slots_ttl: invalid duration `soon`", "10s"),
        ] {
            assert!(
                problems
                    .iter()
                    .any(|problem| problem.starts_with(start) && problem.contains(expected)),
                "{start} … {expected} in {problems:#?}"
            );
        }
        assert_eq!(problems.len(), 17);
        assert_eq!(SettingsChange::read(&[]).1.len(), 1);
    }
}
