//! The commands that record the loss and the return of a member.

use serde::{Deserialize, Serialize};

use crate::base::MemberName;

/// What the Raft leader has observed about a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum PresenceCommand {
    /// The member has stopped reporting.
    Lost {
        /// The member.
        member: MemberName,
        /// How long the leader has waited for its report, in milliseconds.
        silent_ms: u64,
    },
    /// The member reports.
    Seen {
        /// The member.
        member: MemberName,
        /// The current boot of its host, if it is known.
        boot_id: Option<String>,
    },
}
