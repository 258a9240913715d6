//! Decides when the loss, the return or the reboot of a member belongs in the history.
//!
//! This is not one of the leader's rules: it is asked only when none of them acts, and changes nothing
//! that they read.

use super::commands::PresenceCommand;
use crate::base::delivery::START_AFTER;
use crate::base::{Member, MemberName};
use crate::cluster::command::Command;
use crate::cluster::feature_version::MEMBER_PRESENCE;
use crate::cluster::view::ClusterView;

/// The next change to record, if there is one.
pub fn presence_change(view: &ClusterView) -> Option<Command> {
    let state = view.state;
    let is_supported = state.security.peers.feature_version >= Some(MEMBER_PRESENCE);
    // A leader that the others cannot call learns nothing from their silence.
    if !is_supported || !view.is_called_by_quorum || state.last_primary.is_some() {
        return None;
    }
    let mut settled = state.members.iter().filter(|(_, it)| it.joining.is_none());
    let change = settled.find_map(|(name, member)| change_of(view, name, member))?;
    Some(Command::RecordPresence(Box::new(change)))
}

fn change_of(view: &ClusterView, name: &MemberName, member: &Member) -> Option<PresenceCommand> {
    let recorded = view.state.presence_of(name);
    let is_lost = recorded.is_some_and(|it| it.lost_unix_ms.is_some());
    if let Some(report) = view.fresh(name) {
        let boot_id = report.health.membership.boot_id.as_ref();
        let is_new = boot_id.is_some() && boot_id != recorded.and_then(|it| it.boot_id.as_ref());
        return (report.node == member.node && (is_lost || is_new)).then(|| {
            PresenceCommand::Seen {
                member: name.clone(),
                boot_id: boot_id.cloned(),
            }
        });
    }
    // As for any lasting problem. This outlasts a blip and a restart of the daemon.
    let silence = view.silent_for(name);
    (!is_lost && silence >= START_AFTER).then(|| PresenceCommand::Lost {
        member: name.clone(),
        silent_ms: u64::try_from(silence.as_millis()).unwrap_or(u64::MAX),
    })
}
