//! The commands that change a site's role.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::state::{
    Confirmation, HandoffStep, Offer, Pairing, RecordedDatabase, RecordedSettings, SiteTerm,
    TestRestore,
};
use crate::base::remote_primary::RemotePrimary;
use crate::base::{RequestId, TimelineId, WalEnd};

/// A change to [`super::state::SiteState`]. Every `by` is the actor and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)]
pub enum SiteCommand {
    /// Pairs this cluster with another one, or updates the addresses and key of the same pair. A
    /// passive site then follows `other_postgres`, and an active one creates the slot.
    Pair {
        pairing: Pairing,
        /// The current term of the pair.
        term: SiteTerm,
        /// The highest timeline that either site has allocated.
        highest_timeline: TimelineId,
        by: String,
    },
    /// Replaces the addresses and CAs of the other site, unless the site's state has changed since
    /// `revision`.
    UpdatePairing { revision: u64, pairing: Pairing },
    /// Forgets the other site. The role of this one does not change.
    Unpair { by: String },
    /// Keeps timeline ids up to `highest` from being allocated again.
    ReserveTimelines { highest: TimelineId },
    /// Stores the active site's backup settings, for a later handoff.
    RecordBackupSettings { settings: BTreeMap<String, String> },
    /// Stores the active site's settings, for a comparison after a disaster.
    RecordSettings(Box<RecordedSettings>),
    /// Stores the upgraded database of the active site, or forgets it after an undo.
    RecordDatabase(Option<Box<RecordedDatabase>>),
    /// Replaces this passive site's database by the stored one, whose upgrade is confirmed.
    AdoptDatabase,
    /// Lets the next primary open although the other site cannot be asked.
    ConfirmActive { by: String },
    /// Lets the members remove their copies of diverged data.
    DiscardDiverged { by: String },

    /// Starts a planned demotion or a site switchover.
    BeginDemotion {
        id: RequestId,
        to: RemotePrimary,
        is_switchover: bool,
        by: String,
    },
    /// The other site has caught up: stops the primary.
    StopPrimary { id: RequestId },
    /// Records the stopped primary's end of WAL.
    RecordFinalPosition { id: RequestId, end: WalEnd },
    /// The other site has the final position, or is active already: makes this site passive. In a
    /// switchover, this publishes the offer.
    Demote { id: RequestId },
    /// Makes this site passive without checking that the other site has its WAL.
    ForceDemotion { to: RemotePrimary, by: String },
    /// Aborts a demotion, or withdraws its offer.
    AbortDemotion { id: RequestId, cause: String },
    /// The other site has refused the offer: makes this site active again.
    ReclaimOffer { id: RequestId },

    /// Promotes this site with the other site's proof.
    AcceptOffer(Offer),
    /// Promises never to accept the offer.
    RefuseOffer(Offer),
    /// Promotes this paired site without proof.
    Promote {
        id: RequestId,
        /// The WAL that the primary must have.
        required: Option<WalEnd>,
        by: String,
    },
    /// Adopts a higher term. If it is the other site's, this site becomes passive.
    AdoptTerm(SiteTerm),
    /// Records that this passive site has no primary left in `term`.
    Fenced { term: SiteTerm },
    /// Records that the lost site follows this one in `term`.
    OtherRejoined { term: SiteTerm },

    /// Starts the resolution of a handoff. `id` is used if no handoff is in progress.
    Resolve {
        id: RequestId,
        confirmation: Confirmation,
        /// Whether the leader starts the promotion once the state is resolved.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        promotes: bool,
        by: String,
    },
    /// A participant has the confirmed WAL: stops replication from the other site.
    Freeze { attempt: u64 },
    /// Starts a step of a handoff other than the confirmation and the resolution.
    BeginStep {
        id: RequestId,
        step: HandoffStep,
        by: String,
    },
    /// Ends an attempt of a step with its result or the cause of its failure.
    EndStep {
        step: HandoffStep,
        attempt: u64,
        is_success: bool,
        detail: String,
        /// Feature versions below 17 have it only in `detail`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        test_restore: Option<TestRestore>,
    },
    /// A participant has failed before the promotion: discards the confirmation.
    RestartHandoff { revision: u64, cause: String },
    /// Abandons a handoff that has not promoted a primary.
    CancelHandoff { by: String },
    /// Records that every member supports this feature version.
    RecordFeatureVersion { version: u32 },
    /// Records the time without writes that the other site measured when it began `term`.
    RecordSiteOutage { term: SiteTerm, outage_ms: u64 },
}

impl SiteCommand {
    /// Whether any member may submit the command, as opposed to only the leader's rules.
    pub fn is_request(&self) -> bool {
        match self {
            SiteCommand::Pair { .. }
            | SiteCommand::Unpair { .. }
            | SiteCommand::ConfirmActive { .. }
            | SiteCommand::DiscardDiverged { .. }
            | SiteCommand::BeginDemotion { .. }
            | SiteCommand::ForceDemotion { .. }
            | SiteCommand::AbortDemotion { .. }
            | SiteCommand::Promote { .. }
            | SiteCommand::Resolve { .. }
            | SiteCommand::BeginStep { .. }
            | SiteCommand::CancelHandoff { .. } => true,
            // The primary's daemon runs these steps.
            SiteCommand::EndStep { step, .. } => {
                matches!(step, HandoffStep::Migration | HandoffStep::Protection)
            }
            SiteCommand::ReserveTimelines { .. }
            | SiteCommand::UpdatePairing { .. }
            | SiteCommand::RecordSettings(_)
            | SiteCommand::RecordDatabase(_)
            | SiteCommand::AdoptDatabase
            | SiteCommand::RecordBackupSettings { .. }
            | SiteCommand::RecordFeatureVersion { .. }
            | SiteCommand::RecordSiteOutage { .. }
            | SiteCommand::StopPrimary { .. }
            | SiteCommand::RecordFinalPosition { .. }
            | SiteCommand::Demote { .. }
            | SiteCommand::ReclaimOffer { .. }
            | SiteCommand::AcceptOffer(_)
            | SiteCommand::RefuseOffer(_)
            | SiteCommand::AdoptTerm(_)
            | SiteCommand::Fenced { .. }
            | SiteCommand::OtherRejoined { .. }
            | SiteCommand::Freeze { .. }
            | SiteCommand::RestartHandoff { .. } => false,
        }
    }
}
