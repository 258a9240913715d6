//! What a member reports about the other site.

use serde::{Deserialize, Serialize};

use super::report::{DivergedCopy, RemoteProbe};
use super::surviving::SurvivingWal;

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SitesHealth {
    /// The probe of the source of a standby cluster, or of the target of a demotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<Box<RemoteProbe>>,
    /// In a standby cluster, the last commit in the WAL that this member has replayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_commit: Option<Box<SurvivingWal>>,
    /// The copies of diverged data that the member keeps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diverged_copies: Vec<DivergedCopy>,
}
