//! The leader rule that keeps the pairing current, and the reasons why it cannot.

use super::{other, propose_site};
use crate::cluster::reason::Reason;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::sites::commands::SiteCommand;

/// Updates the pairing from the other site's report.
pub(super) fn follow_location(view: &ClusterView) -> Option<Verdict> {
    let (site, other) = (&view.state.site, other(view)?);
    let current = site.pairing.as_ref()?;
    // A changed pairing discards the latest report, which a change of roles depends on.
    if site.is_changing_role() || site.confirmation().is_some() || other.is_changing_role {
        return None;
    }
    let pairing = current.following(other.location.as_ref()?, other.version).0;
    (pairing != *current).then(|| {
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
    let location = other.location.as_ref();
    location.map_or_default(|location| pairing.following(location, other.version).1)
}
