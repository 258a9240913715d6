//! Leader rules for sites: terms, planned demotions and handoffs.

mod completion;
mod demotion;
pub(super) mod gate;
mod handoff;
mod location;
mod report;
mod survival;
mod term;

use crate::change::Command;
use crate::change::command::SiteCommand;
use crate::decide::reason::Reason;
use crate::decide::verdict::{Verdict, propose};

pub use completion::complete_promotion;
pub use demotion::{advance_demotion, probed_obstacle};
pub use gate::RETURNING_AFTER;
pub use handoff::advance_handoff;
pub use location::stale_pairing;
pub use report::{remote_probe, site_report};
pub use survival::{
    EstimatedLoss, MemberWal, Survival, UnusableMember, is_source_primary, member_wal, survival,
};
pub use term::{follow_term, record_other_site};

fn propose_site(command: SiteCommand, reason: Reason) -> Verdict {
    propose(Command::Site(Box::new(command)), reason)
}
