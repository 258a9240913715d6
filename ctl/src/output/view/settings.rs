//! Views of the cluster settings, from `GetSettings`.

use std::collections::BTreeMap;

use cluster_core::model::settings::table::SETTINGS;
use cluster_core::model::settings::value::Value;
use cluster_proto::v1;
use serde::Serialize;

/// The cluster settings.
#[derive(Clone, Debug, Default, Serialize)]
#[allow(missing_docs)]
pub struct SettingsView {
    /// The single-valued settings, by field name.
    #[serde(flatten)]
    pub values: BTreeMap<String, Value>,
    pub zones: BTreeMap<String, String>,
    pub parameters: BTreeMap<String, String>,
    pub primary_parameters: BTreeMap<String, String>,
    pub standby_parameters: BTreeMap<String, String>,
    pub access: BTreeMap<String, String>,
    pub slots: BTreeMap<String, String>,
    pub members: Vec<SyncPriorityView>,
    pub revision: u64,
    #[serde(skip)]
    pub rows: Vec<SettingsRowView>,
}

impl From<&v1::SettingsReply> for SettingsView {
    fn from(reply: &v1::SettingsReply) -> Self {
        let settings = reply.settings.clone().unwrap_or_default();
        let overrides = |name: &str| settings.members.get(name).cloned().unwrap_or_default();
        let members = reply.priorities.iter().map(|entry| {
            let own = overrides(&entry.member);
            SyncPriorityView {
                member: entry.member.clone(),
                priority: entry.priority,
                nosync_set: own.nosync,
                sync_priority_set: own.sync_priority,
                nofailover_set: own.nofailover,
                failover_priority_set: own.failover_priority,
                noloadbalance_set: own.noloadbalance,
                clonefrom_set: own.clonefrom,
                tags: own.tags.into_iter().collect(),
                parameters: own.parameters.into_iter().collect(),
            }
        });
        Self {
            members: members.collect(),
            values: values(&reply.rows),
            zones: settings.zones.clone().into_iter().collect(),
            parameters: settings.parameters.clone().into_iter().collect(),
            primary_parameters: settings.primary_parameters.clone().into_iter().collect(),
            standby_parameters: settings.standby_parameters.clone().into_iter().collect(),
            access: settings.access.clone().into_iter().collect(),
            slots: settings.slots.clone().into_iter().collect(),
            revision: reply.revision,
            rows: reply
                .rows
                .iter()
                .map(|row| SettingsRowView {
                    key: row.key.clone(),
                    value: row.value.clone(),
                })
                .collect(),
        }
    }
}

/// Types the single-valued settings. One without a row has its default, and a value that only a
/// newer version can parse is kept as text.
fn values(rows: &[v1::SettingsRow]) -> BTreeMap<String, Value> {
    let fields = SETTINGS.iter().map(|setting| {
        let value = match rows.iter().find(|row| row.key == setting.key) {
            Some(row) => setting
                .parse(&row.value)
                .unwrap_or_else(|_| Value::Text(row.value.clone())),
            None => setting.default_value(),
        };
        (setting.field(), value)
    });
    fields.collect()
}

/// A key and its value, in the syntax of `settings set`.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct SettingsRowView {
    pub key: String,
    pub value: String,
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct SyncPriorityView {
    pub member: String,
    pub priority: u32,
    pub nosync_set: Option<bool>,
    pub sync_priority_set: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nofailover_set: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover_priority_set: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub noloadbalance_set: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clonefrom_set: Option<bool>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    pub parameters: BTreeMap<String, String>,
}

impl SyncPriorityView {
    /// Formats the run-time overrides in brackets, or returns an empty string if there are none.
    pub fn overrides_text(&self) -> String {
        let nosync = self.nosync_set.map(|value| format!("nosync={value}"));
        let priority = self
            .sync_priority_set
            .map(|value| format!("sync_priority={value}"));
        let set: Vec<String> = nosync.into_iter().chain(priority).collect();
        if set.is_empty() {
            String::new()
        } else {
            format!(" [set: {}]", set.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_has_every_setting_with_its_type() {
        let rows = [("k", "2"), ("rpo", "90s"), ("verify_level", "future")];
        let rows = rows.map(|(key, value)| v1::SettingsRow {
            key: key.to_owned(),
            value: value.to_owned(),
        });
        let reply = v1::SettingsReply {
            rows: rows.to_vec(),
            ..v1::SettingsReply::default()
        };
        let document = serde_json::to_value(SettingsView::from(&reply)).expect("JSON");
        for (field, expected) in [
            ("k", json!(2)),
            ("maximum_lag_on_failover_bytes", json!(1_048_576)),
            ("keep_standby_sessions", json!(false)),
            ("backup_schedule", json!(null)),
            ("standby_cluster", json!(null)),
            ("rpo_ms", json!(90_000)),
            ("rto_ms", json!(null)),
            ("keep_at_least", json!(2)),
            ("verify_level", json!("future")),
        ] {
            assert_eq!(document.get(field), Some(&expected), "{field}");
        }
    }
}
