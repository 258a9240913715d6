//! Commands that change settings.
//!
//! A change is atomic and is recorded with its actor and reason. Sync quorums, timers and members
//! adapt to the new settings separately.

use super::change::SettingsChange;
use super::revision::{REVISIONS_KEPT, SettingsRevision};
use super::values::Settings;
use crate::base::durability::Mode;
use crate::base::lease::Preset;
use crate::base::text::MAX_TEXT_BYTES;
use crate::base::{Rejected, SyncQuorum};
use crate::cluster::context::{Applied, EntryContext, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::sites::standby_cluster;

/// The preset cannot change while a lease of the previous length may be outstanding.
const NOT_SETTLED: &str =
    "the previous lease change is still taking effect; try again in a few seconds";

/// Applies a change, or reports all its problems. The change is rejected if `expected` is not the
/// current revision.
pub(crate) fn change(
    state: &mut ClusterState,
    at: EntryContext,
    change: &SettingsChange,
    expected: Option<u64>,
    by: &str,
) -> Result<Applied, Rejected> {
    let revision = state.settings_revision();
    if let Some(expected) = expected.filter(|expected| *expected != revision) {
        return Err(Rejected::SettingsMoved { expected, revision });
    }
    let next = change.applied_to(&state.settings);
    let mut problems = next.problems_among(&state.kinds());
    let is_other_preset = next.preset != state.settings.preset;
    if is_other_preset && state.previous_lease.is_some() {
        problems.push(format!("preset: {NOT_SETTLED}"));
    }
    problems.extend(standby_cluster::problem(state, &next));
    if !problems.is_empty() {
        return Err(Rejected::BadSettings(problems));
    }
    let before = state.settings.times().lease;
    let applied = store_revision(state, at, next, by);
    if applied == Applied::Changed && is_other_preset {
        state.previous_lease = Some(before);
    }
    Ok(applied)
}

/// Carries out `return_to_strict`. It waits for an activated quorum, not for the members to be added,
/// because commits would block while the first standby is cloned.
pub(crate) fn return_to_strict(state: &mut ClusterState, at: EntryContext) {
    let settings = &state.settings;
    let is_met = |quorum: &SyncQuorum| quorum.k >= settings.k_min;
    // A log entry makes one revision at most.
    if !settings.return_to_strict
        || !state.activated_quorum().is_some_and(is_met)
        || state.settings_revision() == at.index
    {
        return;
    }
    let next = Settings {
        mode: Mode::Strict,
        return_to_strict: false,
        ..settings.clone()
    };
    if next.problems_among(&state.kinds()).is_empty() {
        store_revision(state, at, next, "return_to_strict");
    }
}

/// Keeps `sync_standbys` in step with the members, if it is automatic.
pub(crate) fn scale_sync_standbys(state: &mut ClusterState, at: EntryContext) {
    if !state.settings.auto_sync_standbys {
        return;
    }
    let minimum = if state.settings.mode == Mode::Strict || state.settings.return_to_strict {
        state.settings.k_min
    } else {
        1
    };
    let k = state.sync_standbys_for_minority().max(minimum);
    if k == state.settings.k {
        return;
    }
    // A log entry makes one revision at most, and the initial settings are none.
    if let Some(revision) = state
        .settings_log
        .last_mut()
        .filter(|it| it.revision == at.index)
    {
        revision
            .changes
            .push(format!("k {} -> {k}", state.settings.k));
        revision.settings.k = k;
    } else if state.system_identifier.is_some() {
        let next = Settings {
            k,
            ..state.settings.clone()
        };
        store_revision(state, at, next, "auto_sync_standbys");
    }
    state.settings.k = k;
}

/// Stores validated settings and records the differences.
pub(crate) fn store_revision(
    state: &mut ClusterState,
    at: EntryContext,
    next: Settings,
    by: &str,
) -> Applied {
    let differences = state.settings.differences(&next);
    if differences.is_empty() {
        return Applied::Unchanged;
    }
    if state.settings_log.is_empty() {
        state.settings_log.push(SettingsRevision {
            revision: 0,
            at_unix_ms: 0,
            by: "as the cluster was formed".to_owned(),
            changes: Vec::new(),
            settings: state.settings.clone(),
        });
    }
    state.settings = next;
    let text = format!("{}, by {by}", summary(&differences));
    record_history(state, at, EventKind::Settings, None, text).by(by);
    state.settings_log.push(SettingsRevision {
        revision: at.index,
        at_unix_ms: at.unix_ms,
        by: by.to_owned(),
        changes: differences,
        settings: state.settings.clone(),
    });
    let excess = state.settings_log.len().saturating_sub(REVISIONS_KEPT);
    state.settings_log.drain(..excess);
    Applied::Changed
}

/// The changes as the history stores them. If they are too long, only keys are listed: a value that
/// is cut could no longer be recognized as a secret. The revision has every value.
fn summary(differences: &[String]) -> String {
    /// Leaves room for the number of omitted keys.
    const MAX_KEYS_BYTES: usize = MAX_TEXT_BYTES - 64;
    let whole = differences.join(", ");
    if whole.len() <= MAX_TEXT_BYTES {
        return whole;
    }
    let (mut parts, mut bytes) = (Vec::new(), 0);
    for difference in differences {
        let key = difference.split(' ').next().unwrap_or_default();
        let part = format!("{key} changed");
        bytes += part.len() + ", ".len();
        if bytes > MAX_KEYS_BYTES {
            let omitted = differences.len() - parts.len();
            parts.push(format!("{omitted} more changed"));
            break;
        }
        parts.push(part);
    }
    parts.join(", ")
}

/// Changes only the preset. Version 0.1.0 wrote this command, so it must stay supported.
pub(crate) fn set_preset(
    state: &mut ClusterState,
    at: EntryContext,
    preset: Preset,
) -> Result<Applied, Rejected> {
    if state.previous_lease.is_some() {
        return Err(Rejected::InvalidState(NOT_SETTLED.to_owned()));
    }
    if state.settings.preset == preset {
        return Ok(Applied::Unchanged);
    }
    state.previous_lease = Some(state.settings.times().lease);
    state.settings.preset = preset;
    let text = format!("preset {}", preset.as_str());
    record_history(state, at, EventKind::Settings, None, text);
    Ok(Applied::Changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded(parameters: usize, value: &str) -> String {
        let (mut state, mut next) = (ClusterState::default(), Settings::default());
        for number in 0..parameters {
            let name = format!("app.p{number:03}");
            next.parameters.insert(name, value.to_owned());
        }
        let at = EntryContext {
            index: 1,
            unix_ms: 0,
        };
        store_revision(&mut state, at, next, "ann");
        assert_eq!(state.settings_log[1].changes.len(), parameters);
        let entry = &state.history[0];
        assert_eq!(entry.actor(&ClusterState::default()), Some("ann"));
        entry.reason.clone()
    }

    #[test]
    fn the_history_lists_only_the_keys_of_a_large_change() {
        assert_eq!(recorded(1, "x"), "parameters.app.p000 not set -> x, by ann");
        assert_eq!(
            recorded(2, &"x".repeat(4000)),
            "parameters.app.p000 changed, parameters.app.p001 changed, by ann"
        );
        let many = recorded(500, "x");
        assert!(many.len() <= MAX_TEXT_BYTES, "{}", many.len());
        assert!(many.ends_with(" more changed, by ann"), "{many}");
    }
}
