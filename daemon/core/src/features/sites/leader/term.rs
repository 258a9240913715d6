//! Leader rules that react to the paired site's report.

use std::time::Duration;

use super::continuity::record_settings;
use super::database::follow_upgrade;
use super::location::follow_location;
use super::readiness::{most_wal, takeover_obstacle};
use super::{other, propose_site};
use crate::base::Phase;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::sites::commands::SiteCommand;
use crate::features::sites::state::{Offer, SiteReport};

/// A new leader waits this long for its members' reports before it refuses an offer.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the other site knows this site's term and has no primary left.
pub(super) fn is_fenced(view: &ClusterView, other: &SiteReport) -> bool {
    other.term == view.state.site.term && other.is_fenced
}

/// Adopts a higher term, answers an offer, and records when this passive site is fenced.
pub fn follow_term(view: &ClusterView) -> Verdict {
    let (state, site) = (view.state, &view.state.site);
    let Some(pairing) = &site.pairing else {
        return Verdict::Pass;
    };
    if let Some(other) = other(view) {
        if other.term > site.term {
            let text = format!("{} began term {}", pairing.other_name, other.term.number);
            let adopt = SiteCommand::AdoptTerm(other.term.clone());
            return propose_site(adopt, Reason::SiteSuperseded(text));
        }
        let is_open = |offer: &&Offer| {
            offer.term == site.term && !site.owns_term() && offer.sequence > site.refused_offers
        };
        if let Some(offer) = other.offer.as_ref().filter(is_open) {
            return answer(view, offer);
        }
    }
    let is_stopped = state
        .latest_epoch
        .as_ref()
        .is_none_or(|epoch| match epoch.phase {
            Phase::Granted => false,
            Phase::Revoked => view.lease_waited_out,
            Phase::Released => true,
        });
    if state.settings.standby_cluster.is_some() && is_stopped && !site.is_fenced {
        let (term, text) = (site.term.clone(), "this site has no primary".to_owned());
        return propose_site(SiteCommand::Fenced { term }, Reason::SiteUpdated(text));
    }
    Verdict::Pass
}

fn answer(view: &ClusterView, offer: &Offer) -> Verdict {
    let has_end = most_wal(view).is_some_and(|end| end.includes(offer.end));
    let obstacle = match takeover_obstacle(view) {
        _ if offer.is_withdrawn => "the other site withdrew its offer".to_owned(),
        Some(obstacle) => format!("this site cannot take over: {obstacle}"),
        // A member's report may be late. The other site withdraws its offer after a timeout.
        None if !has_end => {
            let text = format!("no reachable member has all WAL up to {}", offer.end);
            return Verdict::Wait(Reason::SitePromotion(text));
        }
        None => {
            let text = format!("the other site stopped at {}", offer.end);
            let accept = SiteCommand::AcceptOffer(offer.clone());
            return propose_site(accept, Reason::SitePromotion(text));
        }
    };
    if !offer.is_withdrawn && view.leading_for < REPORTS_TIMEOUT {
        return Verdict::Wait(Reason::SitePromotion(obstacle));
    }
    let refuse = SiteCommand::RefuseOffer(offer.clone());
    propose_site(refuse, Reason::SiteOfferRefused(obstacle))
}

/// Records where the other site is, that a lost one has rejoined, and the settings of an active one.
pub fn record_other_site(view: &ClusterView) -> Verdict {
    if let Some(verdict) = follow_location(view) {
        return verdict;
    }
    let (state, site) = (view.state, &view.state.site);
    let Some(other) = other(view).filter(|other| other.term == site.term) else {
        return Verdict::Pass;
    };
    let is_active = state.settings.standby_cluster.is_none();
    if is_active && site.is_other_lost && site.promotion.is_none() && other.is_fenced {
        let (term, text) = (site.term.clone(), "the other site follows this one");
        let rejoined = SiteCommand::OtherRejoined { term };
        return propose_site(rejoined, Reason::SiteUpdated(text.to_owned()));
    }
    if is_active || other.is_passive {
        return Verdict::Pass;
    }
    follow_upgrade(view, other)
        .or_else(|| record_settings(view, other))
        .unwrap_or(Verdict::Pass)
}
