//! Leader rules for sites: terms, planned demotions and handoffs.

mod completion;
mod continuity;
mod database;
mod demotion;
pub(crate) mod gate;
mod handoff;
mod location;
mod readiness;
mod report;
mod survival;
mod term;

use super::commands::SiteCommand;
use super::state::SiteReport;
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;

pub use completion::complete_promotion;
pub use continuity::{continuity_warnings, pairing_problem, site_differences};
pub use database::{UpgradeGap, upgrade_gap, upgrade_warning};
pub use demotion::{advance_demotion, probed_obstacle};
pub use gate::{RETURNING_AFTER, may_renew};
pub use handoff::advance_handoff;
pub use location::stale_pairing;
pub(crate) use readiness::end_of;
pub use report::{remote_probe, site_report};
pub use survival::{
    EstimatedLoss, MemberWal, Survival, UnusableMember, is_source_primary, member_wal, survival,
};
pub use term::{follow_term, record_other_site};

/// The report of the site that this one is paired with now.
fn other<'a>(view: &ClusterView<'a>) -> Option<&'a SiteReport> {
    let pairing = view.state.site.pairing.as_ref()?;
    view.site
        .other()
        .filter(|other| other.pairing == pairing.id)
}

fn propose_site(command: SiteCommand, reason: Reason) -> Verdict {
    propose(Command::Site(Box::new(command)), reason)
}
