//! `site`: pairs two clusters, shows their state and changes their roles.

use super::args::SiteCommand;
use super::pair::{self, pair_sites};
use super::{role, status};
use crate::context::Context;
use crate::exit::CliError;

/// Runs a `site` subcommand.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn run(context: &Context, command: &SiteCommand) -> Result<(), CliError> {
    match command {
        SiteCommand::Pair(args) => context.write(&Box::pin(pair_sites(context, args)).await?),
        SiteCommand::Unpair(change) => Box::pin(pair::unpair(context, change)).await,
        SiteCommand::Status(watch) => {
            let shown = context.show(*watch, async |context| {
                status::report(&context.status().await?, context.paint)
            });
            Box::pin(shown).await
        }
        SiteCommand::Role(command) => Box::pin(role::run(context, command)).await,
    }
}
