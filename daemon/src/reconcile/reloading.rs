//! The `reload` request: rereads the member's files and regenerates PostgreSQL's configuration.

use cluster_core::change::Command;
use cluster_core::model::settings::Role;
use cluster_core::model::{RequestId, RequestOutcome};

use crate::postgres::ConfigInputs;

use super::act::{Actor, Context, Done, Error, doing};
use super::neighbours::member_addresses;
use super::parameters;

impl Actor {
    /// If a file has changed since startup, the daemon re-executes itself and the new process
    /// completes the still open request.
    pub(super) async fn reload(
        &self,
        request: RequestId,
        context: &Context,
    ) -> Result<Done, Error> {
        if self.anew.is_wanted() {
            let why = match self.anew.check().await {
                Ok(()) => self.anew.begin_or_end(),
                Err(why) => why,
            };
            let outcome = RequestOutcome::Failed { why };
            let id = request;
            return self.tell(Command::End { id, outcome }).await;
        }
        let granted = context.state.granted();
        let role = match granted.is_some_and(|epoch_state| epoch_state.holder == self.me) {
            true => Role::Primary,
            false => Role::Standby,
        };
        let wanted = parameters::of(&self.me, &context.state.settings, role);
        let members = member_addresses(&self.me, &context.state);
        let edit = |inputs: &mut ConfigInputs| {
            wanted.put(inputs);
            inputs.members = members;
        };
        let reloaded = self.postgres.edit_config(edit).await;
        reloaded.map_err(doing("reload PostgreSQL"))?;
        if role == Role::Primary
            && let Err(error) = self.postgres.apply_member_roles().await
        {
            // The standbys' login checks report it if the roles are now out of date.
            tracing::warn!(
                error = error.server_message(),
                "could not apply the configured passwords"
            );
        }
        Ok(Done::RequestDone(request))
    }
}
