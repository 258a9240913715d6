//! Ends the primary's sessions from the host of a lost member, so that they hold no locks.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;

use cluster_core::base::address::Address;
use cluster_core::features::endpoint::lost_members::{INTERVAL, Silences, lost_addresses};
use cluster_core::{ClusterState, Member, MemberName};
use cluster_pooler::route::responds;
use futures_util::future::join_all;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use super::EndpointTasks;
use crate::reconcile::local_status::LocalStatus;

impl EndpointTasks {
    pub(super) async fn end_sessions_of_lost_members(self: Arc<Self>) {
        let mut silences = Silences::default();
        while self.status.has_changed().is_ok() {
            let status = self.latest();
            let (silent, ()) = tokio::join!(self.silent_members(&status), sleep(INTERVAL));
            let lost = silences.observe(silent, self.lease.now(), &status.times);
            if !lost.is_empty() {
                Box::pin(self.end_sessions_of(&lost, &status.state)).await;
            }
        }
    }

    /// The database members that neither report nor show that their host runs. The lease proves that
    /// this primary is in contact with a quorum, and so is not the one that is cut off.
    async fn silent_members(&self, status: &LocalStatus) -> Vec<MemberName> {
        if !status.admits_clients(self.lease.as_ref()) {
            return Vec::new();
        }
        let mut members = Vec::from_iter(status.state.databases());
        status.with_view(self.lease.now(), |view| {
            members.retain(|(name, _)| view.fresh(name).is_none());
        });
        let probes = members
            .into_iter()
            .map(|(name, member)| async move { (!host_runs(member).await).then(|| name.clone()) });
        join_all(probes).await.into_iter().flatten().collect()
    }

    async fn end_sessions_of(&self, lost: &[MemberName], state: &ClusterState) {
        let hosts = Vec::from_iter(lost_addresses(&resolve(state).await, lost));
        let members = Vec::from_iter(lost.iter().map(MemberName::as_str)).join(", ");
        match self.postgres.sessions().terminate_lost(&[], &hosts).await {
            Ok(pids) if pids.is_empty() => {}
            Ok(pids) => tracing::info!(members, ?pids, "terminated the sessions of lost members"),
            Err(error) => {
                tracing::warn!(members, %error, "could not end the sessions of lost members");
            }
        }
    }
}

/// A pooler works on while its daemon hangs, and then the postmaster answers. It also does while the
/// daemon is stopped or restarting, and then the daemon's port is closed.
async fn host_runs(member: &Member) -> bool {
    let addresses = &member.addresses;
    let (Ok(server), Ok(daemon)) = (
        addresses.postgres.parse::<Address>(),
        addresses.peer.parse::<Address>(),
    ) else {
        return true;
    };
    let call = timeout(INTERVAL, TcpStream::connect((daemon.host(), daemon.port())));
    let (has_server, call) = tokio::join!(responds(&server, INTERVAL), call);
    has_server || matches!(call, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// The IP addresses that the members advertise.
async fn resolve(state: &ClusterState) -> Vec<(&MemberName, IpAddr)> {
    let mut lookups = Vec::new();
    for (name, member) in &state.members {
        let advertised = [&member.addresses.postgres, &member.addresses.peer];
        for address in advertised.into_iter().flat_map(|it| it.parse::<Address>()) {
            lookups.push(async move {
                let found = timeout(INTERVAL, lookup_host((address.host(), 0))).await;
                let all = found.ok().and_then(Result::ok).into_iter().flatten();
                Vec::from_iter(all.map(|it| (name, it.ip().to_canonical())))
            });
        }
    }
    join_all(lookups).await.concat()
}
