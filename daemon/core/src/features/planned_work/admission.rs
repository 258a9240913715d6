//! Why an operator's request is refused, before it is recorded, while members are down.

use super::leader::rolling_restart;
use super::spare;
use super::state::request::RequestKind;
use crate::base::MemberName;
use crate::cluster::view::ClusterView;
use crate::features::membership::absent::Absent;

/// Why the request could only wait for the members that are `down`, or would be unsafe without them.
pub fn request(view: &ClusterView, kind: &RequestKind, down: &Absent) -> Option<String> {
    if let Some(name) = kind.named_member().filter(|name| down.contains(name)) {
        return Some(format!(
            "{name} is unreachable; start clusterd on its host first"
        ));
    }
    let holder = view.state.granted().map(|it| &it.holder);
    let lacks_primary = !down.is_empty()
        && view.state.settings.standby_cluster.is_none()
        && holder.is_none_or(|holder| down.contains(holder));
    match kind {
        RequestKind::Switchover { .. } | RequestKind::RestartPending if lacks_primary => Some(
            format!("there is no primary, and {down} (see `clusterctl status`)"),
        ),
        RequestKind::Switchover { .. } => spare::lacks_candidate(view, holder?, down)
            .then(|| format!("no standby can take over while {down}")),
        RequestKind::RestartPending => rolling_restart::obstacle(view, down),
        RequestKind::Failover { .. }
        | RequestKind::Restart { .. }
        | RequestKind::Reload { .. }
        | RequestKind::Reinit { .. } => None,
    }
}

/// Why this standby cannot become safe to stop. An extension takes nothing more out of service.
pub fn maintenance(view: &ClusterView, name: &MemberName, down: &Absent) -> Option<String> {
    let state = view.state;
    let holder = state.granted().map(|it| &it.holder);
    let is_in_service = !down.contains(name) && !state.maintenance.contains_key(name);
    let risk = if down.is_empty() || !is_in_service || holder == Some(name) {
        return None;
    } else if !down.leaves_quorum(view, Some(name)) {
        "leave no quorum, which stops all writes"
    } else if holder.is_some() && spare::stands_in(view, name, down) {
        "leave too few synchronous standbys"
    } else {
        return None;
    };
    Some(format!(
        "{down}, so stopping {name} would {risk}; use --force to proceed anyway"
    ))
}
