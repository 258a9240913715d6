//! Two clusters at different sites, of which one is active and the other follows it.
//!
//! The sites share no Raft group and send each other no commands. Each publishes a [`SiteReport`],
//! and the other's leader decides from it (`docs/internals/sites.md`).

pub(crate) mod database;
mod demotion;
pub mod handoff;
pub mod health;
pub(crate) mod location;
mod report;
pub(crate) mod settings;
mod surviving;
pub mod version;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::remote_primary::RemotePrimary;
use crate::base::{ClusterName, Epoch, RequestId, TimelineId, WalEnd};

pub use database::{RecordedDatabase, SiteDatabase};
pub use demotion::{Demotion, DemotionStage, Offer};
pub use handoff::{Confirmation, Handoff, HandoffStep, StepState, TestRestore};
pub use location::{AddressList, Location, Tracking};
pub use report::{Contact, DivergedCopy, Lag, RemoteProbe, RemoteServer, SiteReport, SiteView};
pub use settings::{FileSettings, RecordedSettings, SiteSettings};
pub use surviving::{InvalidToken, SurvivingWal};
pub use version::ReportVersion;

/// One of the two sites of a pair. It also selects the timeline ids that the site may allocate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    /// The site that was active when the pair was formed. It allocates odd timeline ids.
    #[default]
    First,
    /// The site that was passive. It allocates even timeline ids.
    Second,
}

impl Side {
    /// Whether this side may allocate `timeline`.
    pub fn allocates(self, timeline: TimelineId) -> bool {
        timeline.0.is_multiple_of(2) == (self == Side::Second)
    }

    /// The lowest timeline id above `highest` that this side may allocate.
    pub fn timeline_after(self, highest: TimelineId) -> TimelineId {
        let next = highest.next();
        if self.allocates(next) {
            next
        } else {
            next.next()
        }
    }
}

/// A period in which one site is active. Terms are ordered, and the highest one wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SiteTerm {
    /// Increases with every promotion of a site.
    pub number: u64,
    /// The random id of the operation that began the term. It orders two promotions that raced.
    pub id: String,
    /// The active site.
    pub active: Side,
}

/// How this site reaches and authenticates the other one. It holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pairing {
    /// A random id that both sites store.
    pub id: String,
    /// This site's side.
    pub side: Side,
    /// The physical slot in which this site retains WAL for the other while it is active.
    pub slot: String,
    /// The other cluster's name.
    pub other_name: ClusterName,
    /// The public key that verifies the other site's reports, in hexadecimal.
    pub other_key: String,
    /// The gRPC addresses of the other site's members.
    pub other_peers: Vec<String>,
    /// The other site's PostgreSQL servers, with the slot that it keeps for this site.
    pub other_postgres: RemotePrimary,
    /// The networks and host names from which those servers connect, which `pg_hba.conf` admits.
    /// Empty in a pairing of feature version 4, which has `hba` settings instead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_networks: Vec<String>,
    /// The certificates of the built-in CAs that the other site trusts, as PEM.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_cas: Vec<String>,
    /// `None` before feature version 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tracking: Option<Tracking>,
}

/// What the next primary of a promoted site must satisfy. Kept until a primary is activated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Promotion {
    /// The id of the switchover, handoff or `promote-cluster` request.
    pub id: RequestId,
    /// The WAL that the primary must have.
    pub required: Option<WalEnd>,
    /// The value of `standby_cluster` before the promotion.
    pub source: RemotePrimary,
    /// Whether the other site has proven that its primary has stopped.
    pub is_other_fenced: bool,
}

