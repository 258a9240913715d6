//! The primary's side of a sync quorum change: the next step for `synchronous_standby_names`.
//!
//! The primary sets the value, verifies that it is in effect, and reads its flush LSN. Verification
//! uses the walsenders, never `SHOW`, because each walsender picks up a reload separately. A daemon
//! whose cluster state may be stale changes nothing.

use std::collections::BTreeSet;

use super::state::sync_standbys::{FENCE, SyncName, names_text};
use crate::base::postgres::{Primary, Sender};
use crate::base::{Epoch, SyncQuorum, SyncQuorumId};
use crate::cluster::state::ClusterState;

/// The inputs of [`next_step`].
#[derive(Clone, Debug)]
pub struct SetterView<'a> {
    /// The locally applied cluster state, which may be stale.
    pub state: &'a ClusterState,
    /// The epoch this PostgreSQL was promoted under.
    pub epoch: Epoch,
    /// The latest sync quorum id of this epoch according to the last lease renewal; `None` without
    /// a renewal whose lease is still valid.
    pub confirmed_newest: Option<SyncQuorumId>,
    /// The observed state of the running server.
    pub primary: &'a Primary,
    /// The highest sync quorum id ever given to this postmaster, read back from the server.
    pub given: SyncQuorumId,
    /// When the postmaster loaded the latest configuration, in Unix milliseconds; `None` while a
    /// reload is pending.
    pub reloaded_unix_ms: Option<u64>,
    /// A commit was seen waiting in `SyncRep` since the fence name was set.
    pub canary_waited: bool,
}

/// The next step of a sync quorum change on the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetterStep {
    /// Do nothing: the latest sync quorum is in effect, or no change is allowed.
    Idle {
        /// Why a possibly newer sync quorum is not applied; `None` if there is nothing to apply.
        why: Option<&'static str>,
    },
    /// Wait for, or request, a lease renewal that confirms this sync quorum as the latest.
    AwaitRenewal,
    /// Set the fence name, which no standby can match. Every change from an empty value to a list
    /// goes through it.
    SetFence,
    /// Verify that a test commit blocks before continuing.
    Canary,
    /// Store the quorum id in the server (`given`), then set the value and reload.
    Set {
        /// The sync quorum id.
        rule: SyncQuorumId,
        /// `synchronous_standby_names`.
        text: String,
    },
    /// These walsenders still use the old value. Wait, or terminate them so that they reconnect.
    AwaitWalsenders {
        /// Their application names.
        names: Vec<String>,
    },
    /// The value is in effect. Read the flush LSN and report it with the epoch, quorum id and
    /// postmaster start time.
    ReportInEffect {
        /// The sync quorum id.
        rule: SyncQuorumId,
    },
    /// An unknown client counts as synchronous: its name is foreign, duplicated, or used without
    /// the member's slot. It does not satisfy the sync quorum.
    Foreign {
        /// The application names.
        names: Vec<String>,
        /// The walsenders to terminate if the condition persists. A walsender that is starting or
        /// exiting briefly looks the same.
        pids: Vec<i32>,
    },
    /// The value was overridden outside `clusterd`, so commits may pass unacknowledged. Remove the
    /// override.
    Overridden,
    /// A synchronous standby reports a flush LSN beyond the primary's, so PostgreSQL releases
    /// commits that were never replicated. Stop immediately and start a new epoch.
    Poisoned {
        /// The standby's application name.
        name: String,
    },
}

/// Decides the next step.
pub fn next_step(view: &SetterView) -> SetterStep {
    if let Some(name) = poisoned(view.primary) {
        return SetterStep::Poisoned { name };
    }
    let of_epoch = |rule: &&SyncQuorum| rule.epoch == view.epoch;
    let Some(newest) = view.state.live_quorums.iter().rev().find(of_epoch) else {
        return idle("the local cluster state has no sync quorum for this epoch");
    };
    let in_force = &view.primary.sync_names;
    let text = names_text(newest);
    if view.given == newest.id && *in_force == text {
        return verify_in_effect(view, newest);
    }
    if view.given == newest.id && *in_force != FENCE {
        return SetterStep::Overridden;
    }
    if view.given >= newest.id {
        return idle("the server already has a newer sync quorum, or this one was abandoned");
    }
    let is_granted = view.state.granted().map(|epoch_state| epoch_state.epoch) == Some(view.epoch);
    if !is_granted {
        return idle("the epoch has ended");
    }
    if view.confirmed_newest != Some(newest.id) {
        return SetterStep::AwaitRenewal;
    }
    if in_force.is_empty() && newest.k > 0 {
        return SetterStep::SetFence;
    }
    if *in_force == FENCE && was_empty(view, newest) && !view.canary_waited {
        return SetterStep::Canary;
    }
    SetterStep::Set {
        rule: newest.id,
        text,
    }
}

