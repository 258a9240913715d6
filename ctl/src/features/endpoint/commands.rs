//! `endpoint`: the addresses for applications, and PgBouncer on the database hosts and on application hosts.

use super::args::EndpointCommand;
use super::{apply, attach, cluster, keepalived, serve};
use crate::context::Context;
use crate::exit::CliError;
use crate::options::Global;

/// Runs an `endpoint` subcommand.
///
/// # Errors
/// The operator declines, a host is unsuitable, or the request is refused, fails or times out.
pub async fn run(global: Global, command: &EndpointCommand) -> Result<(), CliError> {
    // The commands for this host do not use the client's configuration.
    let context = || Context::new(global.clone());
    match command {
        EndpointCommand::Enable(args) => Box::pin(cluster::enable(&context()?, args)).await,
        EndpointCommand::Disable(args) => Box::pin(cluster::disable(&context()?, args)).await,
        EndpointCommand::Status => Box::pin(cluster::status(&context()?)).await,
        EndpointCommand::Invite(args) => Box::pin(attach::invite(&context()?, args)).await,
        EndpointCommand::Attach(args) => Box::pin(attach::attach(&global, args)).await,
        EndpointCommand::Detach(args) => attach::detach(&global, args),
        EndpointCommand::Apply => apply::run(),
        EndpointCommand::Check { vip, daemon } => Box::pin(keepalived::check(*vip, *daemon)).await,
        EndpointCommand::Serve => Box::pin(serve::run()).await,
    }
}
