//! The cluster feature version: a command is proposed only once every member can apply it.

use std::collections::BTreeMap;

use crate::model::cluster::view::ReceivedReport;
use crate::model::settings::endpoint::Endpoint;
use crate::model::settings::pool_mode::PoolMode;
use crate::model::{ClusterState, MemberName, RecoverySetting, Settings, SettingsChange};

use super::command::security::webhooks::WebhooksCommand;
use super::command::{Command, Rejected, SecurityCommand};

pub use crate::model::site::SITE_CONTINUITY;

/// The first release, which does not report a feature version.
const FIRST: u32 = 1;

/// The feature version of this build. Increase it when `apply` accepts something new, or when the
/// leader starts to rely on new behavior of other members.
pub const FEATURE_VERSION: u32 = 17;

/// From this version on, a primary shuts down by itself for a planned restart.
pub const CLEAN_RESTART: u32 = 2;

/// From this version on, members read block-level backups and know the schedules of backup types.
pub const BLOCK_BACKUPS: u32 = 3;

/// From this version on, the settings may contain `logging_collector` and `log_destination`.
const LOG_DESTINATION: u32 = 2;

/// From this version on, members scrub their data, and corruption is recorded.
pub const INTEGRITY: u32 = 3;

/// From this version on, members know paired sites, handoffs and quorum recovery.
pub const SITES: u32 = 4;

/// From this version on, members run drills and know their settings.
pub const DRILLS: u32 = 5;

/// From this version on, members know roles, the audit log, built-in TLS and delivery positions.
pub const SECURITY: u32 = 6;

/// From this version on, members copy WAL from each other's files, and the leader removes a standby
/// from the sync quorum for a reinit.
pub const WAL_COPY: u32 = 7;

/// From this version on, members take their backup configuration from the cluster settings.
pub const SHARED_BACKUP: u32 = 8;

/// From this version on, members read backups with manifest version 3, and compare relation files.
pub const STREAMED_BACKUPS: u32 = 9;

/// From this version on, members run the endpoint.
pub const ENDPOINT: u32 = 11;

/// From this version on, members take part in a major upgrade and can change their address.
pub const LIFECYCLE: u32 = 12;

/// From this version on, the undo of an upgrade can be reversed, and a new cluster records the backup
/// that it was restored from.
pub const REDO_AND_REBUILD: u32 = 13;

/// From this version on, members know the settings `auto_sync_standbys` and `require_other_zone`.
pub const SYNC_POLICIES: u32 = 14;

/// From this version on, the endpoint can have addresses that lead straight to PostgreSQL.
pub const DIRECT_ADDRESSES: u32 = 15;

/// From this version on, members take webhooks, security switches and preloaded libraries from the
/// settings.
pub const CLUSTER_WIDE: u32 = 16;

/// From this version on, a grant can continue a timeline, and poolers can give each client a session.
pub const PLAIN_DEFAULTS: u32 = 17;

/// Libraries prove nothing, because `[settings.parameters]` of any release can list them.
fn has_cluster_wide(settings: &Settings) -> bool {
    !settings.security.is_default() || !settings.webhooks.is_empty()
}

fn has_direct_address(settings: &Settings) -> bool {
    settings.endpoint.iter().any(Endpoint::has_direct_address)
}

fn names_pool_mode(change: &SettingsChange) -> bool {
    let whole = change.whole.iter().map(|it| &it.endpoint);
    let mut endpoints = whole.chain(&change.endpoint).flatten();
    endpoints.any(|it| it.pool_mode != PoolMode::Unconfirmed)
}

fn has_plain_switch(settings: &Settings) -> bool {
    settings.return_to_strict || settings.accept_subscription_loss || settings.hold_jobs
}

fn has_sync_policy(settings: &Settings) -> bool {
    settings.auto_sync_standbys || settings.require_other_zone
}

