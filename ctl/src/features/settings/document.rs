//! The JSON form of the cluster settings. It is not in `cluster-proto`, because the types of the
//! values come from the decision core.

use std::collections::BTreeMap;

use cluster_core::features::settings::table::{self, SETTINGS};
use cluster_core::features::settings::value::Value;
use cluster_proto::json::extend;
use cluster_proto::v1;
use serde_json::json;

/// Returns every setting, the overrides of each member and the sources.
pub fn document(reply: &v1::SettingsReply) -> serde_json::Value {
    let settings = reply.settings.clone().unwrap_or_default();
    let members = reply.priorities.iter().map(|entry| {
        let effective = json!({ "member": entry.member, "priority": entry.priority });
        extend(overrides(reply, &entry.member), effective)
    });
    let webhooks: BTreeMap<&str, &str> = reply
        .rows
        .iter()
        .filter_map(|row| Some((row.key.strip_prefix("webhooks.")?, row.value.as_str())))
        .collect();
    let mut sources: BTreeMap<&str, Vec<&v1::SettingSource>> = BTreeMap::new();
    for source in &reply.sources {
        sources
            .entry(table::name(&source.key))
            .or_default()
            .push(source);
    }
    let rest = json!({
        "sources": sources,
        "zones": settings.zones,
        "parameters": settings.parameters,
        "primary_parameters": settings.primary_parameters,
        "standby_parameters": settings.standby_parameters,
        "access": settings.access,
        "slots": settings.slots,
        "webhooks": webhooks,
        "members": members.collect::<Vec<_>>(),
        "revision": reply.revision,
    });
    extend(values(&reply.rows), rest)
}

/// Returns what is set for `member` at run time.
pub fn overrides(reply: &v1::SettingsReply, member: &str) -> v1::MemberSettings {
    let settings = reply.settings.as_ref();
    let own = settings.and_then(|settings| settings.members.get(member));
    own.cloned().unwrap_or_default()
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

#[cfg(test)]
mod tests {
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
        let document = document(&reply);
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
