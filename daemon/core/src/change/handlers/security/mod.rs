//! Applies the commands that change the security state.

mod access;
mod audit;
mod peers;
mod tls;
mod webhooks;

use crate::change::command::{Rejected, SecurityCommand};
use crate::change::context::{Applied, EntryContext};
use crate::model::ClusterState;

pub(in crate::change) fn apply(
    state: &mut ClusterState,
    at: EntryContext,
    command: &SecurityCommand,
) -> Result<Applied, Rejected> {
    match command {
        SecurityCommand::Access(command) => access::apply(state, at, command),
        SecurityCommand::Audit(command) => audit::apply(state, at, command),
        SecurityCommand::Peers(command) => peers::apply(state, at, command),
        SecurityCommand::Tls(command) => tls::apply(state, at, command),
        SecurityCommand::Webhooks(command) => webhooks::apply(state, at, command),
    }
}
