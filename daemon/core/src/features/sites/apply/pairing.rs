//! Commands that create, update and remove the pairing of two sites.

use super::role::{BY_CLUSTER, refused, require_pairing, set_source, set_term, stale};
use crate::base::{Rejected, TimelineId, slot};
use crate::cluster::context::{Applied, EntryContext, changed, record_action};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::sites::state::{Pairing, SiteTerm};

pub(super) fn pair(
    state: &mut ClusterState,
    at: EntryContext,
    pairing: &Pairing,
    (term, highest_timeline): (&SiteTerm, TimelineId),
    by: &str,
) -> Result<Applied, Rejected> {
    let site = &state.site;
    let current = site.pairing.as_ref();
    if current == Some(pairing) {
        return Ok(Applied::Unchanged);
    }
    if site.is_changing_role() || site.confirmation().is_some() {
        return refused("a site switchover, demotion or handoff is in progress");
    }
    if slot::name_problem(&pairing.slot).is_some() {
        return refused(&format!("invalid slot name `{}`", pairing.slot));
    }
    let is_active = state.settings.standby_cluster.is_none();
    let is_same_pair = current.is_some_and(|current| {
        (&current.id, current.side, &current.slot) == (&pairing.id, pairing.side, &pairing.slot)
    });
    if let Some(current) = current.filter(|_| !is_same_pair) {
        return refused(&format!(
            "this cluster is paired with {}; run `clusterctl site unpair` first",
            current.other_name
        ));
    }
    if !is_same_pair {
        if is_active != (term.active == pairing.side) {
            return refused("exactly one of the two clusters must be a standby cluster");
        }
        set_term(state, term.clone());
        (state.site.is_fenced, state.site.is_other_lost) = (false, false);
    }
    state.site.pairing = Some(pairing.clone());
    // The reports of a rebuilt site have lower versions.
    state.site.other_settings = None;
    reserve(state, highest_timeline);
    let source = (!is_active).then(|| pairing.other_postgres.clone());
    set_source(state, at, source, !state.site.is_other_lost, by);
    let text = format!("paired with {}", pairing.other_name);
    record_action(state, at, EventKind::SitePaired, Some(by), text);
    Ok(Applied::Changed)
}

pub(super) fn update(
    state: &mut ClusterState,
    at: EntryContext,
    revision: u64,
    pairing: &Pairing,
) -> Result<Applied, Rejected> {
    let old = require_pairing(state)?;
    if state.site.revision != revision {
        return stale();
    }
    // A key rotation does not change the revision.
    let new = Pairing {
        other_key: old.other_key.clone(),
        ..pairing.clone()
    };
    let changes = [
        (old.other_peers != new.other_peers, "peers"),
        (old.other_postgres != new.other_postgres, "servers"),
        (old.other_networks != new.other_networks, "networks"),
        (old.other_cas != new.other_cas, "CAs"),
    ];
    let changes: Vec<&str> = changes.iter().filter(|it| it.0).map(|it| it.1).collect();
    if !changes.is_empty() {
        let text = format!("{} has changed its {}", old.other_name, changes.join(", "));
        record_action(state, at, EventKind::SitePaired, None, text);
    }
    if state.settings.standby_cluster.as_ref() == Some(&old.other_postgres) {
        let source = Some(new.other_postgres.clone());
        set_source(state, at, source, false, BY_CLUSTER);
    }
    state.site.pairing = Some(new);
    Ok(changed(state.site.pairing != Some(old)))
}

pub(super) fn unpair(
    state: &mut ClusterState,
    at: EntryContext,
    by: &str,
) -> Result<Applied, Rejected> {
    let pairing = require_pairing(state)?;
    if state.site.open_demotion().is_some() {
        return refused("this site is being demoted; see `clusterctl site status`");
    }
    let source = state.settings.standby_cluster.clone();
    set_source(state, at, source, false, by);
    set_term(state, SiteTerm::default());
    let site = &mut state.site;
    (site.pairing, site.demotion, site.other_settings) = (None, None, None);
    (site.is_fenced, site.is_other_lost, site.other_database) = (false, false, None);
    let text = format!("no longer paired with {}", pairing.other_name);
    record_action(state, at, EventKind::SiteUnpaired, Some(by), text);
    Ok(Applied::Changed)
}

pub(super) fn reserve(state: &mut ClusterState, highest: TimelineId) -> Applied {
    let before = state.site.reserved_timeline;
    state.site.reserved_timeline = before.max(Some(highest));
    changed(state.site.reserved_timeline != before)
}

pub(super) fn confirm_active(
    state: &mut ClusterState,
    at: EntryContext,
    by: &str,
) -> Result<Applied, Rejected> {
    let pairing = require_pairing(state)?;
    if state.settings.standby_cluster.is_some() {
        return refused("this site is passive (see `clusterctl handoff` to promote it)");
    }
    if state.granted().is_some_and(|epoch| epoch.is_activated) {
        return refused("this site already has a primary");
    }
    state.site.opens_without_asking = true;
    let text = format!("opens for writes without asking {}", pairing.other_name);
    record_action(state, at, EventKind::SiteConfirmed, Some(by), text);
    Ok(Applied::Changed)
}
