//! `clusterd-backup copy`: mirrors a repository into another one.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use cluster_backup::format::names::WalName;
use cluster_backup::progress::Meter;
use cluster_backup::storage::owner;
use cluster_backup::storage::succession::Succession;
use cluster_backup::{Options, Repository, mirror};
use cluster_host::atomic_file;

use crate::RepositoryArgs;

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Copy to this repository: the absolute path of a directory, or the URL of an object store.
    #[arg(long)]
    to: String,
    /// Read the destination's options and credentials from this file. They must allow listing and
    /// writing.
    #[arg(long, value_name = "FILE")]
    to_credentials: Option<PathBuf>,
    /// Copy the database with this system identifier. Required if the repository has several.
    #[arg(long)]
    database: Option<u64>,
    #[command(flatten)]
    owner: crate::ownership::OwnerArgs,
    /// Remember in this directory how far the copy has come, so that frequent runs compare only what
    /// is new, and everything every six hours.
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// For clusterd: the destination lacks only the WAL after this segment.
    #[arg(long, hide = true, requires = "owned_by")]
    wal_after: Option<String>,
    /// For clusterd: ignore --wal-after unless the cluster with this ID owns the destination.
    #[arg(long, hide = true)]
    owned_by: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Copies the missing objects and prints the totals.
pub async fn run(flags: &Flags) -> Result<()> {
    let source = &flags.repository;
    // Each byte counts once against the bandwidth limit, when it is written.
    let reading = Options {
        max_rate: None,
        ..source.options()
    };
    let writing = Options {
        credentials: flags.to_credentials.clone(),
        ..source.options()
    };
    let from = Repository::open_with(&source.repository, reading)?;
    let to = Repository::open_with(&flags.to, writing)?;
    anyhow::ensure!(
        from.stanza().is_none() && to.stanza().is_none(),
        "cannot copy a pgBackRest repository; configure a second repository in pgBackRest \
         (repo2-…)"
    );
    if let Some(copied) = Box::pin(copy_new_wal(flags, &from, &to)).await? {
        return print(flags, copied);
    }
    cluster_backup::storage::identity::require_present(&from).await?;
    let database = crate::database_of(&from, flags.database).await?;
    flags.owner.prepare(&flags.to)?;
    let succession = Succession::of(&from, database).await?;
    for database in succession
        .replaced_by(database)
        .into_iter()
        .chain([database])
    {
        owner::copy(&from, &to, database).await?;
    }
    // First, so that a restore from the mirror never takes a replaced database for the current one.
    succession.copy_to(&to).await?;
    let mut copied = Box::pin(copy(flags, &from, &to, database)).await?;
    for replaced in succession.replaced_by(database) {
        let more = Box::pin(copy(flags, &from, &to, replaced)).await?;
        copied.objects += more.objects;
        copied.bytes += more.bytes;
    }
    print(flags, copied)
}

/// `None` if the repositories must be compared. An emptied destination has no owner.
async fn copy_new_wal(
    flags: &Flags,
    from: &Repository,
    to: &Repository,
) -> Result<Option<mirror::Copied>> {
    let (Some(last), Some(database)) = (&flags.wal_after, flags.database) else {
        return Ok(None);
    };
    if owner::of(to, database).await?.map(|id| id.0) != flags.owned_by {
        return Ok(None);
    }
    let last = WalName::parse(last)?;
    Ok(Box::pin(mirror::copy_wal_after(from, to, database, &last)).await?)
}

fn print(flags: &Flags, copied: mirror::Copied) -> Result<()> {
    if flags.json {
        println!("{}", serde_json::to_string(&copied)?)
    } else {
        println!(
            "Copied {} objects to {} ({} MB).",
            copied.objects,
            flags.to,
            copied.bytes.div_ceil(1_000_000)
        )
    }
    Ok(())
}

async fn copy(
    flags: &Flags,
    from: &Repository,
    to: &Repository,
    database: u64,
) -> Result<mirror::Copied> {
    let key = from.cache_key(&format!("{database} {}", flags.to));
    let file = flags
        .state_dir
        .as_ref()
        .map(|dir| dir.join(format!("copy-{key}.json")));
    let stored = file.as_ref().and_then(|file| std::fs::read(file).ok());
    let before: mirror::Position =
        serde_json::from_slice(&stored.unwrap_or_default()).unwrap_or_default();
    let meter = Meter::default();
    let copying = mirror::copy(from, to, database, before.clone(), &meter);
    let (copied, position) = if flags.json {
        let show = |progress| eprintln!("{}", serde_json::json!(progress));
        meter.report(Duration::from_secs(30), show, copying).await?
    } else {
        crate::with_progress("Copying", &meter, copying).await?
    };
    if let Some(file) = file.filter(|_| position != before) {
        let text = serde_json::to_vec(&position)?;
        if let Err(error) = atomic_file::replace(&file, &text, atomic_file::Options::unsynced()) {
            eprintln!("warning: could not write {}: {error}", file.display());
        }
    }
    Ok(copied)
}
