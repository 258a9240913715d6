//! The gRPC service for named tokens and the roles of client certificates.

use cluster_proto::v1;
use cluster_proto::v1::access_server::Access;
use tonic::{Request, Response, Status};

use crate::api::access::{Caller, attributed};
use crate::api::grpc::ApiState;
use crate::features::security::ops::access;

#[tonic::async_trait]
impl Access for ApiState {
    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let reply = access::create_token(&self.cluster, params).await?;
        Ok(Response::new(reply))
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RemoveCredentialRequest>,
    ) -> Result<Response<v1::CredentialChanged>, Status> {
        access::revoke_token(&self.cluster, request.into_inner()).await?;
        Ok(Response::new(v1::CredentialChanged {}))
    }

    async fn bind_certificate(
        &self,
        request: Request<v1::BindCertificateRequest>,
    ) -> Result<Response<v1::CredentialChanged>, Status> {
        let params = attributed(request, |message| &mut message.by);
        access::bind(&self.cluster, params).await?;
        Ok(Response::new(v1::CredentialChanged {}))
    }

    async fn unbind_certificate(
        &self,
        request: Request<v1::RemoveCredentialRequest>,
    ) -> Result<Response<v1::CredentialChanged>, Status> {
        access::unbind(&self.cluster, request.into_inner()).await?;
        Ok(Response::new(v1::CredentialChanged {}))
    }

    async fn list_credentials(
        &self,
        _request: Request<v1::ListCredentialsRequest>,
    ) -> Result<Response<v1::ListCredentialsReply>, Status> {
        let credentials = access::list(&self.cluster);
        Ok(Response::new(v1::ListCredentialsReply { credentials }))
    }

    async fn who_am_i(
        &self,
        request: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::WhoAmIReply>, Status> {
        let caller = request.extensions().get::<Caller>();
        let caller = caller.ok_or_else(|| Status::internal("the caller was not identified"))?;
        Ok(Response::new(v1::WhoAmIReply {
            actor: caller.actor.clone(),
            role: caller.role.map(|role| role.to_string()),
            expires_unix_ms: caller.expires_unix_ms,
        }))
    }
}
