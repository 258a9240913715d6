//! `clusterd-backup copy`.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use cluster_backup::{Options, Repository, copy};

use crate::Place;

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    repository: Place,
    /// The other repository: an absolute path of a directory, or the URL of an object store.
    #[arg(long)]
    to: String,
    /// File of the other store's options and credentials; they may list and put.
    #[arg(long, value_name = "FILE")]
    to_credentials: Option<PathBuf>,
    /// Only backups and WAL of this database (its system identifier); needed when there are several.
    #[arg(long)]
    database: Option<u64>,
    /// As JSON.
    #[arg(long)]
    json: bool,
}

/// Copies what is missing there, and prints how much that was.
pub async fn run(flags: &Flags) -> Result<()> {
    let options = |credentials: &Option<PathBuf>| Options {
        credentials: credentials.clone(),
        ..Options::default()
    };
    let near = &flags.repository;
    let from = Repository::open_with(&near.repository, options(&near.credentials))?;
    let to = Repository::open_with(&flags.to, options(&flags.to_credentials))?;
    anyhow::ensure!(
        from.stanza().is_none() && to.stanza().is_none(),
        "pgBackRest keeps its copies itself (repo2-…)"
    );
    cluster_backup::identity::require_present(&from).await?;
    let database = crate::database_of(&from, flags.database).await?;
    let copied = copy::copy(&from, &to, database).await?;
    match flags.json {
        true => println!("{}", serde_json::to_string(&copied)?),
        false => println!(
            "{} objects were missing in {} and are there now: {} MB.",
            copied.objects,
            flags.to,
            copied.bytes.div_ceil(1_000_000)
        ),
    }
    Ok(())
}
