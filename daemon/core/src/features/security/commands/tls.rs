//! The commands that manage built-in TLS.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::MemberName;
use crate::features::security::state::tls::{Authority, Installed, TlsMode};

/// A change to [`crate::features::security::state::tls::TlsState`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)]
pub enum TlsCommand {
    /// Creates the first CA and sets the mode `prefer`.
    Enable { authority: Authority, by: String },
    /// Moves to an adjacent mode. `off` discards the CAs.
    SetMode { mode: TlsMode, by: String },
    /// Starts a rotation: members trust the new CA too.
    TrustNext { authority: Authority, by: String },
    /// Makes the new CA the one that signs.
    SignWithNext { by: String },
    /// Ends a rotation: members no longer trust the old CA.
    DropPrevious { by: String },
    /// Records what a member has installed.
    Report {
        member: MemberName,
        installed: Installed,
        /// Private keys that it has encrypted under a further secret, by CA id and secret id.
        encrypted_keys: BTreeMap<String, BTreeMap<String, String>>,
    },
}

impl TlsCommand {
    /// Whether the leader accepts this command from the member `from`.
    pub fn may_come_from(&self, from: &MemberName) -> bool {
        match self {
            TlsCommand::Report { member, .. } => member == from,
            TlsCommand::Enable { .. }
            | TlsCommand::SetMode { .. }
            | TlsCommand::TrustNext { .. }
            | TlsCommand::SignWithNext { .. }
            | TlsCommand::DropPrevious { .. } => true,
        }
    }
}