/// The recovery settings that a change carries, singly or in a whole document.
fn recovery_settings(change: &SettingsChange) -> Vec<RecoverySetting> {
    let whole = change
        .whole
        .iter()
        .flat_map(|settings| settings.recovery.changed());
    whole.chain(change.recovery.iter().cloned()).collect()
}

fn configures_integrity(settings: &[RecoverySetting]) -> bool {
    settings.iter().any(|setting| {
        matches!(
            setting,
            RecoverySetting::ScrubSchedule(_)
                | RecoverySetting::ScrubRate(_)
                | RecoverySetting::CorruptionPolicy(_)
        )
    })
}

fn configures_drills(settings: &[RecoverySetting]) -> bool {
    settings.iter().any(|setting| {
        matches!(
            setting,
            RecoverySetting::FailoverDrillSchedule(_)
                | RecoverySetting::RestoreDrillSchedule(_)
                | RecoverySetting::SiteDrillSchedule(_)
                | RecoverySetting::FailoverDrillFault(_)
                | RecoverySetting::DrillAcceptsDataLoss(_)
                | RecoverySetting::DrillWindow(_)
                | RecoverySetting::DrillWindowLengthMs(_)
        )
    })
}

fn configures_repository(settings: &[RecoverySetting]) -> bool {
    settings.iter().any(|setting| {
        matches!(
            setting,
            RecoverySetting::BackupRepository(_)
                | RecoverySetting::BackupRecipients(_)
                | RecoverySetting::BackupCopies(_)
                | RecoverySetting::BackupStreamIntervalMs(_)
        )
    })
}

