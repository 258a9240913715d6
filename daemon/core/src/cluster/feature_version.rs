//! The cluster feature version: a command is proposed only once every member can apply it.

use std::collections::BTreeMap;

use super::command::Command;
use super::report::ReceivedReport;
use super::state::ClusterState;
use crate::base::{MemberName, Rejected};
use crate::features::endpoint::state::pool_mode::PoolMode;
use crate::features::settings::change::SettingsChange;
use crate::features::sites::commands::SiteCommand;

/// The feature version of release 0.4.0, the oldest with which this build can run.
pub const OLDEST: u32 = 16;

/// The feature version of this build. Increase it when `apply` accepts something new, or when the
/// leader starts to rely on new behavior of other members.
pub const FEATURE_VERSION: u32 = 17;

/// From this version on, a grant can continue a timeline, and poolers can give each client a session.
pub const PLAIN_DEFAULTS: u32 = 17;

/// From this version on, events store their facts as typed values.
pub const TYPED_EVENTS: u32 = 17;

/// From this version on, the whole cluster can be stopped and started.
pub const SHUTDOWN: u32 = 17;

/// From this version on, the history records the losses, returns and reboots of members.
pub const MEMBER_PRESENCE: u32 = 17;

impl ClusterState {
    /// Whether every member reads the typed values in events and in the commands that cause them.
    pub fn has_typed_events(&self) -> bool {
        self.security.peers.feature_version >= Some(TYPED_EVENTS)
    }
}

/// Another member or the paired site has a feature version below [`OLDEST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "it runs a release older than 0.4.0; upgrade to 0.4.0 first, or stop every member and upgrade \
     them together"
)]
pub struct TooOld;

fn names_pool_mode(change: &SettingsChange) -> bool {
    let whole = change.whole.iter().map(|it| &it.endpoint);
    let mut endpoints = whole.chain(&change.endpoint).flatten();
    endpoints.any(|it| it.pool_mode != PoolMode::Unconfirmed)
}

impl Command {
    /// The lowest supported feature version that applies this command with the same result as this build.
    pub fn feature_version(&self) -> u32 {
        match self {
            Command::Grant(grant) if grant.continues => PLAIN_DEFAULTS,
            Command::Grant(grant) if grant.loss_period_ms.is_some() => TYPED_EVENTS,
            Command::Site(command)
                if let SiteCommand::EndStep {
                    test_restore: Some(_),
                    ..
                } = **command =>
            {
                TYPED_EVENTS
            }
            Command::RecordPresence(_) => MEMBER_PRESENCE,
            Command::RecordUnloggedReset { .. } => PLAIN_DEFAULTS,
            Command::Shutdown(_) => SHUTDOWN,
            Command::ChangeSettings { change, .. } => {
                let of_pool_mode = names_pool_mode(change).then_some(PLAIN_DEFAULTS);
                change.feature_version().max(of_pool_mode).unwrap_or(OLDEST)
            }
            Command::Form {
                settings,
                requires_tls,
                ..
            } => {
                let of_tls = requires_tls.then_some(PLAIN_DEFAULTS);
                settings.feature_version().max(of_tls).unwrap_or(OLDEST)
            }
            Command::Restored { settings, .. } | Command::RestoredBackup { settings, .. } => {
                settings.feature_version().unwrap_or(OLDEST)
            }
            _ => OLDEST,
        }
    }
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
    // A new leader has no report of an unreachable member.
    if required <= OLDEST || Some(required) <= state.security.peers.feature_version {
        return Ok(());
    }
    let version = |name: &MemberName| reports.get(name)?.report.health.membership.feature_version;
    let older: Vec<&str> = state
        .members
        .keys()
        .filter(|name| version(name) < Some(required))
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
