//! Plans and applies changes to the cluster settings; shared by HTTP and gRPC.
//!
//! The checks here only give early feedback: the state machine validates the command again when it
//! is applied. A change that demotes the cluster, or promotes a paired site, is carried out by
//! `site_roles` instead.

mod effect;
mod kept;
mod notes;

use std::time::Duration;

use cluster_core::base::check::lease_survives;
use cluster_core::base::lease::{BootTime, Preset};
use cluster_core::features::settings::{key, literal, secrets};
use cluster_core::features::sites::role_change::{self, Progress};
use cluster_core::features::slots::state::PermanentSlot;
use cluster_core::{
    Assignment, ClusterState, ClusterView, Command, Rejected, Settings, SettingsChange,
};

use self::effect::ServerChange;
use self::kept::keep_unnamed;
use self::notes::notes;
use crate::api::error::OpError;
use crate::api::handle::{ClusterHandle, new_request_id};
use crate::features::sites::{pairing, roles};
use crate::features::status::topology;
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::{LocalStatus, ValidateSettings};
use crate::sys::limits;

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

impl SettingsUpdate {
    fn assignments(&self) -> &[Assignment] {
        match self {
            Self::Assign(all) | Self::Replace(all) => all,
            Self::Restore(_) => &[],
        }
    }
}

/// A change that is valid for the local cluster state and for PostgreSQL on every reachable member.
#[derive(Clone, Debug)]
pub struct SettingsPlan {
    proposal: Proposal,
    /// What to confirm once the change is applied.
    pub(crate) server_change: ServerChange,
    /// The settings after the change.
    pub next: Settings,
    /// The differences, as `key old -> new`.
    pub changes: Vec<String>,
    /// A description of each way in which the change reduces durability.
    pub durability_reductions: Vec<String>,
    /// The other ways in which it weakens protection.
    pub weakenings: Vec<String>,
    /// Warnings and hints for the operator.
    pub notes: Vec<String>,
    /// How each ambiguous value was read. These are also among the notes.
    pub ambiguities: Vec<String>,
}

/// How a planned change is carried out.
#[derive(Clone, Debug)]
enum Proposal {
    /// A [`Command::ChangeSettings`].
    Settings(Box<Command>),
    /// A change of this site's role.
    Role(Box<roles::RolePlan>),
}

/// Why a planned change has not taken effect.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The change was rejected, there is no leader, or the outcome is unknown.
    #[error(transparent)]
    Proposal(#[from] OpError),
    /// The demotion that the change began has failed.
    #[error("standby_cluster: the demotion was aborted: {0}")]
    Aborted(String),
    /// The demotion that the change began has not ended.
    #[error(
        "standby_cluster: the demotion is still in progress: {0} (see `clusterctl site status`)"
    )]
    InProgress(String),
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
    by: &str,
) -> Result<SettingsPlan, Vec<String>> {
    let local_status = cluster.local_status();
    let before = &local_status.state.settings;
    let update = &resolve_echoes(before, update)?;
    let (mut change, mut problems) = parse_update(&local_status.state, update);
    let kept_slot = keep_pairing_slot(&local_status.state, &mut change);
    let kept_repository = crate::features::backups::setup::keep_repository(before, &mut change);
    let is_document = matches!(update, SettingsUpdate::Replace(_));
    let named = is_document.then(|| Box::new(SettingsChange::read(update.assignments()).0));
    let kept = change
        .whole
        .as_mut()
        .map(|whole| keep_unnamed(before, named.as_deref(), whole));
    change.inherit_pool_mode(before);
    let next = change.applied_to(before);
    let is_promotion = before.standby_cluster.is_some() && next.standby_cluster.is_none();
    if is_promotion && !removes_source(update) {
        problems.extend(local_status.with_view(now, role_change::omission_problem));
    }
    if changes_role(&local_status.state, &next) {
        let revision = local_status.state.settings_revision();
        if let Some(expected) = expected.filter(|expected| *expected != revision) {
            problems.push(Rejected::SettingsMoved { expected, revision }.to_string());
        }
        if !problems.is_empty() {
            return Err(problems);
        }
        let planned = local_status.with_view(now, |view| plan_role_change(cluster, view, next, by));
        return planned.map_err(|error| vec![format!("standby_cluster: {error}")]);
    }
    problems.extend(before.remote_problems(&next));
    let backups = crate::config::inherited::validate(&next.recovery.backup_setup());
    problems.extend(backups.err().map(|error| error.to_string()));
    problems.extend(pairing::lockout_problem(&local_status.state, &next));
    problems.extend(check_raft_timers(&local_status, now, next.preset));
    // A full replacement is derived from the current revision, and a preset and `standby_cluster`
    // are validated against it, so they require that revision.
    let expected = expected.or_else(|| {
        let needs_revision =
            change.whole.is_some() || change.preset.is_some() || change.standby_cluster.is_some();
        needs_revision.then(|| local_status.state.settings_revision())
    });
    let command = Box::new(Command::ChangeSettings {
        change: Box::new(change),
        expected,
        by: by.to_owned(),
    });
    match cluster.dry_run((*command).clone()) {
        Ok(_) => {}
        Err(Rejected::BadSettings(more)) => problems.extend(more),
        Err(other) => problems.push(other.to_string()),
    }
    problems.dedup();
    let mut notes = notes(&local_status, now, &next);
    notes.extend(
        kept_slot
            .into_iter()
            .chain(kept_repository)
            .chain(kept.unwrap_or_default()),
    );
    if problems.is_empty() && before.affects_postgres(&next) {
        let validation = validator.validate_settings(&next).await;
        problems.extend(validation.problems);
        if before.gains_library(&next) {
            let rule = "shared_preload_libraries: every member must check a new library";
            problems.extend(
                validation
                    .unchecked
                    .iter()
                    .map(|why| format!("{rule}; {why}")),
            );
        }
        notes.extend(validation.unchecked);
        notes.extend(validation.warnings);
    }
    let ambiguities = ambiguities(update);
    if !problems.is_empty() {
        // A stray quote is the likely reason why a value is invalid.
        return Err([problems, ambiguities].concat());
    }
    notes.extend(ambiguities.iter().map(|text| format!("warning: {text}")));
    let mut durability_reductions = before.durability_warnings(&next);
    if is_promotion {
        durability_reductions.extend(local_status.with_view(now, role_change::promotion_warnings));
    }
    Ok(SettingsPlan {
        proposal: Proposal::Settings(command),
        weakenings: before.protection_warnings(&next),
        server_change: ServerChange::new(&local_status, &next, update.assignments()),
        changes: before.differences(&next),
        durability_reductions,
        notes,
        ambiguities,
        next,
    })
}

