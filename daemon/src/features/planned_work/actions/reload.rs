//! The `reload` request: rereads the member's files and regenerates PostgreSQL's configuration.

use cluster_core::features::settings::role::Role;
use cluster_core::{Command, RequestId, RequestOutcome};
use cluster_postgres::ConfigInputs;

use crate::features::settings::tasks::parameters;
use crate::reconcile::actions::{ActionContext, ActionExecutor, ActionOutcome, Error, failed_to};
use crate::reconcile::other_members::member_addresses;
use crate::sys::reexec::ReloadOutcome;

impl ActionExecutor {
    /// Carries out the request, and ends it with what was not applied.
    pub(crate) async fn reload(
        &self,
        request: RequestId,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        let result = match self.reexec.reload(&request.0).await {
            Ok(mut outcome) => {
                self.reload_postgres(context, &mut outcome).await?;
                outcome.describe(self.me.as_str())
            }
            Err(error) => Err(error.to_string()),
        };
        let outcome = match result {
            Ok(text) => RequestOutcome::Done { text },
            Err(why) => RequestOutcome::Failed { why },
        };
        let id = request.clone();
        self.propose_command(Command::End { id, outcome }).await?;
        Ok(ActionOutcome::RequestDone(request))
    }

    async fn reload_postgres(
        &self,
        context: &ActionContext,
        outcome: &mut ReloadOutcome,
    ) -> Result<(), Error> {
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
            let cause = error.server_message();
            outcome.unapplied.push(format!(
                "the replication and rewind passwords could not be set: {cause}"
            ));
        }
        match self.postgres.pending_restart().await {
            Ok(pending) => {
                let describe = |change| format!("{change} needs `clusterctl restart --pending`");
                outcome.notes.extend(pending.what.iter().map(describe));
            }
            Err(error) => outcome.notes.push(format!(
                "could not query the pending restarts: {}",
                error.server_message()
            )),
        }
        Ok(())
    }
}
