//! Resolves the host names of other members, and keeps using their addresses while DNS fails.
//!
//! An outdated address is harmless, because members authenticate each other.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::dns::Name;
use parking_lot::Mutex;
use tokio::sync::watch;

/// How long a connection waits for a new answer if it has an earlier one. The lookup continues.
const REFRESH_WAIT: Duration = Duration::from_millis(20);

/// Shared by all channels, which are replaced after failures.
static HOSTS: Mutex<BTreeMap<String, watch::Sender<Host>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Host {
    addresses: Vec<SocketAddr>,
    failure: String,
    is_resolving: bool,
}

/// Supplies the addresses that an earlier process has found.
pub fn remember(name: String, addresses: impl IntoIterator<Item = IpAddr>) {
    let addresses = addresses
        .into_iter()
        .map(|ip| SocketAddr::new(ip, 0))
        .collect();
    let mut hosts = HOSTS.lock();
    hosts.entry(name).or_insert_with(|| {
        watch::Sender::new(Host {
            addresses,
            ..Host::default()
        })
    });
}

/// The resolver of outgoing gRPC connections.
#[derive(Clone)]
pub(super) struct Resolver;

impl tower::Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let mut hosts = HOSTS.lock();
        let host = hosts.entry(name.to_string()).or_default().clone();
        let lookup = move || Ok((name.as_str(), 0).to_socket_addrs()?.collect());
        Box::pin(async { Ok(resolve(host, lookup).await?.into_iter()) })
    }
}

/// Only one lookup of a host runs at a time, because a silent name server blocks its thread.
async fn resolve(
    host: watch::Sender<Host>,
    lookup: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let mut known = host.subscribe();
    if host.send_if_modified(|it| !std::mem::replace(&mut it.is_resolving, true)) {
        tokio::task::spawn_blocking(move || {
            let found = lookup();
            host.send_modify(|it| {
                it.is_resolving = false;
                match found {
                    Ok(addresses) => it.addresses = addresses,
                    Err(error) => it.failure = error.to_string(),
                }
            });
        });
    }
    let limit = if known.borrow().addresses.is_empty() {
        Duration::MAX
    } else {
        REFRESH_WAIT
    };
    let _ = tokio::time::timeout(limit, known.wait_for(|it| !it.is_resolving)).await;
    let known = known.borrow();
    if known.addresses.is_empty() {
        return Err(io::Error::other(known.failure.clone()));
    }
    Ok(known.addresses.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_known_address_outlasts_an_outage_and_follows_a_change() -> anyhow::Result<()> {
        let host = watch::Sender::<Host>::default();
        let [old, new] = [1, 2].map(|last| SocketAddr::from(([192, 0, 2, last], 0)));
        let fail = || Err(io::Error::other("no name server"));
        assert!(resolve(host.clone(), fail).await.is_err());
        assert_eq!(resolve(host.clone(), move || Ok(vec![old])).await?, [old]);
        let (answer, silent) = std::sync::mpsc::channel();
        assert_eq!(
            resolve(host.clone(), move || silent
                .recv()
                .map_err(io::Error::other))
            .await?,
            [old]
        );
        answer.send(vec![new])?;
        host.subscribe().wait_for(|it| !it.is_resolving).await?;
        assert_eq!(resolve(host, fail).await?, [new]);
        Ok(())
    }
}
