//! Every serialized document of a release decodes, and encodes again without loss.

use anyhow::{Context, Result, ensure};
use cluster_backup as backup;
use cluster_core::cluster::{self, view};
use cluster_core::features::backups::state::job;
use cluster_core::features::restore::configuration;
use cluster_core::features::security::state::audit;
use cluster_core::features::snapshots::note;
use cluster_core::features::{scrubs, sites, slots, upgrade};
use cluster_postgres as postgres;
use clusterd::{config, raft};
use clusterd_guard::protocol as guard;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{fixtures, samples};

/// How a format may change between releases.
#[derive(Clone, Copy, PartialEq)]
enum Policy {
    /// The previous release rejects unknown fields, so its values must encode exactly as before.
    Exact,
    /// Fields may be added.
    Extensible,
}

/// The progress of a kind of slot copy that is no longer made. It is read and ignored.
const OBSOLETE_SLOT_FIELD: &str = ".kept_from";

/// The released samples of a format, as JSON lines.
pub fn released<T: Serialize + DeserializeOwned>(name: &str) -> Result<Vec<String>> {
    fixtures::lines(&format!("{name}.jsonl"), || {
        let values = samples::of::<T>()?.values;
        let mut lines = Vec::new();
        for value in values {
            let line = serde_json::to_string(&value)?;
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        Ok(lines)
    })
}

fn check<T: Serialize + DeserializeOwned>(name: &str, policy: Policy) -> Result<()> {
    for (number, line) in (1..).zip(released::<T>(name)?) {
        let place = format!("{name}.jsonl:{number}");
        let decoded: T = serde_json::from_str(&line).with_context(|| place.clone())?;
        let old: Value = serde_json::from_str(&line)?;
        let new: Value = serde_json::from_slice(&serde_json::to_vec(&decoded)?)?;
        let mut lost = missing(&old, &new, "");
        lost.retain(|path| !(name.ends_with("/known_slot") && path == OBSOLETE_SLOT_FIELD));
        ensure!(lost.is_empty(), "{place}: lost or changed {lost:?}");
        let added = missing(&new, &old, "");
        ensure!(
            policy == Policy::Extensible || added.is_empty(),
            "{place}: added {added:?}"
        );
    }
    Ok(())
}

/// The paths of `expected` that are absent from `actual` or have another value there.
fn missing(expected: &Value, actual: &Value, path: &str) -> Vec<String> {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => expected
            .iter()
            .flat_map(|(key, value)| match actual.get(key) {
                Some(other) => missing(value, other, &format!("{path}.{key}")),
                None => vec![format!("{path}.{key}")],
            })
            .collect(),
        (Value::Array(expected), Value::Array(actual)) if expected.len() == actual.len() => {
            expected
                .iter()
                .zip(actual)
                .flat_map(|(value, other)| missing(value, other, path))
                .collect()
        }
        _ if expected == actual => Vec::new(),
        _ => vec![path.to_owned()],
    }
}

macro_rules! formats {
    ($($name:ident: $type:ty, $policy:ident $(, since $since:literal)?;)*) => {$(
        #[test]
        fn $name() -> Result<()> {
            let releases = fixtures::RELEASES.into_iter();
            $(let releases = releases.skip_while(|release| *release != $since);)?
            releases
                .map(|release| format!("{release}/{}", stringify!($name)))
                .try_for_each(|name| check::<$type>(&name, Policy::$policy))
        }
    )*};
}

