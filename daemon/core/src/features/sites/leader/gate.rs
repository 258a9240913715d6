//! The conditions that sites add to the grant and the activation of an epoch.

use std::time::Duration;

use super::other;
use super::term::is_fenced;
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::state::ClusterState;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::sites::state::{Contact, SiteView};

/// A site that has had no primary for this long may have been replaced, and must ask the other site
/// before it opens. A local failover is faster, so it does not depend on the other site.
pub const RETURNING_AFTER: Duration = Duration::from_secs(60);

/// Delays the activation of an epoch like a grant. The site may have been lost and replaced between
/// the two.
pub(crate) fn hold_opening(view: &ClusterView, verdict: Verdict) -> Verdict {
    let is_activation = matches!(&verdict, Verdict::Propose(command, _)
        if matches!(**command, Command::Activate { .. }));
    if !is_activation || view.state.activated_quorum().is_some() {
        return verdict;
    }
    awaited(view).map_or(verdict, Verdict::Wait)
}

/// Why no epoch may be granted now.
pub(crate) fn awaited(view: &ClusterView) -> Option<Reason> {
    let site = &view.state.site;
    if site.stops_primary() {
        return Some(Reason::SiteDemotion("no primary is chosen".to_owned()));
    }
    let name = site.pairing.as_ref()?.other_name.to_string();
    let other = other(view);
    if other.is_some_and(|other| other.term > site.term) {
        return Some(Reason::SiteSuperseded(name));
    }
    let is_unknown = view.site.contact == Contact::Unknown;
    match (other, &site.promotion) {
        (Some(other), Some(promotion)) if !promotion.is_other_fenced && !is_fenced(view, other) => {
            Some(Reason::SiteFencing(name))
        }
        (Some(_), _) => None,
        (None, None) if had_recent_primary(&view.site) => None,
        (None, _) if is_unknown => Some(Reason::SiteUnconfirmed(name)),
        (None, Some(promotion)) if promotion.is_other_fenced => None,
        (None, _) if site.opens_without_asking || site.is_other_lost => None,
        (None, _) => Some(Reason::SiteUnconfirmed(name)),
    }
}

fn had_recent_primary(site: &SiteView) -> bool {
    site.without_primary_for
        .is_some_and(|time| time < RETURNING_AFTER)
}

/// Whether the leader may renew a lease, which resumes a suspended primary. A leader that has just
/// started first asks the other site. It need not get an answer, because a suspension is short.
pub fn may_renew(state: &ClusterState, site: &SiteView) -> bool {
    let Some(pairing) = &state.site.pairing else {
        return true;
    };
    had_recent_primary(site)
        || match site.contact {
            Contact::Unknown => false,
            Contact::Unreachable => true,
            Contact::Report(other) => other.pairing != pairing.id || other.term <= state.site.term,
        }
}
