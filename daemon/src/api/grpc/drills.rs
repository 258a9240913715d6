//! The gRPC service that starts, lists and cancels drills.

use std::sync::Arc;

use cluster_proto::v1;
use tonic::{Request, Response, Status};

use super::admin::authorize;
use crate::ops::drills;
use crate::ops::handle::ClusterHandle;
use crate::status::model::LeaseView;
use crate::sys::secret::AdminToken;

pub(in crate::api) struct DrillService {
    pub cluster: ClusterHandle,
    pub lease: Arc<dyn LeaseView>,
    pub token: Option<AdminToken>,
}

#[tonic::async_trait]
impl v1::drills_server::Drills for DrillService {
    async fn start_drill(
        &self,
        request: Request<v1::StartDrillRequest>,
    ) -> Result<Response<v1::StartDrillReply>, Status> {
        authorize(self.token.as_ref(), &request)?;
        let drill = drills::start(&self.cluster, self.lease.as_ref(), request.into_inner()).await?;
        Ok(Response::new(v1::StartDrillReply { drill: Some(drill) }))
    }

    async fn list_drills(
        &self,
        _: Request<v1::ListDrillsRequest>,
    ) -> Result<Response<v1::ListDrillsReply>, Status> {
        let drills = drills::list(&self.cluster);
        Ok(Response::new(v1::ListDrillsReply { drills }))
    }

    async fn cancel_drill(
        &self,
        request: Request<v1::CancelDrillRequest>,
    ) -> Result<Response<v1::CancelDrillReply>, Status> {
        authorize(self.token.as_ref(), &request)?;
        let drill = drills::cancel(&self.cluster, request.into_inner().by).await?;
        Ok(Response::new(v1::CancelDrillReply { drill: Some(drill) }))
    }
}