formats! {
    command: cluster::command::StampedCommand, Exact;
    cluster_state: cluster::state::ClusterState, Exact;
    member_report: cluster::report::MemberReport, Extensible, since "0.4.0";
    raft_identity: raft::Identity, Exact;
    raft_store_mark: raft::storage::mark::StoreMark, Exact;
    raft_snapshot_meta: raft::types::SnapshotMeta, Exact;
    raft_vote: raft::types::Vote, Exact;
    guard_request: guard::RequestLine, Exact;
    guard_reply: guard::GuardLine, Extensible;

    config_file: config::file::ConfigFile, Extensible;
    member_record: view::DurableState, Extensible;
    known_slot: slots::state::SlotRecord, Extensible;
    restored_note: note::RestoredNote, Extensible;
    postgres_access: postgres::AccessLines, Extensible;
    postgres_config_inputs: postgres::ConfigInputs, Extensible;
    postgres_imported: postgres::Imported, Extensible;

    backup_manifest: backup::Manifest, Extensible;
    backup_pin: backup::storage::holds::Pin, Extensible;
    backup_lease: backup::storage::holds::Lease, Extensible;
    backup_prune_record: backup::retention::prune::Record, Extensible;
    backup_verify_report: backup::verify::Report, Extensible;
    backup_audit: backup::wal::gaps::AuditReport, Extensible;
    backup_copy_report: backup::mirror::Copied, Extensible;
    backup_rebuild_progress: backup::format::restore_messages::RestoreMessage, Extensible;
    snapshot_document: backup::snapshot::Document, Extensible;

    audit_entry: audit::AuditEntry, Exact, since "0.2.0";
    backup_prune_reply: backup::retention::reply::PruneReply, Extensible, since "0.2.0";
    integrity: scrubs::state::IntegrityReport, Extensible, since "0.2.0";
    site_report: sites::state::SiteReport, Extensible, since "0.4.0";

    backup_database_change: upgrade::state::DatabaseChange, Exact, since "0.3.0";
    backup_final_wal: backup::storage::succession::FinalWal, Extensible, since "0.3.0";
    backup_server_event: backup::take::messages::ServerEvent, Extensible, since "0.4.0";
    backup_worker_event: backup::take::messages::WorkerEvent, Extensible, since "0.4.0";
    inherited_backup: config::inherited::Inherited, Extensible, since "0.3.0";
    job_record: job::JobRecord, Extensible, since "0.3.0";
    loaded_config: config::load_record::LoadRecord, Extensible, since "0.3.0";

    restore_source: configuration::RestoreSource, Extensible, since "0.4.0";
    saved_configuration: configuration::SavedConfiguration, Extensible, since "0.4.0";
    shared_secrets: cluster_host::shared_secrets::Stored, Extensible, since "0.4.0";
}

#[test]
fn feature_version_3() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-3/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-3/cluster_state", Policy::Exact)?;
    check::<scrubs::state::IntegrityReport>("feature-3/integrity", Policy::Extensible)
}

#[test]
fn feature_version_4() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-4/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-4/cluster_state", Policy::Exact)?;
    check::<view::DurableState>("feature-4/member_record", Policy::Extensible)
}

#[test]
fn feature_version_5() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-5/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-5/cluster_state", Policy::Exact)
}

#[test]
fn feature_version_6() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-6/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-6/cluster_state", Policy::Exact)?;
    check::<audit::AuditEntry>("feature-6/audit_entry", Policy::Exact)
}

#[test]
fn feature_version_7() -> Result<()> {
    check::<view::DurableState>("feature-7/member_record", Policy::Extensible)
}

#[test]
fn feature_version_8() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-8/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-8/cluster_state", Policy::Exact)?;
    check::<config::inherited::Inherited>("feature-8/inherited_backup", Policy::Extensible)
}

#[test]
fn feature_version_10() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-10/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-10/cluster_state", Policy::Exact)
}

#[test]
fn feature_version_11() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-11/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-11/cluster_state", Policy::Exact)
}

#[test]
fn feature_version_14() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-14/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-14/cluster_state", Policy::Exact)?;
    check::<guard::RequestLine>("feature-14/guard_request", Policy::Exact)?;
    check::<guard::GuardLine>("feature-14/guard_reply", Policy::Extensible)
}

#[test]
fn cluster_wide_settings_of_feature_version_16() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-16/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-16/cluster_state", Policy::Exact)
}

#[test]
fn plain_defaults_of_feature_version_17() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-17/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-17/cluster_state", Policy::Exact)?;
    check::<cluster::report::MemberReport>("feature-17/member_report", Policy::Extensible)?;
    check::<guard::RequestLine>("feature-17/guard_request", Policy::Exact)
}

#[test]
fn direct_addresses_of_feature_version_15() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-15/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-15/cluster_state", Policy::Exact)
}

#[test]
fn feature_version_13() -> Result<()> {
    use cluster_core::features::restore::configuration::{RestoreSource, SavedConfiguration};
    check::<cluster::command::StampedCommand>("feature-13/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-13/cluster_state", Policy::Exact)?;
    check::<RestoreSource>("feature-13/restore_source", Policy::Extensible)?;
    check::<SavedConfiguration>("feature-13/saved_configuration", Policy::Extensible)
}

