//! The gRPC service that gives a joining host its secrets.

use cluster_proto::v1;
use cluster_proto::v1::enrollment_server::Enrollment;
use tonic::{Request, Response, Status};

use super::ops::enrollment;
use crate::api::grpc::ApiState;
use crate::api::listener::Connection;

#[tonic::async_trait]
impl Enrollment for ApiState {
    async fn enroll(
        &self,
        request: Request<v1::EnrollRequest>,
    ) -> Result<Response<v1::EnrollReply>, Status> {
        let connection = request.extensions().get::<Connection>();
        let is_tls = connection.is_some_and(|connection| connection.is_tls);
        let switches = self.tls.switches();
        let reply = enrollment::enroll(
            &self.cluster,
            self.enrollment
                .as_ref()
                .filter(|it| switches.allow_join(it.allow_join)),
            // A join string cannot verify an external certificate.
            is_tls && !self.tls.has_external(),
            request.into_inner(),
        );
        Ok(Response::new(reply.await?))
    }
}
