//! Views of the cluster settings, from `GetSettings`.

use std::collections::BTreeMap;

use cluster_proto::v1;
use serde::Serialize;

use super::non_empty;

/// The cluster settings.
#[derive(Clone, Debug, Default, Serialize)]
#[allow(missing_docs)]
pub struct SettingsView {
    pub mode: String,
    pub k: u32,
    pub k_min: u32,
    pub preset: String,
    pub zones: BTreeMap<String, String>,
    pub maximum_lag_on_failover_bytes: u64,
    pub seal_patience_ms: u64,
    pub probe_limit_ms: u64,
    pub keep_standby_sessions: bool,
    pub standby_cluster: Option<String>,
    pub backup_schedule: Option<String>,
    pub parameters: BTreeMap<String, String>,
    pub primary_parameters: BTreeMap<String, String>,
    pub standby_parameters: BTreeMap<String, String>,
    pub access: BTreeMap<String, String>,
    pub slots: BTreeMap<String, String>,
    pub member_slots_ttl_ms: u64,
    pub accept_other_collations: bool,
    pub members: Vec<SyncPriorityView>,
    pub revision: u64,
    #[serde(skip)]
    pub rows: Vec<SettingsRowView>,
}

impl From<&v1::SettingsReply> for SettingsView {
    fn from(reply: &v1::SettingsReply) -> Self {
        let settings = reply.settings.clone().unwrap_or_default();
        let overrides = |name: &str| settings.members.get(name).cloned().unwrap_or_default();
        let members = reply.priorities.iter().map(|entry| SyncPriorityView {
            member: entry.member.clone(),
            priority: entry.priority,
            nosync_set: overrides(&entry.member).nosync,
            sync_priority_set: overrides(&entry.member).sync_priority,
            parameters: overrides(&entry.member).parameters.into_iter().collect(),
        });
        Self {
            members: members.collect(),
            mode: settings.mode.clone(),
            k: settings.k,
            k_min: settings.k_min,
            preset: settings.preset.clone(),
            zones: settings.zones.clone().into_iter().collect(),
            maximum_lag_on_failover_bytes: settings.maximum_lag_on_failover_bytes,
            seal_patience_ms: settings.seal_patience_ms,
            probe_limit_ms: settings.probe_limit_ms,
            keep_standby_sessions: settings.keep_standby_sessions,
            standby_cluster: settings.standby_cluster.clone(),
            backup_schedule: non_empty(&settings.backup_schedule),
            parameters: settings.parameters.clone().into_iter().collect(),
            primary_parameters: settings.primary_parameters.clone().into_iter().collect(),
            standby_parameters: settings.standby_parameters.clone().into_iter().collect(),
            access: settings.access.clone().into_iter().collect(),
            slots: settings.slots.clone().into_iter().collect(),
            member_slots_ttl_ms: settings.member_slots_ttl_ms,
            accept_other_collations: settings.accept_other_collations,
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
