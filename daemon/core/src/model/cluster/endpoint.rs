//! What members report about the endpoint and the poolers.

use serde::{Deserialize, Serialize};

/// Name of the check that logs in through a member's pooler, and verifies its services.
pub const ENDPOINT: &str = "endpoint";

/// Name of the check of the primary's roles and access rules for the endpoint.
pub const ENDPOINT_ACCESS: &str = "endpoint-access";

/// Name of the check that exactly one member holds the virtual IP address.
pub const ENDPOINT_VIP: &str = "endpoint-vip";

/// The state of the endpoint on one database host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointReport {
    /// The value of the setting, while the endpoint is known to work with it.
    pub verified: Option<String>,
    /// Whether the services may be running.
    pub is_started: bool,
    /// Whether the pooler accepts clients. It holds them while there is no primary.
    pub is_ready: bool,
    /// Whether the host has the virtual IP address.
    pub holds_vip: bool,
    /// The number of connected clients.
    pub clients: u32,
    /// The reasons why some clients cannot use the endpoint.
    pub notes: Vec<String>,
}

/// What a primary knows about the poolers that follow it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolersReport {
    /// The poolers on application hosts.
    pub attached: Vec<String>,
    /// The access rules whose clients cannot use the endpoint.
    pub notes: Vec<String>,
    /// How long the latest planned stop has waited for pooled transactions.
    pub waited_ms: u64,
    /// The transactions that it is waiting for now.
    pub awaited: Option<String>,
}
