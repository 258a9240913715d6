//! `clusterd-backup pin` and `unpin`: exempts a backup from the retention policy, and reverts that.

use anyhow::{Context, Result, bail};
use clap::Args;
use cluster_backup::format::generation::ClusterGeneration;
use cluster_backup::storage::holds;
use cluster_backup::storage::holds::Pin;
use cluster_backup::storage::{identity, usability};
use cluster_host::clock::now_signed_ms;
use cluster_host::user;

use crate::{IdentityArgs, RepositoryArgs};

#[derive(Args)]
pub struct PinFlags {
    #[command(flatten)]
    repository: RepositoryArgs,
    #[command(flatten)]
    unlock: IdentityArgs,
    /// Pin the backup with this ID.
    id: String,
    /// Record this reason with the pin.
    #[arg(long)]
    why: String,
    /// Record this name as the requester. Defaults to the current user.
    #[arg(long)]
    by: Option<String>,
}

/// Pins a backup.
pub async fn pin(flags: &PinFlags) -> Result<()> {
    let repository = flags.repository.open(&flags.unlock).await?;
    let backups = usability::survey(&repository, None).await?.backups;
    let backup = backups.iter().find(|backup| backup.id == flags.id);
    let backup = backup.with_context(|| format!("there is no backup named {}", flags.id))?;
    let pin = Pin {
        backup: flags.id.clone(),
        why: flags.why.clone(),
        by: flags.by.clone().unwrap_or_else(user::describe_current),
        at_unix_ms: now_signed_ms(),
    };
    holds::pin(&repository, backup.database, &pin).await?;
    println!("Backup {} is pinned.", flags.id);
    Ok(())
}

/// Removes a pin.
pub async fn unpin(
    args: &RepositoryArgs,
    id: &str,
    generation: Option<ClusterGeneration>,
) -> Result<()> {
    let repository = args.open(&IdentityArgs { identity: None }).await?;
    let repository = repository.in_generation(generation);
    for database in identity::databases(&repository).await? {
        let pins = holds::pins(&repository, database).await?;
        if pins.iter().any(|pin| pin.backup == id) {
            holds::unpin(&repository, database, id).await?;
            println!("Backup {id} is no longer pinned.");
            return Ok(());
        }
    }
    bail!("backup {id} is not pinned")
}
