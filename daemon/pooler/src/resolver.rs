//! Resolves the primary's host name for PgBouncer.
//!
//! PgBouncer's resolver, c-ares, keeps an answer for its TTL, up to an hour, and no setting or command
//! changes that. A container that is started again gets a new address under the same name.

use std::net::IpAddr;
use std::time::Duration;

use cluster_core::base::address::Address;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

const INTERVAL: Duration = Duration::from_secs(2);
/// How long a new primary's name delays its clients. PgBouncer then gets the name itself.
const PATIENCE: Duration = Duration::from_millis(500);

/// The last answer for one name. It is kept while lookups fail.
#[derive(Default)]
pub(crate) struct Resolver {
    name: String,
    addresses: Vec<IpAddr>,
    lookup: Option<JoinHandle<Vec<IpAddr>>>,
    began: Option<Instant>,
}

impl Resolver {
    /// The addresses of `server`, in order. None if it has no name, or that has not been resolved.
    pub async fn resolve(&mut self, server: &Address) -> Vec<IpAddr> {
        if server.ip().is_some() {
            return Vec::new();
        }
        let is_new = self.name != server.host();
        if is_new {
            *self = Resolver::default();
            server.host().clone_into(&mut self.name);
        }
        if self.lookup.is_none() && self.began.is_none_or(|at| at.elapsed() > INTERVAL) {
            self.lookup = Some(tokio::spawn(look_up(self.name.clone())));
            self.began = Some(Instant::now());
        }
        if let Some(lookup) = self.lookup.as_mut().filter(|it| is_new || it.is_finished())
            && let Ok(found) = timeout(PATIENCE, lookup).await
        {
            self.lookup = None;
            if let Some(found) = found.ok().filter(|it| !it.is_empty()) {
                self.addresses = found;
            }
        }
        self.addresses.clone()
    }
}

async fn look_up(name: String) -> Vec<IpAddr> {
    let found = tokio::net::lookup_host((name, 0)).await;
    let mut addresses: Vec<_> = found.into_iter().flatten().map(|it| it.ip()).collect();
    // Another order must not cause a reload.
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}
