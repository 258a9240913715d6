//! The gRPC service that sets up, verifies and prunes backups.

pub(crate) mod create;

use cluster_core::features::backups::state::run::Verdict;
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use super::ops::RepositoryOperations;
use crate::api::access::attributed;
use crate::api::audit::with_outcome;

#[tonic::async_trait]
impl v1::repository_server::Repository for RepositoryOperations {
    async fn cancel_backup(
        &self,
        request: Request<v1::CancelBackupRequest>,
    ) -> Result<Response<v1::CancelBackupReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        self.cancel(&params.by).await?;
        Ok(Response::new(v1::CancelBackupReply {}))
    }

    async fn switch_wal(
        &self,
        request: Request<v1::SwitchWalRequest>,
    ) -> Result<Response<v1::SwitchWalReply>, Status> {
        attributed(request, |message| &mut message.by);
        self.setup()?.switch_wal().await?;
        Ok(Response::new(v1::SwitchWalReply {}))
    }

    async fn verify_backup(
        &self,
        request: Request<v1::VerifyBackupRequest>,
    ) -> Result<Response<v1::VerifyBackupReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let reply = self.verify(params).await?;
        let has_failed = reply.verdict() != Verdict::Successful.as_str();
        Ok(with_outcome(has_failed, reply))
    }

    async fn prepare_repository(
        &self,
        request: Request<v1::PrepareRepositoryRequest>,
    ) -> Result<Response<v1::PrepareRepositoryReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        Ok(Response::new(self.setup()?.prepare(params).await?))
    }

    async fn confirm_archiving(
        &self,
        request: Request<v1::ConfirmArchivingRequest>,
    ) -> Result<Response<v1::ConfirmArchivingReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let reply = self.setup()?.confirm(params).await?;
        Ok(with_outcome(reply.obstacle.is_some(), reply))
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
