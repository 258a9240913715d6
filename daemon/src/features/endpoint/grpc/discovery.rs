//! The gRPC discovery service: addresses of the primary and standbys. Read-only and
//! unauthenticated.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::v1;
use futures_util::Stream;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::api::grpc::ApiState;
use crate::features::endpoint::dsn::DsnRole;
use crate::features::status::cluster::wire_role;
use crate::features::status::topology::{self, MemberFacts, Role};
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::LocalStatus;

/// Watchers also poll at this interval, because a lease can expire and reports can become stale
/// without a status update.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn endpoint(facts: &MemberFacts<'_>) -> Option<v1::Endpoint> {
    let (host, port) = topology::host_and_port(&facts.member.addresses.postgres)?;
    Some(v1::Endpoint {
        member: facts.name.to_string(),
        host,
        port: port.into(),
    })
}

fn current_topology(local_status: &LocalStatus, lease: &dyn LeaseView) -> v1::Topology {
    let now = lease.now();
    let all = topology::members(local_status, now);
    // If this member is the primary, its own lease is more current than any report.
    let primary = topology::writable_primary(local_status, &all)
        .filter(|facts| *facts.name != local_status.me || local_status.serves_as_primary(lease));
    let standbys = all
        .iter()
        .filter(|facts| {
            matches!(
                facts.role,
                Role::Standby | Role::SyncStandby | Role::QuorumStandby | Role::StandbyLeader
            )
        })
        .filter_map(|facts| {
            Some(v1::StandbyEndpoint {
                endpoint: Some(endpoint(facts)?),
                role: wire_role(facts.role).into(),
                state: facts.state.as_str().to_owned(),
                replay_lag_bytes: facts.replay_lag(),
                noloadbalance: local_status.read_obstacle(facts.name, now).is_some(),
            })
        })
        .collect();
    v1::Topology {
        cluster: local_status
            .state
            .identity
            .as_ref()
            .map(|identity| identity.name.to_string())
            .unwrap_or_default(),
        epoch: local_status.state.epoch().0,
        primary: primary.and_then(endpoint),
        standbys,
        is_stopped: local_status.state.stopped_epoch().is_some(),
        dsn: DsnRole::Any
            .dsn(local_status, now)
            .map(|dsn| dsn.libpq())
            .unwrap_or_default(),
    }
}

/// Clears the lag, which changes constantly, so that topologies can be compared.
fn without_lag(mut topology: v1::Topology) -> v1::Topology {
    for standby in &mut topology.standbys {
        standby.replay_lag_bytes = None;
    }
    topology
}

#[tonic::async_trait]
impl v1::discovery_server::Discovery for ApiState {
    async fn get(
        &self,
        _request: Request<v1::GetTopologyRequest>,
    ) -> Result<Response<v1::Topology>, Status> {
        Ok(Response::new(current_topology(
            &self.cluster.local_status(),
            self.lease.as_ref(),
        )))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::Topology, Status>> + Send>>;

    async fn watch(
        &self,
        _request: Request<v1::WatchTopologyRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        // A buffer of one is enough: a slow watcher receives the latest topology next.
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        let local_status = self.cluster.subscribe();
        let lease = Arc::clone(&self.lease);
        tokio::spawn(send_changes(local_status, lease, sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

async fn send_changes(
    mut local_status: watch::Receiver<Arc<LocalStatus>>,
    lease: Arc<dyn LeaseView>,
    sender: tokio::sync::mpsc::Sender<Result<v1::Topology, Status>>,
) {
    let mut last = None;
    loop {
        let topology = {
            let latest = Arc::clone(&local_status.borrow_and_update());
            current_topology(&latest, lease.as_ref())
        };
        let shape = without_lag(topology.clone());
        if last.as_ref() != Some(&shape) {
            if sender.send(Ok(topology)).await.is_err() {
                return;
            }
            last = Some(shape);
        }
        tokio::select! {
            () = sender.closed() => return,
            changed = local_status.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}
