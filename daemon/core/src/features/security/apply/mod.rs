//! Applies the commands that change the security state.

mod access;
mod audit;
mod peers;
mod tls;

use super::commands::SecurityCommand;
use crate::base::Rejected;
use crate::cluster::context::{Applied, EntryContext};
use crate::cluster::state::ClusterState;
use crate::features::notifications;

pub(crate) fn apply(
    state: &mut ClusterState,
    at: EntryContext,
    command: &SecurityCommand,
) -> Result<Applied, Rejected> {
    match command {
        SecurityCommand::Access(command) => access::apply(state, at, command),
        SecurityCommand::Audit(command) => audit::apply(state, at, command),
        SecurityCommand::Peers(command) => peers::apply(state, at, command),
        SecurityCommand::Tls(command) => tls::apply(state, at, command),
        SecurityCommand::Webhooks(command) => notifications::apply::apply(state, at, command),
    }
}
