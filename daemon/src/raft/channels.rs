//! The gRPC channels to other members.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use cluster_core::model::cluster::address::without_brackets;
use cluster_core::model::cluster::lease::LeaseTimes;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};

/// A cache of lazily connecting channels, one per address.
#[derive(Debug, Default)]
pub struct Channels {
    by_address: Mutex<BTreeMap<String, Channel>>,
}

impl Channels {
    /// The channel to `address`, without connecting.
    ///
    /// # Errors
    ///
    /// The address is not `host:port`, or the TLS configuration is invalid.
    pub fn to(
        &self,
        address: &str,
        tls: Option<&ClientTlsConfig>,
        times: &LeaseTimes,
    ) -> Result<Channel, tonic::transport::Error> {
        let mut channels = self
            .by_address
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let scheme = if tls.is_some() { "https" } else { "http" };
        // A connection to a vanished host must be dropped within about one election timeout, or the
        // link stays dead for many seconds after the host returns. Idle connections are not pinged.
        let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))?
            .tcp_nodelay(true)
            .connect_timeout(times.election_max)
            .http2_keep_alive_interval(times.election_max)
            .keep_alive_timeout(times.election_max)
            .keep_alive_while_idle(false);
        if let Some(tls) = tls {
            // The host of the URI would keep the brackets of an IPv6 address.
            let host = without_brackets(endpoint.uri().host().unwrap_or_default()).to_owned();
            endpoint = endpoint.tls_config(tls.clone().domain_name(host))?;
        }
        let channel = endpoint.connect_lazy();
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}
