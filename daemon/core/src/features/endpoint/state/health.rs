//! What a member reports about its pooler and addresses.

use serde::{Deserialize, Serialize};

use super::{AddressesReport, EndpointReport, PoolersReport};

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointHealth {
    /// Set while the pooler is enabled, or its services have not stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "endpoint")]
    pub pooler: Option<Box<EndpointReport>>,
    /// Set while the endpoint is enabled, or the host may have one of its direct addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addresses: Option<Box<AddressesReport>>,
    /// The poolers that follow this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub poolers: Option<Box<PoolersReport>>,
}
