//! Plans and applies changes to the cluster settings; shared by HTTP and gRPC.
//!
//! The checks here only give early feedback: the state machine validates the command again when it
//! is applied.

use std::time::Duration;

use cluster_core::change::{Command, Rejected};
use cluster_core::decide;
use cluster_core::model::cluster::check::lease_survives;
use cluster_core::model::cluster::lease::{BootTime, Preset};
use cluster_core::model::settings::Mode;
use cluster_core::model::{Assignment, ClusterState, Settings, SettingsChange};

use super::handle::ClusterHandle;
use crate::status::model::{LocalStatus, ProposeError, ValidateSettings};
use crate::status::topology;

/// A requested change to the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingsUpdate {
    /// Changes only the assigned settings.
    Assign(Vec<Assignment>),
    /// Resets all settings that are not assigned to their defaults.
    Replace(Vec<Assignment>),
    /// Reverts to an earlier revision.
    Restore(u64),
}

/// A change that is valid for the local cluster state and for PostgreSQL on every reachable member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsPlan {
    /// The change to propose.
    change: SettingsChange,
    /// The revision that the change requires; `None` accepts any.
    expected: Option<u64>,
    /// The settings after the change.
    pub next: Settings,
    /// The differences, as `key old -> new`.
    pub changes: Vec<String>,
    /// A description of each way in which the change reduces durability.
    pub durability_reductions: Vec<String>,
    /// Warnings and hints for the operator.
    pub notes: Vec<String>,
}

