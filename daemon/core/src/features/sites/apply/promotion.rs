//! Commands that begin a site term, and those that follow from the other site's term.

use super::demotion;
use super::role::{
    BY_CLUSTER, become_active, become_passive, claim_term, refused, require_pairing,
    require_passive, set_source, set_term, stale,
};
use crate::base::{Rejected, RequestId, WalEnd};
use crate::cluster::context::{Applied, EntryContext, changed, record_action};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;
use crate::features::sites::state::{DemotionStage, Offer, Promotion, SiteTerm};

/// Checks that the offer is the other site's, for the current term, and not yet refused.
fn require_open_offer(state: &ClusterState, offer: &Offer) -> Result<(), Rejected> {
    let site = &state.site;
    if offer.term != site.term || site.owns_term() || offer.sequence <= site.refused_offers {
        return stale();
    }
    Ok(())
}

pub(super) fn accept(
    state: &mut ClusterState,
    at: EntryContext,
    offer: &Offer,
) -> Result<Applied, Rejected> {
    let pairing = require_pairing(state)?;
    let source = require_passive(state)?;
    require_open_offer(state, offer)?;
    // A stopped site grants no epoch, so neither site would have a primary.
    if state.shutdown.is_some() {
        return Err(Rejected::Refused("this site is stopped".to_owned()));
    }
    let term = SiteTerm {
        number: offer.term.number + 1,
        id: offer.id.0.clone(),
        active: pairing.side,
    };
    set_term(state, term);
    state.site.handoff = None;
    let promotion = Promotion {
        id: offer.id.clone(),
        required: Some(offer.end),
        source,
        is_other_fenced: true,
    };
    become_active(state, at, promotion, true, &offer.by);
    let text = format!(
        "site switchover from {}, which stopped at {}",
        pairing.other_name, offer.end
    );
    record_action(state, at, EventKind::SitePromotion, Some(&offer.by), text)
        .with(Detail::SiteSwitchover);
    Ok(Applied::Changed)
}

pub(super) fn refuse(state: &mut ClusterState, offer: &Offer) -> Result<Applied, Rejected> {
    require_pairing(state)?;
    require_open_offer(state, offer)?;
    state.site.refused_offers = offer.sequence;
    Ok(Applied::Changed)
}

pub(super) fn force(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    required: Option<WalEnd>,
    by: &str,
) -> Result<Applied, Rejected> {
    let pairing = require_pairing(state)?;
    if state.site.term.id == id.0 {
        return Ok(Applied::Unchanged);
    }
    let source = require_passive(state)?;
    if state.site.handoff.is_some() {
        return refused("a handoff is in progress; continue it (see `clusterctl handoff status`)");
    }
    demotion::fail(state, at, "an operator promoted this site again");
    claim_term(state, id);
    let promotion = Promotion {
        id: id.clone(),
        required,
        source,
        is_other_fenced: false,
    };
    become_active(state, at, promotion, true, by);
    let mut text = format!("promoted in place of {}", pairing.other_name);
    let mut detail = Detail::Plain;
    if required.is_some() && state.tracks_promotions() {
        text += "; data loss: none";
        detail = Detail::Lossless;
    }
    record_action(state, at, EventKind::SitePromotion, Some(by), text).with(detail);
    Ok(Applied::Changed)
}

pub(super) fn adopt_term(
    state: &mut ClusterState,
    at: EntryContext,
    term: &SiteTerm,
) -> Result<Applied, Rejected> {
    let pairing = require_pairing(state)?;
    if *term <= state.site.term {
        return Ok(Applied::Unchanged);
    }
    set_term(state, term.clone());
    if term.active == pairing.side {
        return Ok(Applied::Changed);
    }
    let open = state.site.open_demotion();
    let accepted = open.filter(|demotion| demotion.id.0 == term.id);
    if let Some(&DemotionStage::Offered { end, .. }) = accepted.map(|demotion| &demotion.stage) {
        demotion::complete(state, at, Some(end));
        return Ok(Applied::Changed);
    }
    let text = format!("{} was promoted in place of this site", pairing.other_name);
    demotion::fail(state, at, &text);
    let source = state.settings.standby_cluster.clone();
    let source = source.unwrap_or(pairing.other_postgres);
    become_passive(state, at, source, BY_CLUSTER);
    record_action(state, at, EventKind::SiteSuperseded, None, text);
    Ok(Applied::Changed)
}

pub(super) fn fenced(state: &mut ClusterState, term: &SiteTerm) -> Result<Applied, Rejected> {
    let is_passive = state.settings.standby_cluster.is_some();
    if state.site.term != *term || !is_passive || state.granted().is_some() {
        return stale();
    }
    Ok(changed(!std::mem::replace(&mut state.site.is_fenced, true)))
}

pub(super) fn other_rejoined(
    state: &mut ClusterState,
    at: EntryContext,
    term: &SiteTerm,
) -> Result<Applied, Rejected> {
    let pairing = require_pairing(state)?;
    let site = &state.site;
    if site.term != *term || !site.is_other_lost || state.settings.standby_cluster.is_some() {
        return stale();
    }
    state.site.is_other_lost = false;
    set_source(state, at, None, true, BY_CLUSTER);
    let text = format!("{} is now the passive site", pairing.other_name);
    record_action(state, at, EventKind::SiteRejoined, None, text);
    Ok(Applied::Changed)
}