/// A copy of the state for a caller without credentials: the values that may be secrets are masked
/// in the settings and their revisions.
pub fn without_secrets(state: &ClusterState) -> ClusterState {
    let mut state = state.clone();
    state.settings = state.settings.without_secrets();
    for revision in &mut state.settings_log {
        revision.changes = revision.masked_changes();
        revision.settings = revision.settings.without_secrets();
        revision.by = secrets::mask_message(&revision.by);
    }
    state
}

/// Makes each value that a client has read and sent back stand for the key's current value. It may
/// be masked, and a stored value that looks quoted must not lose its quotes.
fn resolve_echoes(
    current: &Settings,
    update: &SettingsUpdate,
) -> Result<SettingsUpdate, Vec<String>> {
    let replaces = matches!(update, SettingsUpdate::Replace(_));
    let mut update = update.clone();
    let (SettingsUpdate::Assign(assignments) | SettingsUpdate::Replace(assignments)) = &mut update
    else {
        return Ok(update);
    };
    let (rows, mut problems) = (current.rows(), Vec::new());
    for assignment in assignments {
        let (name, key) = (key::canonical(&assignment.key), assignment.row_key());
        let is_masked = secrets::is_maskable(&key)
            && literal::read(&name, &assignment.value) == Ok(Some(secrets::MASK.to_owned()));
        // In a partial update, an empty value removes even a parameter that is the empty string.
        let is_echo = |value: &str| value == assignment.value && (replaces || !value.is_empty());
        match rows.iter().find(|(row_key, _)| *row_key == key) {
            Some((_, value)) if is_masked || is_echo(value) => {
                assignment.value = literal::write(&name, value);
            }
            None if is_masked => problems.push(format!(
                "{key}: {} stands for the current value, but the key is not set (give the real value)",
                secrets::MASK
            )),
            Some(_) | None => {}
        }
    }
    if problems.is_empty() {
        Ok(update)
    } else {
        Err(problems)
    }
}

/// Whether the update names `standby_cluster` in order to remove it.
fn removes_source(update: &SettingsUpdate) -> bool {
    SettingsChange::read(update.assignments()).0.standby_cluster == Some(None)
}

/// Keeps a full replacement from dropping or creating the slot for the paired site, which depends
/// on this site's role. Returns a note if the replacement lacks the slot.
fn keep_pairing_slot(state: &ClusterState, change: &mut SettingsChange) -> Option<String> {
    let (pairing, whole) = (state.site.pairing.as_ref()?, change.whole.as_mut()?);
    let name = &pairing.slot;
    let given = whole.slots.remove(name);
    let current = state.settings.slots.get(name)?;
    whole.slots.insert(name.clone(), current.clone());
    let other = &pairing.other_name;
    given
        .is_none()
        .then(|| format!("slot {name} is kept, because it retains WAL for {other}"))
}

/// Whether `next` demotes a cluster that has data, or promotes a paired site.
fn changes_role(state: &ClusterState, next: &Settings) -> bool {
    match (&state.settings.standby_cluster, &next.standby_cluster) {
        (None, Some(_)) => state.system_identifier.is_some(),
        (Some(_), None) => state.site.pairing.is_some(),
        (None, None) | (Some(_), Some(_)) => false,
    }
}

