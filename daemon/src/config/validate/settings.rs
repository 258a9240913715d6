//! Validates `[settings]`, the initial settings of a new cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::model::cluster::lease::Preset;
use cluster_core::model::replication::standby_cluster::RemotePrimary;
use cluster_core::model::settings::Mode;
use cluster_core::model::{MemberName, Recurrence, Settings};

use crate::config::ListedMember;
use crate::config::file::SettingsTable;

use super::Validator;

impl Validator<'_> {
    pub(super) fn settings(
        &mut self,
        table: &SettingsTable,
        preset: &str,
        members: &[ListedMember],
    ) -> Settings {
        let preset = preset.parse::<Preset>().unwrap_or_else(|error| {
            self.problem("preset", error);
            Preset::Lan
        });
        let mode = table.mode.parse::<Mode>().unwrap_or_else(|error| {
            self.problem("settings.mode", error);
            Mode::default()
        });
        let backup_schedule = table
            .backup_schedule
            .parse::<Recurrence>()
            .unwrap_or_else(|error| {
                self.problem("settings.backup_schedule", error);
                Recurrence::Off
            });
        let remote = Some(table.standby_cluster.trim()).filter(|text| !text.is_empty());
        let standby_cluster = remote.and_then(|text| match text.parse::<RemotePrimary>() {
            Ok(remote) => Some(remote),
            Err(error) => {
                self.problem("settings.standby_cluster", error);
                None
            }
        });
        let zones = self.zones(&table.zones);
        let milliseconds =
            |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let lag = "settings.maximum_lag_on_failover";
        let settings = Settings {
            preset,
            mode,
            k: table.k,
            k_min: table.k_min,
            zones,
            maximum_lag_on_failover_bytes: self.bytes(lag, &table.maximum_lag_on_failover),
            seal_patience_ms: milliseconds(
                self.duration("settings.seal_patience", &table.seal_patience),
            ),
            probe_limit_ms: milliseconds(self.duration("settings.probe_limit", &table.probe_limit)),
            keep_standby_sessions: table.keep_standby_sessions,
            standby_cluster,
            backup_schedule,
            parameters: self.parameters("settings.parameters", &table.parameters),
            ..Settings::default()
        };
        let kinds = members
            .iter()
            .map(|member| (member.name.clone(), member.kind))
            .collect();
        let problems = settings
            .problems_among(&kinds)
            .into_iter()
            .chain(settings.input_problems());
        self.problems
            .extend(problems.map(|text| format!("settings.{text}")));
        settings
    }

    fn zones(
        &mut self,
        configured: &BTreeMap<String, toml::Value>,
    ) -> BTreeMap<MemberName, String> {
        let mut zones = BTreeMap::new();
        for (name, value) in configured {
            let key = format!("settings.zones.{name}");
            match (name.parse(), value) {
                (Ok(member), toml::Value::String(zone)) => {
                    drop(zones.insert(member, zone.clone()));
                }
                (Err(error), _) => self.problem(&key, format!("{error}")),
                (Ok(_), _) => self.problem(&key, "expected a string (the zone name)"),
            }
        }
        zones
    }
}
