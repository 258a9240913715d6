//! The gRPC service for the endpoint's status and for poolers on application hosts.

use std::sync::Arc;

use cluster_proto::v1;
use tonic::{Request, Response, Status};

use crate::api::access::Caller;
use crate::api::handle::ClusterHandle;
use crate::features::endpoint::pgbouncer::{Coordinator, Poller};
use crate::fencing::lease::LeaseView;

/// The gRPC service for poolers.
#[derive(Clone)]
pub struct PoolerService {
    /// Reads the local status.
    pub cluster: ClusterHandle,
    /// The local view of the lease.
    pub lease: Arc<dyn LeaseView>,
    /// Has the instructions.
    pub coordinator: Coordinator,
}

impl PoolerService {
    /// Answers an authenticated poll.
    pub(crate) async fn poll(
        &self,
        poller: Poller,
        poll: v1::PollPrimaryRequest,
    ) -> Response<v1::PoolerInstruction> {
        let (status, lease) = (self.cluster.subscribe(), self.lease.as_ref());
        Response::new(self.coordinator.poll(poller, poll, status, lease).await)
    }
}

#[tonic::async_trait]
impl v1::poolers_server::Poolers for PoolerService {
    async fn get_endpoint(
        &self,
        _request: Request<v1::GetEndpointRequest>,
    ) -> Result<Response<v1::EndpointStatus>, Status> {
        Ok(Response::new(crate::features::endpoint::status::build(
            &self.cluster.local_status(),
            self.lease.now(),
        )))
    }

    async fn poll_primary(
        &self,
        request: Request<v1::PollPrimaryRequest>,
    ) -> Result<Response<v1::PoolerInstruction>, Status> {
        let caller = request.extensions().get::<Caller>();
        let actor = caller
            .map(|caller| caller.actor.clone())
            .unwrap_or_default();
        let poll = request.into_inner();
        let name = cluster_core::base::text::shortened(&poll.pooler);
        Ok(self
            .poll(Poller::Attached(format!("{name} ({actor})")), poll)
            .await)
    }
}
