//! Encodes the cluster settings and their revisions.

use cluster_core::base::slot::SlotReport;
use cluster_core::features::settings::access;
use cluster_core::features::settings::pending::PendingRestart;
use cluster_core::features::settings::revision::SettingsRevision;
use cluster_core::features::settings::table::SETTINGS;
use cluster_core::features::settings::values::MemberSettings;
use cluster_core::{MemberName, Settings};
use cluster_proto::v1;

use super::{Error, invalid};

/// Encodes the settings that have a protobuf field. A new setting needs none, because clients read
/// it from [`settings_rows`].
pub fn encode_settings(settings: &Settings) -> v1::Settings {
    let Settings {
        preset,
        mode,
        k,
        k_min,
        zones,
        members,
        maximum_lag_on_failover_bytes,
        seal_patience_ms,
        probe_limit_ms,
        keep_standby_sessions,
        accept_other_collations,
        standby_cluster,
        backup_schedule,
        parameters,
        primary_parameters,
        standby_parameters,
        access,
        slots,
        member_slots_ttl_ms,
        ..
    } = settings.clone();
    let text = |(name, zone): (MemberName, String)| (name.to_string(), zone);
    let own = |(name, own): (MemberName, MemberSettings)| {
        let MemberSettings {
            nofailover,
            failover_priority,
            noloadbalance,
            clonefrom,
            nosync,
            sync_priority,
            tags,
            parameters,
        } = own;
        let own = v1::MemberSettings {
            nofailover,
            failover_priority,
            noloadbalance,
            clonefrom,
            nosync,
            sync_priority,
            tags: tags.into_iter().collect(),
            parameters: parameters.into_iter().collect(),
        };
        (name.to_string(), own)
    };
    v1::Settings {
        preset: preset.as_str().to_owned(),
        mode: mode.as_str().to_owned(),
        k,
        k_min,
        zones: zones.into_iter().map(text).collect(),
        members: members.into_iter().map(own).collect(),
        maximum_lag_on_failover_bytes,
        seal_patience_ms,
        probe_limit_ms,
        keep_standby_sessions,
        accept_other_collations,
        backup_schedule: if backup_schedule.is_off() {
            String::new()
        } else {
            backup_schedule.to_string()
        },
        recovery: SETTINGS
            .iter()
            .filter(|setting| setting.is_recovery)
            .filter_map(|setting| setting.row(settings))
            .collect(),
        parameters: parameters.into_iter().collect(),
        primary_parameters: primary_parameters.into_iter().collect(),
        standby_parameters: standby_parameters.into_iter().collect(),
        access: access::rows(&access).into_iter().collect(),
        slots: slots
            .into_iter()
            .map(|(name, slot)| (name, slot.to_string()))
            .collect(),
        member_slots_ttl_ms,
        standby_cluster: standby_cluster.map(Into::into),
    }
}

/// Version of the encoding used to send settings for validation.
const VALIDATION_VERSION: u32 = 1;

/// Encodes settings for validation by another member, and returns them with the version.
pub fn encode_for_validation(settings: &Settings) -> (u32, Vec<u8>) {
    let json = serde_json::to_vec(settings).expect("settings are plain data");
    (VALIDATION_VERSION, json)
}

/// Decodes settings sent for validation.
///
/// # Errors
/// The version or a key is unknown.
pub fn decode_for_validation(version: u32, settings: &[u8]) -> Result<Settings, Error> {
    if version != VALIDATION_VERSION {
        return Err(invalid("version", format!("unsupported version {version}")));
    }
    serde_json::from_slice(settings).map_err(|error| invalid("settings", error.to_string()))
}

/// Encodes a parameter change that is pending a restart.
pub fn pending(pending: &PendingRestart) -> v1::PendingRestart {
    v1::PendingRestart {
        name: pending.name.clone(),
        from: pending.from.clone(),
        to: pending.to.clone(),
        held: pending.is_held,
    }
}

/// Encodes a replication slot.
pub fn slot(slot: &SlotReport) -> v1::ReplicationSlot {
    v1::ReplicationSlot {
        name: slot.name.clone(),
        is_permanent: slot.is_permanent,
        is_active: slot.is_active,
        kept_bytes: slot.kept_bytes,
        trouble: slot.trouble.clone().unwrap_or_default(),
    }
}

/// Encodes the settings as key-value rows.
pub fn settings_rows(settings: &Settings) -> Vec<v1::SettingsRow> {
    let row = |(key, value): (String, String)| {
        let endpoint = settings.endpoint.as_ref().filter(|_| key == "endpoint");
        let value = endpoint.map_or(value, |it| it.shown());
        v1::SettingsRow { key, value }
    };
    settings.rows().into_iter().map(row).collect()
}

/// Encodes a revision of the settings.
pub fn settings_revision(revision: &SettingsRevision) -> v1::SettingsRevision {
    v1::SettingsRevision {
        revision: revision.revision,
        at_unix_ms: revision.at_unix_ms,
        by: cluster_core::base::text::shortened(&revision.by),
        changes: revision.changes.clone(),
        rows: settings_rows(&revision.settings),
    }
}
