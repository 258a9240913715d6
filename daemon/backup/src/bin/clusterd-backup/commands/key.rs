//! `clusterd-backup key`: manages encryption keys.

use std::path::PathBuf;

use clap::Subcommand;
use cluster_backup::codec::keys;
use cluster_backup::storage::repository::data_keys::{self, KeyCheck};
use cluster_backup::{Put, Recipient};

use crate::{IdentityArgs, RepositoryArgs, run};

/// Subcommands of `key`.
#[derive(Subcommand)]
pub enum KeyCommand {
    /// Generate a key pair: write the private key to a new file and print the public key.
    Generate {
        /// Write the private key to this file. Keep it off the database hosts, and keep a copy.
        file: PathBuf,
    },
    /// Check that every data key in the repository can be decrypted.
    Check {
        #[command(flatten)]
        repository: RepositoryArgs,
        #[command(flatten)]
        unlock: IdentityArgs,
    },
    /// Give another private key access to the whole repository, without re-encrypting any content.
    Add {
        #[command(flatten)]
        repository: RepositoryArgs,
        #[command(flatten)]
        unlock: IdentityArgs,
        /// Add this public key.
        #[arg(long)]
        recipient: Recipient,
    },
}

/// Runs a `key` subcommand.
pub fn key(command: KeyCommand) -> anyhow::Result<()> {
    match command {
        KeyCommand::Generate { file } => {
            let public = keys::generate(&file)?;
            println!("{public}");
            eprintln!(
                "The private key is in {}. Keep a copy elsewhere: without it nothing can be restored.",
                file.display()
            );
            Ok(())
        }
        KeyCommand::Check { repository, unlock } => run(check(repository, unlock)),
        KeyCommand::Add {
            repository,
            unlock,
            recipient,
        } => run(add(repository, unlock, recipient)),
    }
}

async fn check(args: RepositoryArgs, unlock: IdentityArgs) -> anyhow::Result<()> {
    let checked = data_keys::check(&args.open(&unlock).await?).await?;
    let failed = report_failures(checked.iter());
    println!(
        "{} of {} data keys can be decrypted.",
        checked.len() - failed,
        checked.len()
    );
    anyhow::ensure!(
        failed == 0,
        "could not decrypt {failed} of {} data keys",
        checked.len()
    );
    Ok(())
}

async fn add(
    args: RepositoryArgs,
    unlock: IdentityArgs,
    recipient: Recipient,
) -> anyhow::Result<()> {
    let results = data_keys::add(&args.open(&unlock).await?, &recipient).await?;
    let failed = report_failures(results.iter().map(|(checked, _)| checked));
    let added = results
        .iter()
        .filter(|(_, put)| *put == Put::Stored)
        .count();
    println!(
        "{recipient} can now decrypt {added} more data keys; it already had access to {}.",
        results.len() - added - failed
    );
    anyhow::ensure!(
        failed == 0,
        "could not decrypt {failed} of {} data keys",
        results.len()
    );
    Ok(())
}

/// Prints the error of each key that could not be decrypted, and returns their number.
fn report_failures<'a>(checked: impl Iterator<Item = &'a KeyCheck>) -> usize {
    let mut count = 0;
    for key in checked {
        if let Err(error) = &key.opened {
            count += 1;
            println!("{error}");
        }
    }
    count
}
