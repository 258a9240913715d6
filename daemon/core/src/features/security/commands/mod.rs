//! The commands that change [`super::state::SecurityState`].

pub mod access;
pub mod audit;
pub mod peers;
pub mod tls;

use serde::{Deserialize, Serialize};

use crate::base::MemberName;
use crate::features::notifications::commands::WebhooksCommand;
use access::AccessCommand;
use audit::AuditCommand;
use peers::PeersCommand;
use tls::TlsCommand;

/// A change of the security state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum SecurityCommand {
    /// Named tokens and the roles of client certificates.
    Access(AccessCommand),
    /// The newest entries of the audit log.
    Audit(AuditCommand),
    /// What members require of each other.
    Peers(PeersCommand),
    /// The built-in certificate authorities.
    Tls(TlsCommand),
    /// How far each webhook has been delivered.
    Webhooks(WebhooksCommand),
}

impl SecurityCommand {
    /// Whether the leader accepts this command from the member `from`.
    pub fn may_come_from(&self, from: &MemberName) -> bool {
        match self {
            SecurityCommand::Access(command) => command.may_come_from(from),
            SecurityCommand::Audit(command) => command.may_come_from(from),
            SecurityCommand::Peers(command) => command.may_come_from(from),
            SecurityCommand::Tls(command) => command.may_come_from(from),
            SecurityCommand::Webhooks(command) => command.may_come_from(from),
        }
    }
}
