//! What every command handler needs: the log entry being applied, the history and checked lookups.

use super::state::ClusterState;
use crate::base::{Epoch, EpochState, Member, MemberKind, MemberName, Phase, Rejected};
use crate::features::history::detail::Detail;
use crate::features::history::entry::{EventKind, HISTORY_KEPT, HistoryEntry};

/// The effect of an applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The cluster state changed.
    Changed,
    /// The command had no effect, so repeating it is safe.
    Unchanged,
}

/// The log index and timestamp of the entry being applied. The timestamp is for display only.
#[derive(Clone, Copy)]
pub(crate) struct EntryContext {
    pub(crate) index: u64,
    pub(crate) unix_ms: u64,
}

pub(crate) fn changed(is_changed: bool) -> Applied {
    if is_changed {
        Applied::Changed
    } else {
        Applied::Unchanged
    }
}

/// Appends a history entry, to which the caller adds its facts with [`HistoryEntry::with`] and
/// [`HistoryEntry::by`]. Until [`ClusterState::has_typed_events`], they are decoded from `reason`.
pub(crate) fn record_history<'a>(
    state: &'a mut ClusterState,
    at: EntryContext,
    kind: EventKind,
    member: Option<&MemberName>,
    reason: String,
) -> &'a mut HistoryEntry {
    let excess = state.history.len().saturating_sub(HISTORY_KEPT - 1);
    state.history.drain(..excess);
    let detail = state.has_typed_events().then_some(Detail::Plain);
    let epoch_state = state.latest_epoch.as_ref();
    state.history.push_mut(HistoryEntry {
        index: at.index,
        at_unix_ms: at.unix_ms,
        epoch: epoch_state.map_or(Epoch::NONE, |epoch_state| epoch_state.epoch),
        what: kind,
        member: member.cloned(),
        timeline: epoch_state.map(|epoch_state| epoch_state.timeline),
        lsn: epoch_state.map(|epoch_state| epoch_state.fork.unwrap_or(epoch_state.start)),
        reason,
        by: None,
        outage_ms: None,
        detail,
    })
}

/// Appends a history entry with its actor. Only for commands of feature version 4 and later.
pub(crate) fn record_action<'a>(
    state: &'a mut ClusterState,
    at: EntryContext,
    kind: EventKind,
    by: Option<&str>,
    reason: String,
) -> &'a mut HistoryEntry {
    let entry = record_history(state, at, kind, None, reason);
    entry.by = by.map(str::to_owned);
    entry
}

pub(crate) fn member_mut<'a>(
    state: &'a mut ClusterState,
    name: &MemberName,
) -> Result<&'a mut Member, Rejected> {
    state
        .members
        .get_mut(name)
        .ok_or_else(|| Rejected::UnknownMember(name.clone()))
}

/// Checks that `name` is a member that runs PostgreSQL.
pub(crate) fn require_database(state: &ClusterState, name: &MemberName) -> Result<(), Rejected> {
    match state.members.get(name).map(|member| member.kind) {
        None => Err(Rejected::UnknownMember(name.clone())),
        Some(MemberKind::Witness) => Err(Rejected::Refused(format!(
            "{name} is a witness: it has no PostgreSQL"
        ))),
        Some(MemberKind::Database) => Ok(()),
    }
}

/// The latest epoch's state, provided that it is `epoch`.
pub(crate) fn epoch_state_mut(
    state: &mut ClusterState,
    epoch: Epoch,
) -> Result<&mut EpochState, Rejected> {
    let current = state.epoch();
    match &mut state.latest_epoch {
        Some(epoch_state) if epoch_state.epoch == epoch => Ok(epoch_state),
        Some(_) | None => Err(Rejected::WrongEpoch {
            given: epoch,
            due: current,
        }),
    }
}

pub(crate) fn require_granted(epoch_state: &EpochState) -> Result<(), Rejected> {
    if epoch_state.phase == Phase::Granted {
        return Ok(());
    }
    Err(Rejected::WrongPhase {
        epoch: epoch_state.epoch,
        phase: epoch_state.phase.to_string(),
        needed: "granted",
    })
}
