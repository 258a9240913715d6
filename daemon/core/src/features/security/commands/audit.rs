//! The command that extends the audit log.

use serde::{Deserialize, Serialize};

use crate::base::MemberName;
use crate::features::security::state::audit::AuditRecord;

/// The limit on the sum of [`AuditRecord::size`] in one command. It is a fraction of the replicated
/// tail, so that members have time to copy an entry before it is displaced.
pub const MAX_BATCH_BYTES: usize = 4096;

/// A change of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum AuditCommand {
    /// Appends each record to its chain, unless it was appended recently.
    Append {
        /// The member that received the requests.
        member: MemberName,
        /// The records, oldest first.
        records: Vec<AuditRecord>,
    },
}

impl AuditCommand {
    /// Whether the leader accepts this command from the member `from`.
    pub fn may_come_from(&self, from: &MemberName) -> bool {
        match self {
            AuditCommand::Append { member, .. } => member == from,
        }
    }
}
