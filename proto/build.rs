//! Compiles the files in `clusterd/v1` with protox, so that `protoc` is not required.
//!
//! The tables give messages their JSON form. By default a field appears under its own name, and as
//! null if it is unset. Names in a string are separated by spaces.

use std::error::Error;
use std::fs;
use std::path::PathBuf;

use prost::Message as _;
use tonic_prost_build::Builder;

/// Messages whose JSON has only their fields.
const PLAIN: &str = "\
    Advisory Archive ArchiveAudit Backup Blocked Blocked.Missing Busy Candidate Confirming \
    Credential Drill Dsn EndpointMember EndpointStatus Event Explanation.Line Forgotten HandoffLoss HandoffMember HandoffStatus \
    HandoffStepStatus HandoffWal Joiner ListSnapshotsReply MemberSettings Objective PairedSite \
    Job Operation Operations PrimaryChange \
    PendingRestart Probe Problem Reign ReplicationSlot Restore RestoredTable RestorePlan Rule Sandbox \
    ScheduledBackups ServerSession SettingSource SiteChange SiteDivergedCopy SiteFinding SiteLag SiteStatus Snapshot SnapshotFile \
    SnapshotMember SnapshotOrigin Summary SurvivingMember TlsAuthority TlsMember TlsStatus Upgrade UpgradeMember \
    VerdictLine Verification VerifyBackupReply PruneBackupsReply WalSource WhoAmIReply";

/// Messages to which `src/json.rs` adds computed keys.
const EXTENDED: &str = "\
    BackupRun Check HandoffReport HistoryEntry Maintenance MemberScrub MemberStatus PauseStatus \
    RecoverQuorumReply Request Schedule SettingsRevision Status";

const SKIP: &str = "skip";
const NULLABLE: &str = r#"serialize_with = "crate::json::null_if_default""#;
const OPTIONAL: &str = r#"skip_serializing_if = "crate::json::is_default""#;
const LSN: &str = r#"serialize_with = "crate::json::lsn""#;

/// The exceptions: a message, a serde attribute, and the fields that have it.
const FIELDS: &[(&str, &str, &str)] = &[
    ("Archive", NULLABLE, "failure"),
    ("ArchiveAudit", NULLABLE, "failure first_backup"),
    ("Backup", OPTIONAL, "findings stored_bytes"),
    ("Backup", SKIP, "progress"),
    ("Backup", NULLABLE, "condition condition_reason"),
    ("BackupRun", NULLABLE, "id failure"),
    ("BackupRun", OPTIONAL, "verification pruned"),
    ("Blocked", NULLABLE, "to command"),
    ("Candidate", OPTIONAL, "limitations is_switchover_target"),
    ("Check", NULLABLE, "member message remedy"),
    ("Drill", SKIP, "timeout_ms is_cancelled"),
    ("Dsn", SKIP, "servers address members requires_tls"),
    ("EndpointMember", SKIP, "peer"),
    (
        "EndpointStatus",
        SKIP,
        "bundle verifies_servers other_site_bundle other_site_peers requires_tls",
    ),
    ("Event", LSN, "lsn"),
    ("Event", NULLABLE, "member outcome"),
    ("Event", SKIP, "outage_ms detail"),
    ("HandoffReport", SKIP, "archive_state archive_wal"),
    ("HandoffReport", SKIP, "archive_error"),
    ("HandoffStatus", OPTIONAL, "warnings"),
    ("HistoryEntry", LSN, "lsn"),
    ("HistoryEntry", NULLABLE, "member"),
    ("HistoryEntry", OPTIONAL, "drill change"),
    ("HistoryEntry", SKIP, "detail"),
    ("Job", NULLABLE, "target"),
    ("PrimaryChange", SKIP, "title why"),
    ("Maintenance", SKIP, "since_unix_ms"),
    (
        "MemberScrub",
        SKIP,
        "is_pending ended_unix_ms has_checksums",
    ),
    ("MemberScrub", SKIP, "bytes databases amcheck_databases"),
    ("MemberSettings", OPTIONAL, "nofailover failover_priority"),
    ("MemberSettings", OPTIONAL, "noloadbalance clonefrom tags"),
    ("MemberStatus", LSN, "receive_lsn replay_lsn"),
    ("MemberStatus", NULLABLE, "parameters_refused"),
    ("MemberStatus", NULLABLE, "why_not_confirming"),
    ("MemberStatus", SKIP, "addresses tags follows_epoch"),
    ("MemberStatus", SKIP, "needs_no_stream"),
    ("PairedSite", SKIP, "remedy"),
    ("PauseStatus", SKIP, "at_unix_ms last_primary"),
    ("PendingRestart", OPTIONAL, "held"),
    ("Problem", NULLABLE, "member"),
    ("RecoverQuorumReply", LSN, "archived_lsn"),
    ("RecoverQuorumReply", SKIP, "is_lossless"),
    ("Reign", LSN, "start_lsn fork_lsn"),
    ("ReplicationSlot", NULLABLE, "trouble"),
    ("Request", SKIP, "kind at_unix_ms to"),
    ("Schedule", SKIP, "work at_unix_ms"),
    ("ScheduledBackups", SKIP, "runs"),
    ("SettingSource", SKIP, "key"),
    ("SettingsRevision", SKIP, "at_unix_ms rows"),
    ("SiteLag", OPTIONAL, "at_most_ms"),
    ("SiteStatus", OPTIONAL, "findings"),
    ("SiteStatus", SKIP, "is_settling"),
    ("Snapshot", SKIP, "taker_peer taker_http"),
    ("Status", NULLABLE, "primary raft_leader initializer"),
    ("Status", NULLABLE, "system_identifier"),
    ("Status", OPTIONAL, "site operations last_change"),
    (
        "Status",
        SKIP,
        "members security_advice restriction requires_tls",
    ),
    ("Summary", OPTIONAL, "expected"),
    ("SurvivingMember", LSN, "lsn"),
    ("TlsStatus", SKIP, "bundle other_site_bundle"),
    ("Verification", NULLABLE, "backup postgres"),
    ("WalSource", LSN, "lsn"),
];

