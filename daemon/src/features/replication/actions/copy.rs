//! Builds a new data directory from the repository or with `clone_command`, while the old server
//! keeps running. Without room for two copies, the old data becomes the start of the new one.

use cluster_core::base::lineage::LineageRoot;
use cluster_core::cluster::view::Marker;
use cluster_core::{ClusterState, Epoch, RequestId, TimelineId, WalEnd};
use cluster_host::error_chain;
use cluster_postgres::Upstream;

use crate::reconcile::actions::{
    ActionContext, ActionExecutor, ActionOutcome, CopyError, CopyRequest, Error, Repository,
    STOP_BUDGET, failed_to,
};

/// How the copy is made.
#[derive(Clone, Copy)]
pub(crate) enum CopyMethod<'a> {
    /// By `clusterd-backup`, from the latest backup and the WAL archive.
    Repository {
        repository: Option<&'a dyn Repository>,
        /// The core allows the old data to be given up.
        in_place: bool,
    },
    /// By `postgres.clone_command`, which may use this upstream or any other source.
    Command(&'a Upstream),
}

impl ActionExecutor {
    /// Where the cluster's restore ended, if this member has moved its data aside for it and has no
    /// other yet. The archive may not have the new timeline, so a copy must stop there too.
    pub(crate) fn restored_end(&self, state: &ClusterState) -> Option<WalEnd> {
        let record = self.durable.get();
        let is_waiting = record.incarnation.is_none()
            && record.previous_data?.restore == state.restore.as_ref()?.id;
        match state.lineage.as_ref()?.root {
            LineageRoot::Place { timeline, end } if is_waiting => {
                Some(WalEnd { timeline, lsn: end })
            }
            LineageRoot::Place { .. } | LineageRoot::Undone { .. } => None,
        }
    }

    async fn copy_from_repository(
        &self,
        repository: &dyn Repository,
        request: &CopyRequest<'_>,
        in_place: bool,
        context: &ActionContext,
    ) -> Result<Result<TimelineId, CopyError>, Error> {
        if in_place {
            if let Err(error) = context
                .cancellable(repository.check_in_place(request))
                .await?
            {
                return Ok(Err(error));
            }
            self.stop_for_copy(context).await?;
            tracing::warn!("not enough disk space for two copies; updating the old data in place");
            self.durable
                .change(|record| record.marker = Some(Marker::Clone))
                .await?;
            let recycled = self.postgres.recycle().await;
            recycled.map_err(failed_to("reuse the old data directory"))?;
        }
        let show = |progress| context.show(Some(progress));
        let copied = context.cancellable(repository.copy(request, &show)).await;
        context.show(None);
        copied
    }

    async fn stop_for_copy(&self, context: &ActionContext) -> Result<(), Error> {
        let stopped = self.postgres.stop_budgeted(STOP_BUDGET).await;
        stopped.map_err(failed_to("stop PostgreSQL"))?;
        // The shutdown can take long, and a failover that began meanwhile may need the old data.
        context.cancellable(async {}).await
    }

    /// Makes a copy and swaps it in. The inner error means that this method failed and another may
    /// be tried.
    pub(crate) async fn copy_and_swap(
        &self,
        method: CopyMethod<'_>,
        epoch: Epoch,
        request: Option<&RequestId>,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, CopyError>, Error> {
        let target = self.postgres.data().rebuild_target();
        let target = target.map_err(failed_to("choose a directory for the copy"))?;
        let copied = match method {
            CopyMethod::Command(upstream) => {
                let database = context.state.system_identifier;
                let copied = context
                    .cancellable(self.postgres.copy_by_command(upstream, database))
                    .await?;
                copied.map_err(|error| error_chain(&error).into())
            }
            CopyMethod::Repository {
                repository: Some(repository),
                in_place,
            } => {
                let restored_end = self.restored_end(&context.state);
                let purpose = match (restored_end, request) {
                    (Some(end), _) => format!("restore to {end}"),
                    (None, Some(request)) => format!("reinit {request}"),
                    (None, None) => format!("clone of {} in epoch {epoch}", self.me),
                };
                let copy = CopyRequest {
                    state: &context.state,
                    into: target,
                    purpose,
                    restored_end,
                };
                Box::pin(self.copy_from_repository(repository, &copy, in_place, context)).await?
            }
            CopyMethod::Repository {
                repository: None, ..
            } => Err("this member has no backup repository".to_owned().into()),
        };
        let found = match copied {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(why = error.why, "could not make a copy with this method");
                return Ok(Err(error));
            }
        };
        // Another member was promoted after this action started. The copy is kept for the next
        // action.
        let wanted = context.state.ledger.highest();
        if found > wanted && context.state.settings.standby_cluster.is_none() {
            let source = cluster_postgres::Error::CopyOfAnotherTimeline { found, wanted };
            return Err(failed_to("use the copy")(source));
        }
        self.stop_for_copy(context).await?;
        let swapped = self.postgres.activate_rebuilt().await;
        swapped.map_err(failed_to("move the copy into place"))?;
        self.record_clone(epoch, &context.state).await?;
        Ok(Ok(ActionOutcome::Rejoined {
            request: request.cloned(),
        }))
    }
}
