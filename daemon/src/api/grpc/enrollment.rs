//! The gRPC service that gives a joining host its secrets.

use cluster_proto::v1;
use cluster_proto::v1::enrollment_server::{Enrollment, EnrollmentServer};
use tonic::{Request, Response, Status};

use crate::api::listener::Connection;
use crate::ops::enrollment;
use crate::ops::handle::ClusterHandle;

pub(in crate::api) struct EnrollmentService {
    cluster: ClusterHandle,
    enrollment: Option<enrollment::Enrollment>,
    /// The listeners present an external certificate, which a join string cannot verify.
    has_external_tls: bool,
}

pub(in crate::api) fn service(
    cluster: ClusterHandle,
    enrollment: Option<enrollment::Enrollment>,
    has_external_tls: bool,
) -> EnrollmentServer<EnrollmentService> {
    EnrollmentServer::new(EnrollmentService {
        cluster,
        enrollment,
        has_external_tls,
    })
}

#[tonic::async_trait]
impl Enrollment for EnrollmentService {
    async fn enroll(
        &self,
        request: Request<v1::EnrollRequest>,
    ) -> Result<Response<v1::EnrollReply>, Status> {
        let connection = request.extensions().get::<Connection>();
        let is_tls = connection.is_some_and(|connection| connection.is_tls);
        let reply = enrollment::enroll(
            &self.cluster,
            self.enrollment.as_ref(),
            is_tls && !self.has_external_tls,
            request.into_inner(),
        );
        Ok(Response::new(reply.await?))
    }
}