impl Command {
    /// The lowest feature version that applies this command with the same result as this build.
    pub fn feature_version(&self) -> u32 {
        match self {
            Command::Grant(grant) if grant.continues => PLAIN_DEFAULTS,
            Command::RecordUnloggedReset { .. } => PLAIN_DEFAULTS,
            Command::Form { requires_tls, .. } if *requires_tls => PLAIN_DEFAULTS,
            Command::ChangeSettings { change, .. }
                if names_pool_mode(change)
                    || change
                        .return_to_strict
                        .or(change.accept_subscription_loss)
                        .or(change.hold_jobs)
                        .is_some()
                    || change.whole.as_deref().is_some_and(has_plain_switch) =>
            {
                PLAIN_DEFAULTS
            }
            Command::Form { settings, .. }
            | Command::Restored { settings, .. }
            | Command::RestoredBackup { settings, .. }
                if has_plain_switch(settings) =>
            {
                PLAIN_DEFAULTS
            }
            Command::ChangeSettings { change, .. }
                if !change.security.is_empty()
                    || !change.webhooks.is_empty()
                    || change.whole.as_deref().is_some_and(has_cluster_wide) =>
            {
                CLUSTER_WIDE
            }
            Command::Form { settings, .. }
            | Command::Restored { settings, .. }
            | Command::RestoredBackup { settings, .. }
                if has_cluster_wide(settings) =>
            {
                CLUSTER_WIDE
            }
            Command::ChangeSettings { change, .. }
                if change
                    .endpoint
                    .iter()
                    .flatten()
                    .any(Endpoint::has_direct_address)
                    || change.whole.as_deref().is_some_and(has_direct_address) =>
            {
                DIRECT_ADDRESSES
            }
            Command::Form { settings, .. } | Command::Restored { settings, .. }
                if has_direct_address(settings) =>
            {
                DIRECT_ADDRESSES
            }
            Command::ChangeSettings { change, .. }
                if change
                    .auto_sync_standbys
                    .or(change.require_other_zone)
                    .is_some()
                    || change.whole.as_deref().is_some_and(has_sync_policy) =>
            {
                SYNC_POLICIES
            }
            Command::Form { settings, .. } | Command::Restored { settings, .. }
                if has_sync_policy(settings) =>
            {
                SYNC_POLICIES
            }
            Command::ChangeSettings { change, .. }
                if change.endpoint.is_some()
                    || change
                        .whole
                        .as_ref()
                        .is_some_and(|it| it.endpoint.is_some()) =>
            {
                ENDPOINT
            }
            Command::Form { settings, .. } | Command::Restored { settings, .. }
                if settings.endpoint.is_some() =>
            {
                ENDPOINT
            }
            Command::ChangeSettings { change, .. }
                if configures_repository(&recovery_settings(change)) =>
            {
                SHARED_BACKUP
            }
            Command::Form { settings, .. } | Command::Restored { settings, .. }
                if configures_repository(&settings.recovery.changed()) =>
            {
                SHARED_BACKUP
            }
            Command::Site(command) if command.follows_upgrade() => LIFECYCLE,
            Command::Site(command) if command.stores_exchange() => SITE_CONTINUITY,
            Command::Grant(grant) if grant.last_write_unix_ms.is_some() => SITE_CONTINUITY,
            Command::Security(command) if command.records_feature_version() => CLUSTER_WIDE,
            Command::Security(command)
                if matches!(
                    **command,
                    SecurityCommand::Webhooks(WebhooksCommand::RecordProblems { .. })
                ) =>
            {
                CLUSTER_WIDE
            }
            Command::Security(_) => SECURITY,
            Command::Upgrade(_, command) if command.involves_redo() => REDO_AND_REBUILD,
            Command::RestoredBackup { .. } => REDO_AND_REBUILD,
            Command::Upgrade(..) => LIFECYCLE,
            Command::Dissolve { .. } => LIFECYCLE,
            Command::Drill(_) => DRILLS,
            Command::Site(command) if command.stores_networks() => DRILLS,
            Command::ChangeSettings { change, .. }
                if configures_drills(&recovery_settings(change)) =>
            {
                DRILLS
            }
            Command::Form { settings, .. } | Command::Restored { settings, .. }
                if configures_drills(&settings.recovery.changed()) =>
            {
                DRILLS
            }
            Command::Site(command) if continues_handoffs(command) => DRILLS,
            Command::Site(_) => SITES,
            Command::ChangeSettings { change, .. }
                if schedules_backup_types(&recovery_settings(change)) =>
            {
                BLOCK_BACKUPS
            }
            Command::Form { settings, .. } | Command::Restored { settings, .. }
                if schedules_backup_types(&settings.recovery.changed()) =>
            {
                BLOCK_BACKUPS
            }
            Command::RecordOutage { .. } => DRILLS,
            Command::RequestScrub { .. }
            | Command::RecordCorruption { .. }
            | Command::ClearCorruption { .. } => INTEGRITY,
            Command::ChangeSettings { change, .. }
                if configures_integrity(&recovery_settings(change)) =>
            {
                INTEGRITY
            }
            Command::Form { settings, .. } | Command::Restored { settings, .. }
                if configures_integrity(&settings.recovery.changed()) =>
            {
                INTEGRITY
            }
            Command::ChangeSettings { change, .. } if change.sets_log_destination() => {
                LOG_DESTINATION
            }
            Command::Restored { settings, .. } if settings.sets_log_destination() => {
                LOG_DESTINATION
            }
            Command::Form { .. }
            | Command::Noop { .. }
            | Command::Describe { .. }
            | Command::Initialize { .. }
            | Command::Initialized { .. }
            | Command::Grant(..)
            | Command::FastForward(..)
            | Command::Revoke { .. }
            | Command::Release { .. }
            | Command::Promoted { .. }
            | Command::Propose { .. }
            | Command::Activate { .. }
            | Command::Withdraw { .. }
            | Command::SetDurability(..)
            | Command::ChangeSettings { .. }
            | Command::SetPreset { .. }
            | Command::SettleLease
            | Command::Ask { .. }
            | Command::Step { .. }
            | Command::End { .. }
            | Command::Schedule(..)
            | Command::Unschedule { .. }
            | Command::BeginScheduled { .. }
            | Command::DropScheduled { .. }
            | Command::BeginMaintenance(..)
            | Command::EndMaintenance { .. }
            | Command::Pause { .. }
            | Command::Resume { .. }
            | Command::AddMember { .. }
            | Command::RemoveMember { .. }
            | Command::ReplaceMember { .. }
            | Command::Replaced { .. }
            | Command::BeginSnapshot { .. }
            | Command::DescribeSnapshot { .. }
            | Command::CompleteSnapshot { .. }
            | Command::FailSnapshot { .. }
            | Command::LoseSnapshot { .. }
            | Command::BeginBackup { .. }
            | Command::EndBackup { .. }
            | Command::ReportBackups { .. }
            | Command::ReportBypass(..)
            | Command::ReportMissing(..)
            | Command::SetStandbyLeader { .. }
            | Command::SetFirstTimeline { .. }
            | Command::Restored { .. }
            | Command::BeginRestore { .. }
            | Command::RestoreCopied { .. }
            | Command::FailRestore { .. }
            | Command::BeginGeneration { .. }
            | Command::ConfirmRestore { .. }
            | Command::UndoRestore { .. } => FIRST,
        }
    }
}

