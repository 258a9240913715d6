//! The commands that change how members and sites authenticate each other.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::{MemberName, NodeId};

/// A change of what members require of each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum PeersCommand {
    /// Refuses calls without replay protection from now on.
    RequireReplayProtection {
        /// The nodes that support it. They must still be all the members.
        nodes: BTreeSet<NodeId>,
    },
    /// Records that every member supports a feature version. Version 17 migrates the history.
    RecordFeatureVersion {
        /// The version.
        version: u32,
        /// The nodes that support it. They must still be all the members.
        nodes: BTreeSet<NodeId>,
    },
    /// Stores the key that the paired site has derived from its new cluster secret.
    ReplaceSiteKey {
        /// The stored key, which has signed the new one.
        old: String,
        /// The new public key, in hexadecimal.
        new: String,
    },
}

impl PeersCommand {
    /// Only the leader proposes these commands.
    pub fn may_come_from(&self, _from: &MemberName) -> bool {
        false
    }
}
