//! The gRPC service that verifies and prunes backups.

use cluster_core::model::backup::run::Verdict;
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use crate::api::access::attributed;
use crate::api::audit::with_outcome;
use crate::ops::repository::RepositoryOperations;

#[tonic::async_trait]
impl v1::repository_server::Repository for RepositoryOperations {
    async fn verify_backup(
        &self,
        request: Request<v1::VerifyBackupRequest>,
    ) -> Result<Response<v1::VerifyBackupReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let reply = self.verify(params).await?;
        let has_failed = reply.verdict() != Verdict::Successful.as_str();
        Ok(with_outcome(has_failed, reply))
    }

    async fn prune_backups(
        &self,
        request: Request<v1::PruneBackupsRequest>,
    ) -> Result<Response<v1::PruneBackupsReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let reply = self.prune(params).await?;
        Ok(with_outcome(reply.has_failed, reply))
    }
}