/// Validates an update and computes its effect. `expected` is the revision that the client last
/// read.
///
/// # Errors
/// All problems found: invalid keys or values, inconsistent settings, and parameters that
/// PostgreSQL rejects.
pub async fn plan(
    cluster: &ClusterHandle,
    validator: &dyn ValidateSettings,
    now: BootTime,
    update: &SettingsUpdate,
    expected: Option<u64>,
) -> Result<SettingsPlan, Vec<String>> {
    let local_status = cluster.local_status();
    let before = &local_status.state.settings;
    let (change, mut problems) = parse_update(&local_status.state, update);
    let next = change.applied_to(before);
    problems.extend(before.remote_problems(&next));
    problems.extend(check_raft_timers(&local_status, now, next.preset));
    // A full replacement is derived from the current revision and a preset is validated against it,
    // so both require that revision.
    let expected = expected.or_else(|| {
        let needs_revision = change.whole.is_some() || change.preset.is_some();
        needs_revision.then(|| local_status.state.settings_revision())
    });
    let dry_run = cluster.dry_run(Command::ChangeSettings {
        change: Box::new(change.clone()),
        expected,
        by: String::new(),
    });
    match dry_run {
        Ok(_) => {}
        Err(Rejected::BadSettings(more)) => problems.extend(more),
        Err(other) => problems.push(other.to_string()),
    }
    problems.dedup();
    let mut notes = notes(&local_status, now, &next);
    if problems.is_empty() && before.affects_postgres(&next) {
        let validation = validator.validate_settings(&next).await;
        problems.extend(validation.problems);
        notes.extend(validation.unchecked);
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    Ok(SettingsPlan {
        changes: before.differences(&next),
        durability_reductions: before.durability_warnings(&next),
        notes,
        change,
        expected,
        next,
    })
}

/// Refuses a shorter lease that could expire during an election. Raft's timers are fixed when a
/// daemon starts, whereas the lease changes at once.
fn check_raft_timers(local_status: &LocalStatus, now: BootTime, preset: Preset) -> Option<String> {
    if preset.times().lease >= local_status.state.settings.times().lease {
        return None;
    }
    let all = topology::members(local_status, now);
    let slow = all.iter().filter_map(|facts| {
        let report = facts.report.filter(|_| facts.is_fresh);
        let reason = match report.map(|report| report.health.raft_election_ms) {
            Some(Some(ms)) if lease_survives(preset, Duration::from_millis(ms)) => return None,
            Some(Some(ms)) => format!("needs up to {ms} ms for an election"),
            Some(None) => "must be upgraded first".to_owned(),
            None => "is unreachable".to_owned(),
        };
        Some(format!("{} {reason}", facts.name))
    });
    let (slow, preset) = (slow.collect::<Vec<_>>().join(", "), preset.as_str());
    (!slow.is_empty()).then(|| {
        format!(
            "preset: the lease of {preset} could expire during a Raft election and stop a healthy primary \
             ({slow}). Set raft_preset = \"{preset}\" in every member's config file, run `clusterctl reload`, \
             then repeat this change"
        )
    })
}

fn parse_update(state: &ClusterState, update: &SettingsUpdate) -> (SettingsChange, Vec<String>) {
    match update {
        SettingsUpdate::Assign(assignments) => SettingsChange::read(assignments),
        SettingsUpdate::Replace(assignments) => {
            let (change, problems) = SettingsChange::read(assignments);
            let whole = change.applied_to(&Settings::default());
            (SettingsChange::replace_all(whole), problems)
        }
        SettingsUpdate::Restore(revision) => {
            let mut revisions = state.settings_log.iter();
            if let Some(found) = revisions.find(|entry| entry.revision == *revision) {
                return (
                    SettingsChange::replace_all(found.settings.clone()),
                    Vec::new(),
                );
            }
            let all = state
                .settings_log
                .iter()
                .map(|entry| entry.revision.to_string());
            let all: Vec<String> = all.collect();
            let text = if all.is_empty() {
                "revision: the settings have never been changed".to_owned()
            } else {
                format!(
                    "revision: {revision} is not in the settings history (available: {})",
                    all.join(", ")
                )
            };
            (SettingsChange::default(), vec![text])
        }
    }
}

/// How long to wait for a committed change to be applied on this member, which may lag behind the
/// leader.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Proposes a planned change, then waits briefly so that the next read from this member returns the
/// new settings.
///
/// # Errors
/// The change was rejected, there is no leader, or the outcome is unknown.
pub async fn apply(
    cluster: &ClusterHandle,
    planned: &SettingsPlan,
    by: &str,
) -> Result<(), ProposeError> {
    let command = Command::ChangeSettings {
        change: Box::new(planned.change.clone()),
        expected: planned.expected,
        by: by.to_owned(),
    };
    let before = cluster.local_status().state.settings_revision();
    cluster.propose(command).await?;
    if !planned.changes.is_empty() {
        let mut local_status = cluster.subscribe();
        let applied =
            local_status.wait_for(|local_status| local_status.state.settings_revision() > before);
        // The change is committed even if this times out.
        let _ = tokio::time::timeout(LOCAL_APPLY_TIMEOUT, applied).await;
    }
    Ok(())
}

fn notes(local_status: &LocalStatus, now: BootTime, next: &Settings) -> Vec<String> {
    let before = &local_status.state.settings;
    let mut notes = Vec::new();
    if local_status.state.identity.is_none() {
        notes.push("the cluster has not formed yet".to_owned());
    }
    if next.preset > before.preset {
        let text = "the lease duration and renewal interval change immediately; the Raft timers change \
         when each clusterd is next restarted";
        notes.push(text.to_owned());
    }
    if next.parameter_maps() != before.parameter_maps() {
        let text = "PostgreSQL reloads the parameters shortly; `clusterctl list` shows those that \
         require a restart, and `clusterctl restart --pending` performs a rolling restart";
        notes.push(text.to_owned());
    }
    for name in before
        .slots
        .keys()
        .filter(|name| !next.slots.contains_key(*name))
    {
        notes.push(format!(
            "slot {name} will be dropped on every member once it is inactive, and its \
             position will be lost"
        ));
    }
    let sync_overrides = |settings: &Settings| -> Vec<_> {
        let members = settings.members.iter();
        members
            .map(|(name, overrides)| (name.clone(), overrides.nosync, overrides.sync_priority))
            .filter(|(_, nosync, priority)| nosync.is_some() || priority.is_some())
            .collect()
    };
    let affects_durability =
        next.durability() != before.durability() || sync_overrides(next) != sync_overrides(before);
    if !affects_durability {
        return notes;
    }
    let available = count_sync_candidates(local_status, now, next);
    let wanted = u64::from(next.wanted_k());
    if available < wanted {
        let consequence = match next.mode {
            Mode::Strict if available < u64::from(next.k_min) => {
                "writes will block until more are available"
            }
            Mode::Strict | Mode::Sync | Mode::Async => "the available ones will be used for now",
        };
        notes.push(format!(
            "{wanted} synchronous standbys requested, {available} currently available: {consequence}"
        ));
    }
    notes.push(
        "the synchronous quorum changes in steps; `clusterctl status` shows the progress"
            .to_owned(),
    );
    notes
}

/// Counts the reachable standbys that may be synchronous under `next`.
fn count_sync_candidates(local_status: &LocalStatus, now: BootTime, next: &Settings) -> u64 {
    let holder = local_status
        .state
        .granted()
        .map(|epoch_state| &epoch_state.holder);
    let is_eligible = |name: &cluster_core::model::MemberName| {
        let member = local_status.state.members.get(name);
        member.is_some_and(|member| match next.members.get(name) {
            Some(overrides) => overrides.effective_tags(&member.tags).sync_priority() > 0,
            None => member.tags.sync_priority() > 0,
        })
    };
    let reachable = local_status.with_view(now, |view| {
        let standbys = decide::sync_status(view).standbys.into_iter();
        let reachable = standbys.filter(|standby| view.fresh(&standby.member).is_some());
        reachable.map(|standby| standby.member).collect::<Vec<_>>()
    });
    reachable
        .iter()
        .filter(|name| Some(*name) != holder && is_eligible(name))
        .count() as u64
}
