//! Follows a cluster from an application host, by watching the topology on every database member.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_pooler::publish;
use cluster_pooler::route::{Holder, Source};
use cluster_proto::v1::{self, discovery_client::DiscoveryClient, poolers_client::PoolersClient};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::attachment::KnownCluster;
use crate::client::{Channel, Client};

const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// How often the members and the CAs are fetched.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// A member that is watched.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Member {
    /// By its name.
    OwnSite(String),
    /// By its address.
    OtherSite(String),
}

/// The latest topology from each connected member, and the connection to it.
#[derive(Clone, Default)]
pub(super) struct Views(watch::Sender<BTreeMap<Member, (v1::Topology, Channel)>>);

impl Views {
    /// Calls the member that holds the epoch.
    pub async fn poll(
        &self,
        holder: Holder,
        request: v1::PollPrimaryRequest,
    ) -> Result<v1::PoolerInstruction, String> {
        let channel = self
            .0
            .borrow()
            .get(&Member::OwnSite(holder.member.clone()))
            .map(|(_, channel)| channel.clone());
        let mut service = PoolersClient::new(
            channel.ok_or_else(|| format!("not connected to {}", holder.member))?,
        );
        let reply = service.poll_primary(request).await;
        reply
            .map(tonic::Response::into_inner)
            .map_err(|status| status.message().to_owned())
    }

    /// Keeps `source` current.
    pub async fn derive(&self, source: &watch::Sender<Source>) {
        let mut views = self.0.subscribe();
        while views.changed().await.is_ok() {
            let [own, other] = [true, false].map(|is_own| {
                let views = views.borrow();
                let of_site = views
                    .iter()
                    .filter(|(name, _)| matches!(name, Member::OwnSite(_)) == is_own);
                newest(of_site.map(|(_, (topology, _))| topology))
            });
            publish(source, active_site(own, other));
        }
    }

    /// Watches the members of `known`, and keeps it current. It does not return.
    pub async fn follow(&self, known: &watch::Sender<KnownCluster>, token: &str) {
        loop {
            let cluster = known.borrow().clone();
            let own = cluster
                .members
                .iter()
                .map(|(name, address)| (Member::OwnSite(name.clone()), address.clone()));
            let other = cluster
                .other_site
                .iter()
                .map(|address| (Member::OtherSite(address.clone()), address.clone()));
            let members: BTreeMap<_, _> = own.chain(other).collect();
            let mut watchers = JoinSet::new();
            self.0.send_if_modified(|views| {
                let count = views.len();
                views.retain(|name, _| members.contains_key(name));
                views.len() != count
            });
            for (name, address) in members {
                watchers.spawn(self.clone().watch(cluster.client(token), name, address));
            }
            let next = loop {
                sleep(REFRESH_INTERVAL).await;
                match timeout(REFRESH_INTERVAL, Box::pin(self.describe())).await {
                    Ok(Some(next)) if next != cluster => break next,
                    Ok(_) | Err(_) => {}
                }
            };
            tracing::info!(
                members = next.members.len(),
                "the cluster's members or CAs have changed"
            );
            if let Err(error) = next.save() {
                tracing::warn!(%error, "could not save the cluster's members");
            }
            known.send_replace(next);
        }
    }

    /// Asks the primary, whose state is current, or else the member with the highest epoch.
    async fn describe(&self) -> Option<KnownCluster> {
        let rank = |(name, (topology, _)): &(&Member, &(v1::Topology, Channel))| {
            (
                topology.epoch,
                topology
                    .primary
                    .as_ref()
                    .is_some_and(|it| Member::OwnSite(it.member.clone()) == **name),
            )
        };
        let channel = self
            .0
            .borrow()
            .iter()
            .filter(|(name, _)| matches!(name, Member::OwnSite(_)))
            .max_by_key(rank)
            .map(|(_, (_, channel))| channel.clone())?;
        let reply = PoolersClient::new(channel)
            .get_endpoint(v1::GetEndpointRequest {})
            .await;
        KnownCluster::of(reply.ok()?.into_inner())
    }

    async fn watch(self, client: Client, name: Member, address: String) {
        let mut logged = String::new();
        loop {
            let stream = async {
                let channel = client
                    .channel(&address)
                    .await
                    .map_err(|error| error.message)?;
                let describe = |status: tonic::Status| status.message().to_owned();
                let mut service = DiscoveryClient::new(channel.clone());
                let mut updates = service
                    .watch(v1::WatchTopologyRequest {})
                    .await
                    .map_err(describe)?
                    .into_inner();
                while let Some(topology) = updates.message().await.map_err(describe)? {
                    logged.clear();
                    self.0.send_modify(|views| {
                        drop(views.insert(name.clone(), (topology, channel.clone())))
                    });
                }
                Ok::<_, String>(())
            };
            if let Err(error) = Box::pin(stream).await
                && error != logged
            {
                tracing::warn!(member = ?name, error, "could not watch a member");
                logged = error;
            }
            self.0
                .send_if_modified(|views| views.remove(&name).is_some());
            sleep(RECONNECT_DELAY).await;
        }
    }
}

/// The primary of the one site that has one. If both do, the writes to one of them will be lost.
fn active_site(own: Source, other: Source) -> Source {
    match (own, other) {
        (Source::Granted { .. }, Source::Granted { .. }) => Source::NoPrimary,
        (
            _,
            Source::Granted {
                mut holder,
                is_open,
            },
        ) => {
            // The token is not valid there, and a member of this site may have the same name.
            holder.member += " of the paired site";
            Source::Granted { holder, is_open }
        }
        (own, _) => own,
    }
}

/// The primary of the highest epoch. A member that is cut off may still name one that has been
/// revoked, but only the primary's own answer lets transactions through.
fn newest<'a>(topologies: impl Iterator<Item = &'a v1::Topology>) -> Source {
    let newest = topologies.max_by_key(|it| (it.epoch, it.is_stopped, it.primary.is_some()));
    if newest.is_some_and(|it| it.is_stopped) {
        return Source::Off;
    }
    let holder = newest.and_then(|topology| {
        let primary = topology.primary.as_ref()?;
        Some(Holder {
            epoch: topology.epoch,
            member: primary.member.clone(),
            postgres: Address::new(&primary.host, primary.port.try_into().ok()?).ok()?,
        })
    });
    holder.map_or(Source::NoPrimary, |holder| Source::Granted {
        holder,
        is_open: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_lags_does_not_bring_back_an_old_primary() {
        let topology = |epoch, primary: Option<&str>| v1::Topology {
            epoch,
            primary: primary.map(|name| v1::Endpoint {
                member: name.to_owned(),
                host: name.to_owned(),
                port: 5432,
            }),
            ..v1::Topology::default()
        };
        let mut all = vec![topology(4, Some("a")), topology(5, None)];
        assert_eq!(newest(all.iter()), Source::NoPrimary);
        all[0].is_stopped = true;
        assert_eq!(newest(all.iter()), Source::NoPrimary, "an earlier stop");
        all[0].epoch = 5;
        assert_eq!(newest(all.iter()), Source::Off);
        all.insert(0, topology(6, Some("b")));
        std::assert_matches!(newest(all.iter()), Source::Granted { holder, .. } if holder.member == "b");
    }
}