/// The replicated state of this site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SiteState {
    /// The log index of the latest change.
    pub revision: u64,
    /// The other site, if this one is paired.
    pub pairing: Option<Pairing>,
    /// The highest term that this site knows.
    pub term: SiteTerm,
    /// Timeline ids up to this one are never allocated, even after the ledger is reset.
    pub reserved_timeline: Option<TimelineId>,
    /// Whether this passive site is verified to have no primary left.
    pub is_fenced: bool,
    /// Whether this site was promoted without the other, which has not been seen to follow since.
    pub is_other_lost: bool,
    /// Whether the next primary may open without asking the other site. Cleared by its activation.
    pub opens_without_asking: bool,
    /// The other site's offers up to this sequence number are refused for the rest of the term.
    pub refused_offers: u64,
    /// The backup settings of the other site while it was active, by key.
    pub other_backup_settings: BTreeMap<String, String>,
    /// The other site's settings while it was active.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_settings: Option<Box<RecordedSettings>>,
    /// The active site's database, while this site has the one from before its upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_database: Option<Box<RecordedDatabase>>,
    /// The latest planned demotion.
    pub demotion: Option<Demotion>,
    /// The promotion in progress.
    pub promotion: Option<Promotion>,
    /// The latest handoff.
    pub handoff: Option<Handoff>,
    /// Copies of diverged data that were made before this log index may be removed.
    pub discarded_before: u64,
    /// A feature version that every member has reported. A standby cluster records it in advance,
    /// because a member may be unreachable during a handoff.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feature_version: Option<u32>,
    /// The first epoch since this site last followed another cluster. Earlier primaries were not
    /// its own, although the ledger does not list them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promoted_in: Option<Epoch>,
    /// The time without writes with which the current term began, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage_ms: Option<u64>,
}

impl SiteState {
    /// Whether no site command was ever applied.
    pub fn is_empty(&self) -> bool {
        self.revision == 0
    }

    /// Whether this site is paired and the highest known term is its own.
    pub fn owns_term(&self) -> bool {
        let pairing = self.pairing.as_ref();
        pairing.is_some_and(|pairing| pairing.side == self.term.active)
    }

    /// The demotion that has not ended yet.
    pub fn open_demotion(&self) -> Option<&Demotion> {
        self.demotion.as_ref().filter(|demotion| demotion.is_open())
    }

    /// Whether a demotion requires the primary to stop, and forbids a successor.
    pub fn stops_primary(&self) -> bool {
        self.open_demotion()
            .is_some_and(|demotion| demotion.stage != DemotionStage::Preparing)
    }

    /// The confirmed state of a handoff that has not promoted a primary yet.
    pub fn confirmation(&self) -> Option<&Confirmation> {
        let handoff = self.handoff.as_ref()?;
        let is_pending = !handoff.is_done(HandoffStep::Promotion);
        handoff.confirmation.as_ref().filter(|_| is_pending)
    }

    /// Whether a handoff has stopped replication from the other site, so that the members seal.
    pub fn is_frozen(&self) -> bool {
        let handoff = self.handoff.as_ref();
        self.confirmation().is_some() && handoff.is_some_and(|handoff| handoff.is_frozen)
    }

    /// Whether this site was promoted and no backup has been verified since.
    pub fn is_unprotected(&self) -> bool {
        self.handoff.as_ref().is_some_and(|handoff| {
            handoff.is_done(HandoffStep::Promotion) && !handoff.is_done(HandoffStep::Protection)
        })
    }

    /// Whether a change of the site's role is in progress, so that the control loops poll quickly.
    pub fn is_changing_role(&self) -> bool {
        let handoff = self.handoff.as_ref();
        self.open_demotion().is_some()
            || self.promotion.is_some()
            || handoff.is_some_and(|handoff| handoff.is_running(HandoffStep::Resolution))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sides_never_allocate_the_same_timeline() {
        let after = |side: Side, highest| side.timeline_after(TimelineId(highest)).0;
        assert_eq!([1, 2, 3].map(|n| after(Side::First, n)), [3, 3, 5]);
        assert_eq!([1, 2, 3].map(|n| after(Side::Second, n)), [2, 4, 4]);
    }
}
