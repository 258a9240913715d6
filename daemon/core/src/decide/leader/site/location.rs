//! The leader rule that keeps the pairing current, and the reasons why it cannot.

use super::other;
use super::propose_site;
use crate::change::command::SiteCommand;
use crate::change::feature;
use crate::decide::reason::Reason;
use crate::decide::verdict::Verdict;
use crate::model::cluster::view::ClusterView;
use crate::model::site::{Location, Tracking};

/// Updates the pairing from the other site's report.
pub(super) fn follow_location(view: &ClusterView) -> Option<Verdict> {
    let (state, site, other) = (view.state, &view.state.site, other(view)?);
    let current = site.pairing.as_ref()?;
    // A changed pairing discards the latest report, which a change of roles depends on.
    if site.is_changing_role() || site.confirmation().is_some() || other.is_changing_role {
        return None;
    }
    let pairing = match &other.location {
        Some(location) => current.following(location, other.version).0,
        None => {
            let mut pairing = current.clone();
            pairing.tracking.get_or_insert_with(|| Tracking {
                own_endpoints: Location::of(state).endpoints(),
                ..Tracking::default()
            });
            pairing
        }
    };
    let is_supported = || feature::check(feature::SITE_CONTINUITY, state, view.reports).is_ok();
    (pairing != *current && is_supported()).then(|| {
        let (revision, text) = (site.revision, "the location of the other site".to_owned());
        let update = SiteCommand::UpdatePairing { revision, pairing };
        propose_site(update, Reason::SiteUpdated(text))
    })
}

/// What is outdated in the pair and will stay so until an operator repeats `site pair`.
pub fn stale_pairing(view: &ClusterView) -> Vec<String> {
    let (Some(pairing), Some(other)) = (&view.state.site.pairing, other(view)) else {
        return Vec::new();
    };
    if let Some(location) = &other.location {
        return pairing.following(location, other.version).1;
    }
    let known = pairing.tracking.as_ref().map(|it| &it.own_endpoints);
    let Some(known) = known.filter(|known| !known.is_empty()) else {
        return Vec::new();
    };
    let mut new = Location::of(view.state).endpoints();
    new.retain(|address| !known.contains(address));
    let (name, list) = (&pairing.other_name, new.join(", "));
    let text = format!("{name} runs an earlier release and does not know {list}");
    Vec::from_iter((!new.is_empty()).then_some(text))
}