/// The quorum id and `synchronous_standby_names` to promote with.
///
/// This is the fence name unless the first sync quorum is known to be the latest. That one can be
/// set directly, because there are no older walsenders and no clients yet.
pub fn first_value(
    state: &ClusterState,
    epoch: Epoch,
    confirmed_newest: Option<SyncQuorumId>,
) -> (SyncQuorumId, String) {
    let mut rules = state.live_quorums.iter().rev();
    match rules.find(|rule| rule.epoch == epoch) {
        Some(rule) if rule.k == 0 || confirmed_newest == Some(rule.id) => {
            (rule.id, names_text(rule))
        }
        Some(_) | None => (SyncQuorumId::default(), FENCE.to_owned()),
    }
}

fn idle(why: &'static str) -> SetterStep {
    SetterStep::Idle { why: Some(why) }
}

/// Whether commits may still pass without waiting, because this server was given an empty sync
/// quorum that is still live.
fn was_empty(view: &SetterView, newest: &SyncQuorum) -> bool {
    view.state.live_quorums.iter().any(|rule| {
        rule.epoch == view.epoch && rule.k == 0 && rule.id < newest.id && view.given >= rule.id
    })
}

/// A synchronous standby whose flush LSN is beyond the primary's. The walsenders were read before
/// the primary's LSN.
fn poisoned(primary: &Primary) -> Option<String> {
    let beyond = |sender: &&Sender| sender.sync_priority > 0 && sender.flushed > primary.flushed;
    let sender = primary.senders.iter().find(beyond)?;
    Some(sender.application_name.clone())
}

/// Verifies that the value is in effect: removed standbys have priority 0 or no walsender, added
/// ones have a positive priority and, if `k` changed, the remaining ones have a walsender started
/// after the reload.
fn verify_in_effect(view: &SetterView, newest: &SyncQuorum) -> SetterStep {
    let senders: Vec<(&Sender, Option<SyncName>)> = view
        .primary
        .senders
        .iter()
        .map(|sender| (sender, sender.application_name.parse().ok()))
        .collect();
    if let Some(step) = foreign(&senders, newest) {
        return step;
    }
    let Some(reloaded) = view.reloaded_unix_ms else {
        return idle("the reload is still pending");
    };
    let older = view
        .state
        .live_quorums
        .iter()
        .filter(|rule| rule.epoch == view.epoch && rule.id < newest.id);
    let k_changes = older.clone().any(|rule| rule.k != newest.k);
    let late = |(sender, name): &&(&Sender, Option<SyncName>)| {
        let is_in = |rule: &SyncQuorum| name.as_ref().is_some_and(|name| lists_name(rule, name));
        let is_named = is_in(newest);
        let was_named = || older.clone().any(is_in);
        let has_old_k = || k_changes && sender.started_unix_ms <= reloaded && was_named();
        is_named != (sender.sync_priority > 0) || is_named && has_old_k()
    };
    let late: Vec<String> = senders
        .iter()
        .filter(late)
        .map(|(sender, _)| sender.application_name.clone())
        .collect();
    if late.is_empty() {
        SetterStep::ReportInEffect { rule: newest.id }
    } else {
        SetterStep::AwaitWalsenders { names: late }
    }
}

/// Whether the sync quorum lists exactly this name.
fn lists_name(rule: &SyncQuorum, name: &SyncName) -> bool {
    rule.epoch == name.epoch && rule.set.get(&name.member) == Some(&name.incarnation)
}

/// Finds synchronous walsenders that do not belong to a member.
fn foreign(senders: &[(&Sender, Option<SyncName>)], newest: &SyncQuorum) -> Option<SetterStep> {
    let mut seen = BTreeSet::new();
    let mut unknown: Vec<&Sender> = Vec::new();
    for (sender, name) in senders {
        let holds_own_slot = |ours: &&SyncName| sender.holds_slot_of(&ours.member);
        let ours = name.as_ref().filter(holds_own_slot);
        let is_duplicate = ours.is_some_and(|ours| lists_name(newest, ours) && !seen.insert(ours));
        // At the end of a timeline, a walsender releases its slot and keeps its priority until the
        // standby has replayed that far. PostgreSQL does not count it in this state.
        let is_between_timelines = name.is_some() && sender.state == "startup";
        if sender.sync_priority > 0 && ours.is_none() && !is_between_timelines || is_duplicate {
            unknown.push(sender);
        }
    }
    let names = unknown.iter().map(|sender| sender.application_name.clone());
    (!unknown.is_empty()).then(|| SetterStep::Foreign {
        names: names.collect(),
        pids: unknown.iter().map(|sender| sender.pid).collect(),
    })
}
