//! Tracks the clients of the virtual IP addresses, so that their connections can be reset after a move.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use cluster_core::MemberName;
use cluster_core::features::endpoint::state::ClientPorts;
use cluster_core::features::endpoint::state::setting::AddressKind;
use cluster_pooler::services::{MAX_CLIENTS, Request};

use super::connections::Connection;
use crate::reconcile::local_status::LocalStatus;

/// The IP address and the port that clients connect to, for each kind.
pub(super) type Listeners = BTreeMap<AddressKind, SocketAddr>;

/// This host's clients, for its report.
pub(super) fn own(listeners: &Listeners, connections: &[Connection]) -> Vec<ClientPorts> {
    let mut by_host = BTreeMap::<(AddressKind, IpAddr), Vec<u16>>::new();
    for (kind, server) in listeners {
        for connection in connections
            .iter()
            .filter(|it| it.server == *server)
            .take(MAX_CLIENTS)
        {
            by_host
                .entry((*kind, connection.client.ip()))
                .or_default()
                .push(connection.client.port());
        }
    }
    by_host
        .into_iter()
        .map(|((address, host), ports)| ClientPorts {
            address,
            host: host.to_string(),
            ports,
        })
        .collect()
}

#[derive(Default)]
pub(super) struct PreviousClients {
    /// A new Raft leader has no report of a lost member, so its last one is kept here.
    reported: BTreeMap<MemberName, Vec<ClientPorts>>,
    /// The clients that have been reset, by address and by whether this host has it.
    reset: BTreeMap<(AddressKind, bool), BTreeSet<SocketAddr>>,
}

impl PreviousClients {
    /// The requests for the clients that have not been reset since an address moved. The new holder resets
    /// those of the other hosts. The former holder resets its `own`, because it may be unable to report them.
    pub fn requests(
        &mut self,
        status: &LocalStatus,
        listeners: &Listeners,
        held: &BTreeSet<AddressKind>,
        own: &[ClientPorts],
    ) -> Vec<Request> {
        for (name, seen) in status.reports.iter() {
            if let Some(report) = &seen.report.health.endpoint.addresses {
                self.reported.insert(name.clone(), report.clients.clone());
            }
        }
        self.reported
            .retain(|name, _| *name != status.me && status.state.members.contains_key(name));
        self.reset
            .retain(|(kind, holds), _| held.contains(kind) == *holds);
        let mut requests = Vec::new();
        for (&kind, &server) in listeners {
            let holds = held.contains(&kind);
            let all = match holds {
                true => clients_of(kind, self.reported.values().flatten()),
                false => clients_of(kind, own.iter()),
            };
            let reset = self.reset.entry((kind, holds)).or_default();
            for clients in Vec::from_iter(all.difference(reset).copied()).chunks(MAX_CLIENTS) {
                requests.push(Request::ResetClients {
                    server,
                    clients: clients.to_vec(),
                });
            }
            *reset = all;
        }
        requests
    }
}

fn clients_of<'a>(
    kind: AddressKind,
    hosts: impl Iterator<Item = &'a ClientPorts>,
) -> BTreeSet<SocketAddr> {
    hosts
        .filter(|it| it.address == kind)
        .flat_map(|it| {
            it.ports
                .iter()
                .filter_map(|port| Some(SocketAddr::new(it.host.parse().ok()?, *port)))
        })
        .collect()
}
