//! What members require of each other's calls.

use serde::{Deserialize, Serialize};

use crate::base::MemberName;

/// Number of removed members whose names are retained.
const REMOVED_KEPT: usize = 64;

/// What members require of each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PeersState {
    /// Whether calls without replay protection are refused.
    pub requires_replay_protection: bool,
    /// The members removed since then, oldest first. A name may be in use again.
    pub removed: Vec<MemberName>,
    /// A feature version that every member has reported. A later leader may not hear from them all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feature_version: Option<u32>,
}

impl PeersState {
    /// Remembers a removed member, once every member is known to do the same.
    pub(crate) fn record_removal(&mut self, name: &MemberName) {
        if !self.requires_replay_protection {
            return;
        }
        self.removed.retain(|removed| removed != name);
        self.removed.push(name.clone());
        let excess = self.removed.len().saturating_sub(REMOVED_KEPT);
        self.removed.drain(..excess);
    }
}
