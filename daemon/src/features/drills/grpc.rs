//! The gRPC service that starts, lists and cancels drills.

use cluster_proto::v1;
use tonic::{Request, Response, Status};

use super::ops;
use crate::api::access::attributed;
use crate::api::grpc::ApiState;

#[tonic::async_trait]
impl v1::drills_server::Drills for ApiState {
    async fn start_drill(
        &self,
        request: Request<v1::StartDrillRequest>,
    ) -> Result<Response<v1::StartDrillReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let drill = ops::start(&self.cluster, self.lease.as_ref(), params).await?;
        Ok(Response::new(v1::StartDrillReply { drill: Some(drill) }))
    }

    async fn list_drills(
        &self,
        _: Request<v1::ListDrillsRequest>,
    ) -> Result<Response<v1::ListDrillsReply>, Status> {
        let drills = ops::list(&self.cluster);
        Ok(Response::new(v1::ListDrillsReply { drills }))
    }

    async fn cancel_drill(
        &self,
        request: Request<v1::CancelDrillRequest>,
    ) -> Result<Response<v1::CancelDrillReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let drill = ops::cancel(&self.cluster, params.by).await?;
        Ok(Response::new(v1::CancelDrillReply { drill: Some(drill) }))
    }
}
