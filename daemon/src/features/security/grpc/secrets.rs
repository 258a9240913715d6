//! The gRPC service that receives secrets and tests webhooks.

use cluster_proto::v1;
use tonic::{Request, Response, Status};

use crate::api::access::attributed;
use crate::api::audit::with_outcome;
use crate::features::security::ops::secrets::SecretOperations;

#[tonic::async_trait]
impl v1::secrets_server::Secrets for SecretOperations {
    async fn rotate_secret(
        &self,
        request: Request<v1::RotateSecretRequest>,
    ) -> Result<Response<v1::RotateSecretReply>, Status> {
        Ok(Response::new(self.rotate(request.into_inner()).await?))
    }

    async fn store_webhook(
        &self,
        request: Request<v1::StoreWebhookRequest>,
    ) -> Result<Response<v1::StoreWebhookReply>, Status> {
        self.store(request.into_inner()).await?;
        Ok(Response::new(v1::StoreWebhookReply {}))
    }

    async fn test_webhook(
        &self,
        request: Request<v1::TestWebhookRequest>,
    ) -> Result<Response<v1::TestWebhookReply>, Status> {
        let failure = self
            .test(attributed(request, |message| &mut message.by))
            .await?;
        Ok(with_outcome(
            failure.is_some(),
            v1::TestWebhookReply { failure },
        ))
    }
}
