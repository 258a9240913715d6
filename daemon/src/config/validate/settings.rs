//! Validates `[settings]`, the initial settings of a new cluster, by the core's table of settings.

use std::collections::BTreeMap;

use cluster_core::features::settings::access::AccessChange;
use cluster_core::features::settings::table::{self, SETTINGS};
use cluster_core::features::settings::value::Value;
use cluster_core::{MemberName, Settings, SettingsChange};

use super::{Validator, Values, scalar};
use crate::raft::ListedMember;

const AUTOMATIC: &str = "auto_sync_standbys";

/// Every key of `[settings]` with its default.
pub(crate) fn defaults() -> Values {
    let tables =
        ["zones", "parameters", "hba"].map(|key| (key.to_owned(), toml::Table::new().into()));
    let mut defaults = Values::from(tables);
    for setting in SETTINGS.iter().filter(|setting| setting.is_in_config_file) {
        let value = match setting.default_value() {
            Value::Count(count) => count.cast_signed().into(),
            Value::Boolean(flag) => flag.into(),
            other => other.to_string().into(),
        };
        defaults.insert(setting.name.to_owned(), value);
    }
    // Stored settings that lack the key are those of an older cluster.
    defaults.insert(AUTOMATIC.to_owned(), true.into());
    defaults
}

impl Validator<'_> {
    pub(super) fn settings(
        &mut self,
        table: &mut Values,
        preset: &str,
        members: &[ListedMember],
    ) -> Settings {
        *table = self.with_defaults(table);
        let mut change = SettingsChange {
            preset: self.valid("preset", preset.parse()),
            ..SettingsChange::default()
        };
        for setting in SETTINGS.iter().filter(|setting| setting.is_in_config_file) {
            let key = format!("settings.{}", setting.name);
            if let Some(text) = self.valid(&key, scalar(&table[setting.name])) {
                // An unset template variable must not turn a setting off.
                if text.trim().is_empty() && setting.name != "standby_cluster" {
                    self.problem(
                        &key,
                        "must not be empty; remove the line to use the default",
                    );
                    continue;
                }
                self.valid(&key, setting.add_to(&mut change, text.trim()));
            }
        }
        let nested = |key: &str| {
            table[key]
                .as_table()
                .cloned()
                .into_iter()
                .flatten()
                .collect::<Values>()
        };
        for (number, value) in nested("hba") {
            let key = format!("settings.hba.{number}");
            let line = value
                .as_str()
                .ok_or("expected a string (a line of pg_hba.conf)");
            if let Some(line) = self.valid(&key, line)
                && let Some(read) = AccessChange::read(&format!("hba.{number}"), line)
            {
                change.access.extend(self.valid(&key, read));
            }
        }
        let settings = Settings {
            zones: self.zones(&nested("zones")),
            parameters: self.parameters("settings.parameters", &nested("parameters")),
            ..change.applied_to(&Settings::default())
        };
        let kinds = members
            .iter()
            .map(|member| (member.name.clone(), member.kind));
        let problems = settings.problems_among(&kinds.collect());
        for text in problems.into_iter().chain(settings.input_problems()) {
            self.problems.push(format!("settings.{text}"));
        }
        settings
    }

    /// Checks names and types, and adds the omitted keys.
    fn with_defaults(&mut self, given: &Values) -> Values {
        let mut all = defaults();
        if given.contains_key("k") || given.contains_key("sync_standbys") {
            all.insert(AUTOMATIC.to_owned(), false.into());
        }
        for (name, value) in given {
            let key = table::name(name);
            let problem = match all.get_mut(key) {
                None => "not a key of this table (see `clusterctl settings set --help`)".to_owned(),
                Some(_) if key != name && given.contains_key(key) => {
                    format!("also set as {key} (keep one)")
                }
                Some(default) if !default.same_type(value) => {
                    format!("expected a value of type {}", default.type_str())
                }
                Some(default) => {
                    default.clone_from(value);
                    continue;
                }
            };
            self.problem(&format!("settings.{name}"), problem);
        }
        all
    }

    fn zones(&mut self, values: &Values) -> BTreeMap<MemberName, String> {
        let zone = |(name, value): (&String, &toml::Value)| {
            let key = format!("settings.zones.{name}");
            let member = self.valid(&key, name.parse::<MemberName>())?;
            let zone = value.as_str().ok_or("expected a string (the zone name)");
            Some((member, self.valid(&key, zone)?.to_owned()))
        };
        values.iter().filter_map(zone).collect()
    }
}
