//! The members that a blocked failover is waiting for, as last recorded in the history.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::{Epoch, MemberName};

/// Unreachable members that may hold an acknowledged write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MissingMembers {
    /// The epoch that has ended.
    pub epoch: Epoch,
    /// All members reported missing since that epoch ended.
    pub members: BTreeSet<MemberName>,
}
