//! Commands for standby clusters: choosing the standby leader and resetting the timeline ledger.

use crate::base::{Ledger, MemberName, Rejected, TimelineId};
use crate::cluster::context::{Applied, EntryContext, record_history, require_database};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;

/// Makes `member` the standby leader, which streams from the remote primary.
pub(crate) fn set_leader(
    state: &mut ClusterState,
    at: EntryContext,
    member: &MemberName,
    reason: &str,
) -> Result<Applied, Rejected> {
    require_database(state, member)?;
    if state.settings.standby_cluster.is_none() {
        return Err(Rejected::InvalidState(
            "this is not a standby cluster".to_owned(),
        ));
    }
    if state.standby_leader.as_ref() == Some(member) {
        return Ok(Applied::Unchanged);
    }
    state.standby_leader = Some(member.clone());
    record_history(
        state,
        at,
        EventKind::StandbyLeader,
        Some(member),
        reason.to_owned(),
    );
    Ok(Applied::Changed)
}

/// Resets the ledger to `timeline`, for data that comes from the remote cluster or is the initial
/// data directory. This cluster's earlier timelines and sync quorums no longer apply.
pub(crate) fn reset_ledger(
    state: &mut ClusterState,
    at: EntryContext,
    timeline: TimelineId,
) -> Result<Applied, Rejected> {
    let is_foreign = state.standby_leader.is_some();
    if !is_foreign && !state.awaits_first_grant() || state.granted().is_some() {
        return Err(Rejected::InvalidState(
            "cannot reset the timeline ledger: the data comes from this cluster's own primary"
                .to_owned(),
        ));
    }
    let empty_ledger = Ledger {
        base: timeline,
        entries: Vec::new(),
    };
    if state.ledger == empty_ledger {
        return Ok(Applied::Unchanged);
    }
    state.ledger = empty_ledger;
    state.live_quorums.clear();
    (state.lineage, state.fast_forward) = (None, None);
    let text = if is_foreign {
        format!("continues from timeline {timeline} of the remote cluster")
    } else {
        format!("starts on timeline {timeline}")
    };
    record_history(state, at, EventKind::Timeline, None, text);
    Ok(Applied::Changed)
}

/// Checks that this cluster may have a primary, which a standby cluster may not.
pub(crate) fn check_own_primary(state: &ClusterState) -> Result<(), Rejected> {
    let Some(remote) = &state.settings.standby_cluster else {
        return Ok(());
    };
    let planned = match &state.site.pairing {
        Some(pairing) => format!("run `clusterctl site switchover` on {}", pairing.other_name),
        None => "pair the sites and run `clusterctl site switchover` on the active one".to_owned(),
    };
    Err(Rejected::Refused(format!(
        "this is a standby cluster of {remote} and has no primary; to make this site active \
         without losing data, {planned}; to move the standby leader, run `clusterctl maintenance \
         on MEMBER`"
    )))
}

/// Checks that this site is not being demoted.
pub(crate) fn check_no_demotion(state: &ClusterState) -> Result<(), Rejected> {
    match state.site.open_demotion() {
        None => Ok(()),
        Some(_) => Err(Rejected::Refused(
            "this site is being demoted; wait for that to finish or run `clusterctl cancel demotion`"
                .to_owned(),
        )),
    }
}

/// Why the cluster cannot become a standby cluster now, as `key: message`.
pub(crate) fn problem(
    state: &ClusterState,
    next: &crate::features::settings::values::Settings,
) -> Option<String> {
    let becomes_standby =
        next.standby_cluster.is_some() && state.settings.standby_cluster.is_none();
    if !becomes_standby || state.system_identifier.is_none() {
        return None;
    }
    let is_busy = state.moving_request().is_some()
        || state
            .restore
            .as_ref()
            .is_some_and(|restore| restore.is_open());
    let reason = match state.granted() {
        None => "there is no primary to demote cleanly (see `clusterctl status`)",
        Some(_) if is_busy => {
            "a switchover, failover or restore is in progress (wait for it to finish)"
        }
        Some(_) => return None,
    };
    Some(format!("standby_cluster: {reason}"))
}
