//! The changes of state and settings that every change of a site's role shares.

use crate::base::remote_primary::RemotePrimary;
use crate::base::{Rejected, RequestId};
use crate::cluster::context::EntryContext;
use crate::cluster::state::ClusterState;
use crate::features::settings::apply::store_revision;
use crate::features::sites::state::{Pairing, Promotion, SiteTerm};
use crate::features::slots::state::PermanentSlot;

/// The actor of changes that no operator of this site requested.
pub(super) const BY_CLUSTER: &str = "cluster";

pub(super) fn refused<T>(text: &str) -> Result<T, Rejected> {
    Err(Rejected::Refused(text.to_owned()))
}

/// The command was decided on an earlier state.
pub(super) fn stale<T>() -> Result<T, Rejected> {
    Err(Rejected::InvalidState(
        "stale command: the state of the site has changed".to_owned(),
    ))
}

pub(super) fn require_pairing(state: &ClusterState) -> Result<Pairing, Rejected> {
    match &state.site.pairing {
        Some(pairing) => Ok(pairing.clone()),
        None => {
            refused("this cluster is not paired with another site (see `clusterctl site pair`)")
        }
    }
}

/// The cluster that this standby cluster follows.
pub(super) fn require_passive(state: &ClusterState) -> Result<RemotePrimary, Rejected> {
    match &state.settings.standby_cluster {
        None => refused("this site is active: it is not a standby cluster"),
        Some(_) if state.system_identifier.is_none() => {
            refused("this site has not copied the data of the active site yet")
        }
        Some(_) if state.granted().is_some() => {
            refused("the primary of this site is still shutting down; try again in a few seconds")
        }
        Some(source) => Ok(source.clone()),
    }
}

/// Sets `standby_cluster`. The slot for the paired site exists only while this site is active and
/// `keeps_slot`, because nothing would advance it otherwise.
pub(super) fn set_source(
    state: &mut ClusterState,
    at: EntryContext,
    source: Option<RemotePrimary>,
    keeps_slot: bool,
    by: &str,
) {
    let mut next = state.settings.clone();
    if let Some(pairing) = &state.site.pairing {
        if source.is_none() && keeps_slot {
            next.slots
                .insert(pairing.slot.clone(), PermanentSlot::Physical);
        } else {
            next.slots.remove(&pairing.slot);
        }
    }
    if source.is_none() {
        (state.site.is_fenced, state.site.other_database) = (false, None);
    }
    next.standby_cluster = source;
    store_revision(state, at, next, by);
}

/// Makes this site follow `source`, and ends whatever would make it active.
pub(super) fn become_passive(
    state: &mut ClusterState,
    at: EntryContext,
    source: RemotePrimary,
    by: &str,
) {
    let site = &mut state.site;
    (site.promotion, site.handoff) = (None, None);
    (site.is_other_lost, site.opens_without_asking) = (false, false);
    state.fast_forward = None;
    set_source(state, at, Some(source), false, by);
}

/// Lets the members of this standby cluster seal and one of them be promoted.
pub(super) fn become_active(
    state: &mut ClusterState,
    at: EntryContext,
    promotion: Promotion,
    keeps_slot: bool,
    by: &str,
) {
    state.site.promotion = Some(promotion);
    set_source(state, at, None, keeps_slot, by);
}

pub(super) fn set_term(state: &mut ClusterState, term: SiteTerm) {
    state.site.term = term;
    (state.site.refused_offers, state.site.outage_ms) = (0, None);
}

/// Begins a term of this site without the consent of the other, which is fenced when it learns of it.
pub(super) fn claim_term(state: &mut ClusterState, id: &RequestId) {
    let site = &state.site;
    let Some(pairing) = &site.pairing else {
        return;
    };
    // After its own demotion, the other site may have begun the next term unnoticed.
    let skipped = u64::from(site.owns_term());
    let term = SiteTerm {
        number: site.term.number + 1 + skipped,
        id: id.0.clone(),
        active: pairing.side,
    };
    set_term(state, term);
    state.site.is_other_lost = true;
    // The final position of an earlier term must not be published for this one.
    if let Some(demotion) = &mut state.site.demotion {
        demotion.forget_end();
    }
}
