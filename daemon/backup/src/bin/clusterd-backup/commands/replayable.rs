//! `clusterd-backup replayable`: how far a standby can replay the archive.

use anyhow::Result;
use clap::Args;
use cluster_backup::restore::target::replayable;
use cluster_core::{Lsn, TimelineId, WalEnd};

use crate::{IdentityArgs, RepositoryArgs};

/// Arguments of `replayable`.
#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    repository: RepositoryArgs,
    #[command(flatten)]
    unlock: IdentityArgs,
    /// Select the database by its system identifier.
    #[arg(long)]
    database: u64,
    /// Read the WAL format of this PostgreSQL major version.
    #[arg(long)]
    major: u32,
    /// Start on this timeline.
    #[arg(long)]
    timeline: u32,
    /// Start at this replay position.
    #[arg(long)]
    from: Lsn,
    /// Count the streamed start of a segment that is not archived.
    #[arg(long)]
    streamed: bool,
}

/// Prints the end of the replayable WAL as JSON, or `null` if the archive ends before the start.
pub async fn run(flags: &Flags) -> Result<()> {
    let repository = flags.repository.open(&flags.unlock).await?;
    let from = WalEnd {
        timeline: TimelineId(flags.timeline),
        lsn: flags.from,
    };
    let wal = replayable(
        &repository,
        flags.database,
        flags.major,
        from,
        flags.streamed,
    )
    .await?;
    println!("{}", serde_json::to_string(&wal)?);
    Ok(())
}
