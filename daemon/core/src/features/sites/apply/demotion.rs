//! Commands that take an active site through a planned demotion.

use super::role::{become_active, become_passive, refused, require_pairing, stale};
use crate::base::remote_primary::RemotePrimary;
use crate::base::{Rejected, RequestId, WalEnd};
use crate::cluster::context::{Applied, EntryContext, record_action};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;
use crate::features::restore::state::Restore;
use crate::features::sites::state::{Demotion, DemotionStage, Promotion};

pub(super) fn begin(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    (to, is_switchover): (&RemotePrimary, bool),
    by: &str,
) -> Result<Applied, Rejected> {
    let previous = state.site.demotion.as_ref();
    if previous.is_some_and(|previous| previous.id == *id) {
        return Ok(Applied::Unchanged);
    }
    if is_switchover {
        require_pairing(state)?;
    }
    if let Some(source) = &state.settings.standby_cluster {
        return refused(&format!("this is already a standby cluster of {source}"));
    }
    if state.site.is_changing_role() {
        return refused("the role of this site is already changing (see `clusterctl site status`)");
    }
    if !state.granted().is_some_and(|epoch| epoch.is_activated) {
        return refused("there is no primary to demote cleanly (see `clusterctl status`)");
    }
    if state.moving_request().is_some() || state.restore.as_ref().is_some_and(Restore::is_open) {
        return refused("a switchover, failover or restore is in progress (wait for it to finish)");
    }
    state.site.demotion = Some(Demotion {
        id: id.clone(),
        sequence: previous.map_or(0, |previous| previous.sequence) + 1,
        by: by.to_owned(),
        at_unix_ms: at.unix_ms,
        to: to.clone(),
        is_switchover,
        stage: DemotionStage::Preparing,
    });
    let (text, detail) = if is_switchover {
        (format!("site switchover to {to}"), Detail::SiteSwitchover)
    } else {
        (
            format!("demotion to a standby cluster of {to}"),
            Detail::Plain,
        )
    };
    record_action(state, at, EventKind::SiteDemotion, Some(by), text).with(detail);
    Ok(Applied::Changed)
}

fn open(state: &ClusterState, id: &RequestId) -> Result<Demotion, Rejected> {
    match state.site.open_demotion() {
        Some(demotion) if demotion.id == *id => Ok(demotion.clone()),
        _ => refused("no site switchover or demotion with this id is in progress"),
    }
}

fn set_stage(state: &mut ClusterState, stage: DemotionStage) -> Applied {
    if let Some(demotion) = &mut state.site.demotion {
        demotion.stage = stage;
    }
    Applied::Changed
}

pub(super) fn stop_primary(state: &mut ClusterState, id: &RequestId) -> Result<Applied, Rejected> {
    if open(state, id)?.stage != DemotionStage::Preparing || state.activated_quorum().is_none() {
        return stale();
    }
    Ok(set_stage(state, DemotionStage::Stopping))
}

pub(super) fn record_end(
    state: &mut ClusterState,
    id: &RequestId,
    end: WalEnd,
) -> Result<Applied, Rejected> {
    if open(state, id)?.stage != DemotionStage::Stopping || state.granted().is_some() {
        return stale();
    }
    Ok(set_stage(state, DemotionStage::Stopped { end }))
}

pub(super) fn demote(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
) -> Result<Applied, Rejected> {
    let demotion = open(state, id)?;
    let end = match demotion.stage {
        DemotionStage::Stopped { end } => Some(end),
        DemotionStage::Preparing if !demotion.is_switchover => None,
        _ => return stale(),
    };
    become_passive(state, at, demotion.to, &demotion.by);
    state.site.is_fenced = end.is_some();
    match end.filter(|_| demotion.is_switchover) {
        Some(end) => {
            let withdrawn = None;
            set_stage(state, DemotionStage::Offered { end, withdrawn });
        }
        None => complete(state, at, end),
    }
    Ok(Applied::Changed)
}

pub(super) fn force(
    state: &mut ClusterState,
    at: EntryContext,
    to: &RemotePrimary,
    by: &str,
) -> Result<Applied, Rejected> {
    if state.settings.standby_cluster.is_some() {
        return Ok(Applied::Unchanged);
    }
    if state.restore.as_ref().is_some_and(Restore::is_open) {
        return refused("a restore is in progress (confirm or undo it first)");
    }
    fail(state, at, "replaced by a forced demotion");
    state
        .site
        .demotion
        .iter_mut()
        .for_each(Demotion::forget_end);
    become_passive(state, at, to.clone(), by);
    let text = format!("forced: {to} may lack the latest commits");
    record_action(state, at, EventKind::SiteDemoted, Some(by), text);
    Ok(Applied::Changed)
}

/// Ends the open demotion successfully.
pub(super) fn complete(state: &mut ClusterState, at: EntryContext, end: Option<WalEnd>) {
    set_stage(state, DemotionStage::Completed { end });
    let text = match end {
        Some(end) => format!("the other site has all WAL up to the final position, {end}"),
        None => "the other site is already active; diverged data is kept".to_owned(),
    };
    record_action(state, at, EventKind::SiteDemoted, None, text)
        .with(end.map_or(Detail::Plain, |_| Detail::Lossless));
}

/// Ends the open demotion, if there is one, without changing the site's role.
pub(super) fn fail(state: &mut ClusterState, at: EntryContext, cause: &str) {
    if state.site.open_demotion().is_some() {
        let cause = cause.to_owned();
        record_action(
            state,
            at,
            EventKind::SiteDemotionFailed,
            None,
            cause.clone(),
        );
        set_stage(state, DemotionStage::Aborted { cause });
    }
}

pub(super) fn abort(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    cause: &str,
) -> Result<Applied, Rejected> {
    match open(state, id)?.stage {
        DemotionStage::Offered {
            withdrawn: Some(_), ..
        } => Ok(Applied::Unchanged),
        // The other site may have accepted already, so only its refusal makes this one active.
        DemotionStage::Offered { end, .. } => {
            let withdrawn = Some(cause.to_owned());
            Ok(set_stage(state, DemotionStage::Offered { end, withdrawn }))
        }
        _ => {
            fail(state, at, cause);
            Ok(Applied::Changed)
        }
    }
}

pub(super) fn reclaim(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
) -> Result<Applied, Rejected> {
    let demotion = open(state, id)?;
    let DemotionStage::Offered { end, withdrawn } = demotion.stage else {
        return stale();
    };
    let cause = withdrawn.unwrap_or_else(|| "the other site could not take over".to_owned());
    fail(state, at, &cause);
    // A handoff that began while the offer was in doubt would make the site passive again.
    state.site.handoff = None;
    let promotion = Promotion {
        id: demotion.id,
        required: Some(end),
        source: demotion.to,
        is_other_fenced: true,
    };
    become_active(state, at, promotion, true, &demotion.by);
    Ok(Applied::Changed)
}
