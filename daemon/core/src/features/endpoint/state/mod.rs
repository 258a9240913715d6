//! What members report about the endpoint and the poolers.

pub mod health;
pub mod pool_mode;
pub mod setting;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use self::setting::AddressKind;

/// The state of the pooler on one database host.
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
    /// Whether the pooler runs, but is not ready because logins keep failing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub logins_fail: bool,
    /// `None` unless the pooler responds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<PoolUsage>,
}

/// The connections of one pooler, summed over its pools.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolUsage {
    /// Clients that are idle or have a server connection.
    pub active_clients: u32,
    /// Clients that wait for a server connection.
    pub waiting_clients: u32,
    /// Server connections that a client uses.
    pub active_servers: u32,
    /// Server connections that no client uses.
    pub idle_servers: u32,
    /// For how long the first waiting client has waited.
    pub longest_wait_seconds: u32,
    /// Whether a database has as many clients as the pooler admits.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
}

/// The virtual IP addresses on one database host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressesReport {
    /// The value of the setting, while the direct addresses are known to work with it.
    pub verified: Option<String>,
    /// The addresses that the host has.
    pub held: BTreeSet<AddressKind>,
    /// Whether it is a standby that could take the read address.
    pub serves_reads: bool,
    /// The connections to the addresses, which the next holder resets.
    pub clients: Vec<ClientPorts>,
    /// The reasons why some clients cannot use the addresses.
    pub notes: Vec<String>,
}

/// The connections from one host to one virtual IP address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientPorts {
    /// The virtual IP address.
    pub address: AddressKind,
    /// The client's IP address.
    pub host: String,
    /// The client's ports.
    pub ports: Vec<u16>,
}

/// What a primary knows about the poolers that follow it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolersReport {
    /// The poolers on application hosts.
    pub attached: Vec<String>,
    /// Those of them whose transaction pooling nobody has chosen.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed: Vec<String>,
    /// The access rules whose clients cannot use the endpoint.
    pub notes: Vec<String>,
    /// How long the latest planned stop has waited for pooled transactions.
    pub waited_ms: u64,
    /// The transactions that it is waiting for now.
    pub awaited: Option<String>,
}