/// Plans a change for which [`changes_role`] holds.
fn plan_role_change(
    cluster: &ClusterHandle,
    view: &ClusterView,
    mut next: Settings,
    by: &str,
) -> Result<SettingsPlan, OpError> {
    let (state, before) = (view.state, &view.state.settings);
    let target = next.standby_cluster.take();
    next.standby_cluster.clone_from(&before.standby_cluster);
    // A demotion takes several steps and can fail, so nothing can change atomically with it.
    if next != *before {
        return Err(OpError::Refused(
            "this changes the role of the site, which cannot be combined with other changes; run \
             `clusterctl demote-cluster` or `promote-cluster` separately"
                .to_owned(),
        ));
    }
    let role = match &target {
        Some(to) => roles::demotion(view, new_request_id(), to, by)?,
        None => roles::promotion(view, new_request_id(), by),
    };
    role.check(cluster)?;
    next.standby_cluster = target;
    if let Some(pairing) = &state.site.pairing {
        if next.standby_cluster.is_some() {
            next.standby_cluster = Some(pairing.other_postgres.clone());
            next.slots.remove(&pairing.slot);
        } else {
            next.slots
                .insert(pairing.slot.clone(), PermanentSlot::Physical);
        }
    }
    Ok(SettingsPlan {
        changes: before.differences(&next),
        durability_reductions: role.warnings.clone(),
        weakenings: Vec::new(),
        notes: role.notes.clone(),
        ambiguities: Vec::new(),
        proposal: Proposal::Role(Box::new(role)),
        server_change: ServerChange::default(),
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
        let reason = match report.map(|report| report.health.failover.raft_election_ms) {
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

fn ambiguities(update: &SettingsUpdate) -> Vec<String> {
    update
        .assignments()
        .iter()
        .filter_map(Assignment::warning)
        .collect()
}

fn parse_update(state: &ClusterState, update: &SettingsUpdate) -> (SettingsChange, Vec<String>) {
    match update {
        SettingsUpdate::Assign(assignments) => {
            SettingsChange::read_against(assignments, &state.settings)
        }
        SettingsUpdate::Replace(assignments) => {
            let (change, problems) = SettingsChange::read_against(assignments, &state.settings);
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

/// How long to wait for a demotion. With the proposal, this stays below the 20 seconds for which
/// `clusterctl` waits for a change of settings.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(14);

/// Completes a dry run. A demotion also depends on its target, which is contacted.
///
/// # Errors
/// The demotion could not be carried out now.
pub async fn dry_run(
    cluster: &ClusterHandle,
    validator: &dyn ValidateSettings,
    lease: &dyn LeaseView,
    planned: &mut SettingsPlan,
) -> Result<(), OpError> {
    if let Proposal::Role(role) = &planned.proposal {
        role.submit(cluster, true).await?;
        let warning = role.contact_target(cluster, validator, lease).await?;
        planned.durability_reductions.extend(warning);
    }
    Ok(())
}

/// Proposes a planned change, then waits briefly so that the next read from this member returns the
/// new settings.
///
/// # Errors
/// See [`ApplyError`].
pub async fn apply(
    cluster: &ClusterHandle,
    lease: &dyn LeaseView,
    planned: &SettingsPlan,
) -> Result<(), ApplyError> {
    let before = cluster.local_status().state.settings_revision();
    match &planned.proposal {
        Proposal::Settings(command) => cluster.change((**command).clone(), false).await?,
        Proposal::Role(role) => {
            role.submit(cluster, false).await?;
            if let Some(id) = &role.demotion {
                match roles::wait(cluster, lease, id, DEMOTION_TIMEOUT).await {
                    Progress::Done(..) => {}
                    Progress::Aborted(text, _) | Progress::Superseded(text) => {
                        return Err(ApplyError::Aborted(text));
                    }
                    open => return Err(ApplyError::InProgress(open.text().to_owned())),
                }
            }
        }
    }
    if !planned.changes.is_empty() {
        let mut local_status = cluster.subscribe();
        let applied =
            local_status.wait_for(|local_status| local_status.state.settings_revision() > before);
        // The change is committed even if this times out.
        let _ = tokio::time::timeout(limits::APPLY, applied).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_are_sent_back_change_nothing() {
        let mut state = ClusterState::default();
        for (name, value) in [
            ("app.key", "'hush' "),
            ("application_name", "'quoted'"),
            ("log_line_prefix", "%m # "),
            ("search_path", ""),
        ] {
            let parameters = &mut state.settings.parameters;
            parameters.insert(name.to_owned(), value.to_owned());
        }
        for shown in [state.settings.clone(), state.settings.without_secrets()] {
            let assignments = shown.rows().into_iter().map(|(key, value)| Assignment {
                key,
                value,
                member: None,
            });
            let update = SettingsUpdate::Replace(assignments.collect());
            let update = resolve_echoes(&state.settings, &update).expect("every key is set");
            let (change, problems) = parse_update(&state, &update);
            assert_eq!(problems, Vec::<String>::new());
            assert_eq!(change.applied_to(&state.settings), state.settings);
        }
    }
}
