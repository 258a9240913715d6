//! Maintenance mode of a single member.

use serde::{Deserialize, Serialize};

use crate::base::Tags;

/// A maintenance window. The member may go down at any time, and keeps streaming while it is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Maintenance {
    /// The actor and the reason.
    pub by: String,
    /// The start time, in Unix milliseconds on the proposer's clock. Display only.
    pub since_unix_ms: u64,
    /// When maintenance ends automatically, in Unix milliseconds.
    pub until_unix_ms: u64,
}

impl Maintenance {
    /// The actor with which the leader ends an expired maintenance period.
    pub const BY_EXPIRY: &'static str = "its time is up";

    /// Returns the effective tags during maintenance: `nosync`, `nofailover` and `noloadbalance`.
    pub fn effective_tags(announced: &Tags) -> Tags {
        Tags {
            nofailover: true,
            nosync: true,
            noloadbalance: true,
            ..announced.clone()
        }
    }
}
