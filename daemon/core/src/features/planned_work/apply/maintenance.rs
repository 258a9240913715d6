//! Commands for a member's maintenance mode.

use crate::base::{MemberName, Rejected};
use crate::cluster::context::{Applied, EntryContext, record_history, require_database};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;
use crate::features::planned_work::commands::MaintenanceSpec;
use crate::features::planned_work::state::maintenance::Maintenance;

/// Starts maintenance, or changes its end time.
pub(crate) fn begin(
    state: &mut ClusterState,
    at: EntryContext,
    spec: &MaintenanceSpec,
) -> Result<Applied, Rejected> {
    let MaintenanceSpec {
        member,
        until_unix_ms,
        until,
        force,
        by,
    } = spec;
    require_database(state, member)?;
    if state
        .granted()
        .is_some_and(|epoch_state| epoch_state.holder == *member)
    {
        return Err(Rejected::Refused(format!(
            "{member} is the primary: switch over first (`clusterctl switchover --from \
             {member}`)"
        )));
    }
    if let Some(existing) = state.maintenance.get_mut(member) {
        if existing.until_unix_ms == *until_unix_ms && existing.by == *by {
            return Ok(Applied::Unchanged);
        }
        existing.until_unix_ms = *until_unix_ms;
        existing.by.clone_from(by);
    } else {
        if let Some(risk) = lost_redundancy(state, member).filter(|_| !force) {
            return Err(Rejected::Refused(format!(
                "{risk}; use --force to proceed anyway"
            )));
        }
        state.maintenance.insert(
            member.clone(),
            Maintenance {
                by: by.clone(),
                since_unix_ms: at.unix_ms,
                until_unix_ms: *until_unix_ms,
            },
        );
    }
    let text = format!("until {until}, by {by}");
    record_history(state, at, EventKind::Maintenance, Some(member), text).by(by);
    Ok(Applied::Changed)
}

/// Describes the fault tolerance that the cluster would lose without this member, based on tags and
/// settings.
fn lost_redundancy(state: &ClusterState, member: &MemberName) -> Option<String> {
    let holder = state.granted().map(|epoch_state| &epoch_state.holder);
    let others = || {
        let all = state.databases().map(|(name, _)| name);
        all.filter(move |name| *name != member && Some(*name) != holder)
    };
    let mut missed = Vec::new();
    let sync_candidates = others()
        .filter(|standby| state.sync_priority(standby) > 0)
        .count() as u64;
    let k = u64::from(state.settings.wanted_k());
    if state.sync_priority(member) > 0 && sync_candidates < k {
        missed.push(format!(
            "without {member}, only {sync_candidates} of the {k} required synchronous standbys would \
             be available"
        ));
    }
    let promotable = |name: &MemberName| state.tags_of(name).priority() > 0;
    if promotable(member) && !others().any(promotable) {
        missed.push(format!(
            "without {member}, no standby could be promoted if the primary fails"
        ));
    }
    (!missed.is_empty()).then(|| missed.join("; "))
}

/// Ends maintenance.
pub(crate) fn end(
    state: &mut ClusterState,
    at: EntryContext,
    member: &MemberName,
    by: &str,
) -> Result<Applied, Rejected> {
    if !state.members.contains_key(member) {
        return Err(Rejected::UnknownMember(member.clone()));
    }
    if state.maintenance.remove(member).is_none() {
        return Err(Rejected::Refused(format!("{member} is not in maintenance")));
    }
    let kind = EventKind::MaintenanceEnded;
    let entry = record_history(state, at, kind, Some(member), by.to_owned());
    if by == Maintenance::BY_EXPIRY {
        entry.with(Detail::Expired);
    } else {
        entry.by(by);
    }
    Ok(Applied::Changed)
}
