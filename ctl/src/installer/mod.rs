//! Installation: `init` creates a cluster on this host, `invite` creates a join string, and `join`
//! adds this host to a cluster. `init --follow` creates a cluster as the passive site of another.
//! `init --restore` creates one from a backup repository.
//! `unmanage` returns a host to stock PostgreSQL or Patroni.

pub mod args;
mod follow;
pub mod import_patroni;
pub mod init;
pub mod invite;
pub mod join;
pub mod join_string;
mod patroni;
mod restore;
pub mod unmanage;

use self::args::Init;
use crate::exit::CliError;
use crate::options::Global;

/// Runs `init`.
///
/// # Errors
/// The host or the active site is unsuitable, the operator declines an adoption, or a step fails or
/// times out.
pub async fn init(global: &Global, args: &Init) -> Result<(), CliError> {
    match &args.follow {
        Some(string) => Box::pin(follow::run(global, args, string)).await,
        None if args.restore.repository.is_some() => Box::pin(restore::run(global, args)).await,
        None => Box::pin(init::run(global, args)).await,
    }
}
