//! The gRPC channels to other members.

use std::collections::BTreeMap;

use cluster_core::base::lease::LeaseTimes;
use cluster_core::features::failover::callers::ROUND_TRIP_LIMIT;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};

use crate::sys::tls::{Connector, channel};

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
    /// The address is not `host:port`.
    pub fn to(
        &self,
        address: &str,
        tls: Option<&Connector>,
        times: &LeaseTimes,
    ) -> Result<Channel, tonic::transport::Error> {
        let mut channels = self.by_address.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        // A connection to a vanished host must be dropped before TCP has backed off far, or the
        // link stays dead for many seconds after the host returns. Idle connections are not pinged.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .tcp_nodelay(true)
            .http2_keep_alive_interval(times.election_max)
            .keep_alive_timeout(times.election_max.max(ROUND_TRIP_LIMIT))
            .keep_alive_while_idle(false);
        let channel = channel(endpoint, times.election_max, tls);
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}
