//! The planned demotion of an active site, which a site switchover also begins with.

use serde::{Deserialize, Serialize};

use super::SiteTerm;
use crate::base::remote_primary::RemotePrimary;
use crate::base::{RequestId, WalEnd};

/// A planned demotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Demotion {
    /// The id chosen by the client.
    pub id: RequestId,
    /// Counts this site's demotions.
    pub sequence: u64,
    /// The actor and the reason.
    pub by: String,
    /// When it was requested, in Unix milliseconds. Display only.
    pub at_unix_ms: u64,
    /// The site to follow.
    pub to: RemotePrimary,
    /// Whether the paired site is then promoted.
    pub is_switchover: bool,
    /// How far it has come.
    pub stage: DemotionStage,
}

/// The stages of a demotion. Before `Offered`, this site can abort by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(deny_unknown_fields, rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum DemotionStage {
    /// Waiting for the other site to catch up. The primary still accepts writes.
    Preparing,
    /// The primary shuts down cleanly.
    Stopping,
    /// Waiting for the other site to report the final WAL position.
    Stopped {
        /// The former primary's verified end of WAL.
        end: WalEnd,
    },
    /// This site is passive, and the other one decides whether to take over.
    Offered {
        /// The final WAL position.
        end: WalEnd,
        /// Why this site asks the other to refuse, if it does.
        withdrawn: Option<String>,
    },
    /// This site follows the other one.
    Completed {
        /// The final WAL position, or `None` if it is unknown or outdated.
        end: Option<WalEnd>,
    },
    /// This site is active again.
    Aborted {
        /// The cause.
        cause: String,
    },
}

impl Demotion {
    /// Drops the final position of a completed demotion, once the site has written beyond it.
    pub fn forget_end(&mut self) {
        if let DemotionStage::Completed { end } = &mut self.stage {
            *end = None;
        }
    }

    /// Whether it has neither completed nor been aborted.
    pub fn is_open(&self) -> bool {
        !matches!(
            self.stage,
            DemotionStage::Completed { .. } | DemotionStage::Aborted { .. }
        )
    }
}

/// Proof that a site has stopped writing at a known position. Accepting it ends its term, so it can
/// be used only once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The id of the demotion.
    pub id: RequestId,
    /// The sequence number of the demotion.
    pub sequence: u64,
    /// The actor and the reason.
    pub by: String,
    /// The term in which the offering site was active.
    pub term: SiteTerm,
    /// Its final WAL position.
    pub end: WalEnd,
    /// Whether the offering site asks for a refusal.
    pub is_withdrawn: bool,
}
