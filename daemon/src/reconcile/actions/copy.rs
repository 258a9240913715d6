//! Builds a new data directory from the repository or with `clone_command`, while the old server
//! keeps running.

use cluster_core::model::{Epoch, RequestId};
use cluster_host::error_chain;
use cluster_postgres::Upstream;

use super::{
    ActionContext, ActionExecutor, ActionOutcome, Error, Repository, STOP_BUDGET, failed_to,
};

/// How the copy is made.
#[derive(Clone, Copy)]
pub(crate) enum CopyMethod<'a> {
    /// By `clusterd-backup`, from the latest backup and the WAL archive.
    Repository(Option<&'a dyn Repository>),
    /// By `postgres.clone_command`, which may use this upstream or any other source.
    Command(&'a Upstream),
}

impl ActionExecutor {
    /// Makes a copy and swaps it in. The inner error means that this method failed and another may
    /// be tried.
    pub(crate) async fn copy_and_swap(
        &self,
        method: CopyMethod<'_>,
        epoch: Epoch,
        request: Option<&RequestId>,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, String>, Error> {
        let target = self.postgres.data().rebuild_target();
        let target = target.map_err(failed_to("choose a directory for the copy"))?;
        let copied = match method {
            CopyMethod::Command(upstream) => {
                let database = context.state.system_identifier;
                let copied = context
                    .cancellable(self.postgres.copy_by_command(upstream, database))
                    .await?;
                copied.map_err(|error| error_chain(&error))
            }
            CopyMethod::Repository(Some(repository)) => {
                let purpose = match request {
                    Some(request) => format!("reinit {request}"),
                    None => format!("clone of {} in epoch {epoch}", self.me),
                };
                context
                    .cancellable(repository.copy(&context.state, &target, &purpose))
                    .await?
            }
            CopyMethod::Repository(None) => Err("this member has no backup repository".to_owned()),
        };
        let found = match copied {
            Ok(found) => found,
            Err(why) => {
                tracing::warn!(why, "could not make a copy with this method");
                return Ok(Err(why));
            }
        };
        // Another member was promoted after this action started. The copy is kept for the next
        // action.
        let wanted = context.state.ledger.highest();
        if found > wanted && context.state.settings.standby_cluster.is_none() {
            let source = cluster_postgres::Error::CopyOfAnotherTimeline { found, wanted };
            return Err(failed_to("use the copy")(source));
        }
        let stopped = self.postgres.stop_budgeted(STOP_BUDGET).await;
        stopped.map_err(failed_to("stop PostgreSQL"))?;
        // The shutdown can take long, and a failover that began meanwhile may need the old data.
        context.cancellable(async {}).await?;
        let swapped = self.postgres.activate_rebuilt().await;
        swapped.map_err(failed_to("move the copy into place"))?;
        self.record_clone(epoch, &context.state).await?;
        Ok(Ok(ActionOutcome::Rejoined {
            request: request.cloned(),
        }))
    }
}
