//! `clusterd-backup list`: prints the backups in a repository.

use cluster_backup::restore::format_time;
use cluster_backup::storage::manifest;
use cluster_backup::wal::archive::error_chain;

use crate::{IdentityArgs, RepositoryArgs};

pub async fn run(args: &RepositoryArgs, json: bool) -> anyhow::Result<()> {
    let listed = manifest::read_all(&args.open(&IdentityArgs { identity: None }).await?).await?;
    let backups = listed.backups;
    if json {
        println!("{}", serde_json::to_string_pretty(&backups)?);
        return Ok(());
    }
    for backup in &backups {
        let bytes = backup.bytes();
        println!(
            "{}  database {}  PostgreSQL {}  of {} at epoch {}  complete {} ({})  {bytes} bytes  {}",
            backup.id,
            backup.database,
            backup.major,
            backup.member,
            backup.epoch,
            format_time(backup.ended_unix_ms),
            backup.end,
            backup.kind(),
        );
    }
    if backups.is_empty() {
        println!("No backups in {}.", args.repository);
    }
    match listed.damaged.as_slice() {
        [] => Ok(()),
        damaged => {
            let damaged: Vec<String> = damaged.iter().map(|error| error_chain(error)).collect();
            anyhow::bail!("{}", damaged.join("; "))
        }
    }
}
