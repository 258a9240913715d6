//! The `reload` request: rereads the member's files and regenerates PostgreSQL's configuration.

use cluster_core::change::Command;
use cluster_core::model::settings::Role;
use cluster_core::model::{RequestId, RequestOutcome};
use cluster_postgres::ConfigInputs;

use super::{ActionContext, ActionExecutor, ActionOutcome, Error, failed_to};
use crate::reconcile::background::parameters;
use crate::reconcile::other_members::member_addresses;

impl ActionExecutor {
    /// If a file has changed since startup, the daemon re-executes itself and the new process
    /// completes the still open request.
    pub(crate) async fn reload(
        &self,
        request: RequestId,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        if self.reexec.files_changed() {
            let why = match self.reexec.check().await {
                Ok(()) => self.reexec.exec_or_exit(),
                Err(error) => error.to_string(),
            };
            let outcome = RequestOutcome::Failed { why };
            let id = request;
            return self.propose_command(Command::End { id, outcome }).await;
        }
        let granted = context.state.granted();
        let role = if granted.is_some_and(|epoch_state| epoch_state.holder == self.me) {
            Role::Primary
        } else {
            Role::Standby
        };
        let wanted = parameters::for_member(&self.me, &context.state.settings, role);
        let members = member_addresses(&self.me, &context.state);
        let edit = |inputs: &mut ConfigInputs| {
            wanted.apply_to(inputs);
            inputs.members = members;
        };
        let reloaded = self.postgres.edit_config(edit).await;
        reloaded.map_err(failed_to("reload PostgreSQL"))?;
        if role == Role::Primary
            && let Err(error) = self.postgres.roles().apply().await
        {
            // The standbys' login checks report it if the roles are now out of date.
            tracing::warn!(
                error = error.server_message(),
                "could not apply the configured passwords"
            );
        }
        Ok(ActionOutcome::RequestDone(request))
    }
}