/// Fields whose key differs from their name.
const RENAMED: &[(&str, &str)] = &[
    ("MemberSettings.clonefrom", "clonefrom_set"),
    ("MemberSettings.failover_priority", "failover_priority_set"),
    ("MemberSettings.nofailover", "nofailover_set"),
    ("MemberSettings.noloadbalance", "noloadbalance_set"),
    ("MemberSettings.nosync", "nosync_set"),
    ("MemberSettings.sync_priority", "sync_priority_set"),
    ("MemberStatus.pending", "pending_restart_reason"),
    ("Schedule.text", "what"),
    ("Snapshot.id", "uuid"),
    ("Snapshot.taker", "member"),
    ("Snapshot.why", "reason"),
    ("SnapshotMember.why", "reason"),
];

/// The paths are relative, because prost applies an absolute one to nested items too.
fn with_json(mut builder: Builder) -> Builder {
    for message in PLAIN.split(' ').chain(EXTENDED.split(' ')) {
        builder = builder.message_attribute(format!("v1.{message}"), "#[derive(serde::Serialize)]");
    }
    for message in EXTENDED.split(' ') {
        // This derives an inherent function in place of the trait.
        let attribute = r#"#[serde(remote = "Self")]"#;
        builder = builder.message_attribute(format!("v1.{message}"), attribute);
    }
    for (message, attribute, fields) in FIELDS {
        for field in fields.split(' ') {
            let path = format!("v1.{message}.{field}");
            builder = builder.field_attribute(path, format!("#[serde({attribute})]"));
        }
    }
    for (field, key) in RENAMED {
        let attribute = format!("#[serde(rename = {key:?})]");
        builder = builder.field_attribute(format!("v1.{field}"), attribute);
    }
    builder.message_attribute("v1.Operations", "#[serde(transparent)]")
}

fn main() -> Result<(), Box<dyn Error>> {
    let folder = "clusterd/v1";
    println!("cargo:rerun-if-changed={folder}");
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == "proto")
        {
            println!("cargo:rerun-if-changed={}", path.display());
            files.push(path);
        }
    }
    files.sort();
    let descriptors = protox::compile(&files, ["."])?;
    // `compile_fds` ignores `file_descriptor_set_path`, so the set is written here, for reflection.
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    fs::write(out.join("clusterd.v1.bin"), descriptors.encode_to_vec())?;
    with_json(tonic_prost_build::configure()).compile_fds(descriptors)?;
    Ok(())
}
