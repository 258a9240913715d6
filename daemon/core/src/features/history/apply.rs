//! Records in the history that a member was lost, has returned or was rebooted.

use std::collections::BTreeMap;

use super::commands::PresenceCommand;
use super::entry::{EventKind, HistoryEntry, PRESENCE_KEPT};
use super::state::Presence;
use crate::base::Rejected;
use crate::base::progress::format_duration;
use crate::cluster::context::{Applied, EntryContext, member_mut, record_history};
use crate::cluster::state::ClusterState;

pub(crate) fn apply(
    state: &mut ClusterState,
    at: EntryContext,
    command: &PresenceCommand,
) -> Result<Applied, Rejected> {
    let (PresenceCommand::Lost { member, .. } | PresenceCommand::Seen { member, .. }) = command;
    let node = member_mut(state, member)?.node;
    let before = state.presence_of(member).cloned().unwrap_or(Presence {
        node,
        boot_id: None,
        lost_unix_ms: None,
    });
    let mut now = before.clone();
    match command {
        PresenceCommand::Lost { silent_ms, .. } => {
            let since = at.unix_ms.saturating_sub(*silent_ms);
            now.lost_unix_ms = before.lost_unix_ms.or(Some(since));
        }
        PresenceCommand::Seen { boot_id, .. } => {
            now.lost_unix_ms = None;
            now.boot_id = boot_id.as_ref().or(before.boot_id.as_ref()).cloned();
        }
    }
    if now == before {
        return Ok(Applied::Unchanged);
    }
    if let Some((kind, mut text)) = event(&before, &now, at.unix_ms) {
        if state.maintenance.contains_key(member) {
            text += " (in maintenance)";
        }
        make_room(&mut state.history);
        record_history(state, at, kind, Some(member), text);
    }
    let members = &state.members;
    state.presence.retain(|name, _| members.contains_key(name));
    state.presence.insert(member.clone(), now);
    Ok(Applied::Changed)
}

/// The entry for a change. The first boot that is seen has none. An absence counts only from when a
/// leader began to wait, which is later after a shutdown of all hosts.
fn event(before: &Presence, now: &Presence, unix_ms: u64) -> Option<(EventKind, String)> {
    let age = |since: u64| format_duration(unix_ms.saturating_sub(since));
    if let Some(since) = now.lost_unix_ms {
        let text = format!("has not responded for {}", age(since));
        return Some((EventKind::MemberLost, text));
    }
    let is_rebooted = before.boot_id.is_some() && before.boot_id != now.boot_id;
    match (before.lost_unix_ms.map(age), is_rebooted) {
        (None, false) => None,
        (None, true) => Some((
            EventKind::MemberRebooted,
            "its host was rebooted".to_owned(),
        )),
        (Some(age), false) => Some((
            EventKind::MemberReturned,
            format!("is back after at least {age}"),
        )),
        (Some(age), true) => Some((
            EventKind::MemberRebooted,
            format!("is back after at least {age}; its host was rebooted"),
        )),
    }
}

/// At [`PRESENCE_KEPT`], drops the oldest such entry of the member that has the most. A flapping
/// member then displaces only its own entries.
fn make_room(history: &mut Vec<HistoryEntry>) {
    let mut positions = BTreeMap::<_, Vec<usize>>::new();
    for (position, entry) in history.iter().enumerate() {
        if entry.what.is_presence() {
            positions
                .entry(entry.member.clone())
                .or_default()
                .push(position);
        }
    }
    if positions.values().map(Vec::len).sum::<usize>() < PRESENCE_KEPT {
        return;
    }
    let most = positions.values().max_by_key(|own| own.len());
    if let Some(oldest) = most.and_then(|own| own.first()) {
        history.remove(*oldest);
    }
}