#[test]
fn feature_version_12() -> Result<()> {
    check::<cluster::command::StampedCommand>("feature-12/command", Policy::Exact)?;
    check::<cluster::state::ClusterState>("feature-12/cluster_state", Policy::Exact)
}

#[test]
fn feature_version_9() -> Result<()> {
    check::<backup::Manifest>("feature-9/backup_manifest", Policy::Extensible)?;
    check::<backup::snapshot::Document>("feature-9/snapshot_document", Policy::Extensible)
}

/// The sampler cannot see flattened fields, so each part of a member's health is sampled alone.
fn health_samples() -> Result<samples::Samples<Value>> {
    fn of<T: Serialize + DeserializeOwned>(_: T) -> Result<samples::Samples<Value>> {
        let samples::Samples { values, enums } = samples::of::<T>()?;
        let values: Result<_, _> = values.iter().map(serde_json::to_value).collect();
        let values = values?;
        Ok(samples::Samples { values, enums })
    }
    let cluster_core::Health {
        failover,
        replication,
        slots,
        membership,
        settings,
        backups,
        restore,
        sites,
        scrubs,
        endpoint,
        status,
        flush_marks: _,
    } = cluster_core::Health::default();
    let parts = [
        of(failover)?,
        of(replication)?,
        of(slots)?,
        of(membership)?,
        of(settings)?,
        of(backups)?,
        of(restore)?,
        of(sites)?,
        of(scrubs)?,
        of(endpoint)?,
        of(status)?,
    ];
    let enums = parts.iter().flat_map(|part| part.enums.clone()).collect();
    let values = parts.into_iter().flat_map(|part| part.values).collect();
    Ok(samples::Samples { values, enums })
}

/// Flattening loses a field whose name another part has, and fails on a map with numeric keys.
#[test]
fn every_part_of_the_health_survives_a_report() -> Result<()> {
    let name = "feature-17/health";
    let current = health_samples()?.values;
    fixtures::lines(&format!("{name}.jsonl"), || {
        Ok(current.iter().map(Value::to_string).collect())
    })?;
    check::<cluster_core::Health>(name, Policy::Extensible)?;
    for sample in current {
        let health: cluster_core::Health = serde_json::from_str(&sample.to_string())?;
        let text = serde_json::to_string(&health)?;
        let again: cluster_core::Health = serde_json::from_str(&text)?;
        ensure!(again == health, "{sample} became {text}");
        let lost = missing(&sample, &serde_json::from_str(&text)?, "");
        ensure!(lost.is_empty(), "{sample}: lost or changed {lost:?}");
    }
    Ok(())
}

/// Requests that the daemon sends only if the guard announces them.
const ANNOUNCED_GUARD_REQUESTS: [&str; 5] = [
    "accept_connections",
    "arm_suspending",
    "hold_connections",
    "refuse_connections",
    "start_primary",
];

/// The previous release cannot decode a message with an unknown variant, and these are sent unconditionally.
#[test]
fn enums_in_reports_and_guard_messages_have_no_new_variants() -> Result<()> {
    let mut names = fixtures::Names::new();
    for (format, enums) in [
        (
            "member_report",
            samples::of::<cluster::report::MemberReport>()?.enums,
        ),
        ("member_report.health", health_samples()?.enums),
        ("guard_request", samples::of::<guard::RequestLine>()?.enums),
        ("guard_reply", samples::of::<guard::GuardLine>()?.enums),
    ] {
        for (path, variants) in enums {
            let mut variants = variants.to_vec();
            variants.retain(|variant| !ANNOUNCED_GUARD_REQUESTS.contains(variant));
            variants.sort_unstable();
            names.insert(format!("{format}.{path}: {}", variants.join(" ")));
        }
    }
    fixtures::require_no_removals("closed_enums.txt", &names)
}

#[test]
fn comparison_finds_removed_and_changed_values_but_not_additions() {
    let old = json!({"a": [{"b": null, "c": 1}], "d": [1]});
    let extended = json!({"a": [{"b": null, "c": 1, "e": 2}], "d": [1]});
    assert!(missing(&old, &extended, "").is_empty());
    let broken = json!({"a": [{"c": "1"}], "d": []});
    assert_eq!(missing(&old, &broken, ""), [".a.b", ".a.c", ".d"]);
}
