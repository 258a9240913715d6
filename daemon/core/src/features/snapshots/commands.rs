//! The commands for snapshots.

use serde::{Deserialize, Serialize};

use crate::base::MemberName;

/// The parameters of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotSpec {
    /// The member that is backed up and keeps the file.
    #[serde(rename = "taker")]
    pub backup_member: MemberName,
    /// The public keys to encrypt for. Empty for no encryption.
    pub recipients: Vec<String>,
    /// The actor and the reason.
    pub by: String,
}
