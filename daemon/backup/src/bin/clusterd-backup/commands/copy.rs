//! `clusterd-backup copy`: mirrors a repository into another one.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use cluster_backup::{Options, Repository, mirror};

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
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Copies the missing objects and prints the totals.
pub async fn run(flags: &Flags) -> Result<()> {
    let options = |credentials: &Option<PathBuf>| Options {
        credentials: credentials.clone(),
        ..Options::default()
    };
    let source = &flags.repository;
    let from = Repository::open_with(&source.repository, options(&source.credentials))?;
    let to = Repository::open_with(&flags.to, options(&flags.to_credentials))?;
    anyhow::ensure!(
        from.stanza().is_none() && to.stanza().is_none(),
        "cannot copy a pgBackRest repository; configure a second repository in pgBackRest \
         (repo2-…)"
    );
    cluster_backup::storage::identity::require_present(&from).await?;
    let database = crate::database_of(&from, flags.database).await?;
    flags.owner.prepare(&flags.to)?;
    let copied = mirror::copy(&from, &to, database).await?;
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