/// Whether a command belongs to the promotion that the leader starts by itself in a handoff.
fn continues_handoffs(command: &super::command::SiteCommand) -> bool {
    use super::command::SiteCommand::{RecordFeatureVersion, Resolve};
    matches!(
        command,
        Resolve { promotes: true, .. } | RecordFeatureVersion { .. }
    )
}

fn schedules_backup_types(settings: &[RecoverySetting]) -> bool {
    use RecoverySetting::{DifferentialBackupSchedule, FullBackupSchedule};
    settings.iter().any(|setting| {
        matches!(
            setting,
            FullBackupSchedule(_) | DifferentialBackupSchedule(_)
        )
    })
}

/// The highest version that every member had to support for the state to be what it is.
///
/// A new leader has no report of an unreachable member. Without this proof, the loss of one member
/// would stop every operation that has begun.
fn proven_version(state: &ClusterState) -> u32 {
    let (site, recovery) = (&state.site, state.settings.recovery.changed());
    let has_networks = site.pairing.iter().any(|it| !it.other_networks.is_empty());
    let evidence = [
        (SITES, !site.is_empty()),
        (CLUSTER_WIDE, has_cluster_wide(&state.settings)),
        (DIRECT_ADDRESSES, has_direct_address(&state.settings)),
        (SYNC_POLICIES, has_sync_policy(&state.settings)),
        (DRILLS, !state.drills.is_empty()),
        (DRILLS, has_networks || configures_drills(&recovery)),
        (SECURITY, !state.security.is_empty()),
        (SHARED_BACKUP, configures_repository(&recovery)),
        (ENDPOINT, state.settings.endpoint.is_some()),
        (LIFECYCLE, site.other_database.is_some()),
        (LIFECYCLE, !state.upgrades.is_empty()),
        (
            REDO_AND_REBUILD,
            state.upgrades.latest.iter().any(|it| it.spec.can_redo),
        ),
    ];
    let proven = evidence.into_iter().filter(|(_, holds)| *holds);
    let versions = proven.map(|(version, _)| version);
    versions
        .chain(site.feature_version)
        .chain(state.security.peers.feature_version)
        .fold(FIRST, u32::max)
}

/// Checks that every member supports feature version `required`.
///
/// # Errors
/// A member runs an older version, or has not reported its version.
pub fn check(
    required: u32,
    state: &ClusterState,
    reports: &BTreeMap<MemberName, ReceivedReport>,
) -> Result<(), Rejected> {
    if required <= proven_version(state) {
        return Ok(());
    }
    let version = |name: &MemberName| reports.get(name)?.report.health.feature_version;
    let older: Vec<&str> = state
        .members
        .keys()
        .filter(|name| version(name).unwrap_or(FIRST) < required)
        .map(MemberName::as_str)
        .collect();
    if older.is_empty() {
        return Ok(());
    }
    Err(Rejected::Refused(format!(
        "this change requires feature version {required} on every member; upgrade or start \
         clusterd on {}",
        older.join(", ")
    )))
}
