//! `clusterd-backup list`: prints the backups in a repository.

use cluster_backup::format::manifest::Manifest;
use cluster_backup::format::time::format_time;
use cluster_backup::storage::manifest::{self, BackupListing};
use cluster_host::error_chain;

use crate::{IdentityArgs, RepositoryArgs};

pub async fn run(args: &RepositoryArgs, json: bool) -> anyhow::Result<()> {
    let listed = manifest::read_all(&args.open(&IdentityArgs { identity: None }).await?).await?;
    print(&listed, &args.repository, json)
}

/// Prints the readable backups, then fails if any manifest is damaged.
fn print(listed: &BackupListing, location: &str, json: bool) -> anyhow::Result<()> {
    if json {
        println!("{}", serde_json::to_string_pretty(&listed.backups)?);
    } else {
        print_text(&listed.backups, location);
    }
    let damaged = listed.damaged.iter().map(|error| error_chain(error));
    let damaged: Vec<String> = damaged.collect();
    anyhow::ensure!(damaged.is_empty(), "{}", damaged.join("; "));
    Ok(())
}

fn print_text(backups: &[Manifest], location: &str) {
    for backup in backups {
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
        println!("No backups in {location}.");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_manifest_fails_the_listing_in_both_formats() {
        for json in [false, true] {
            let mut listed = BackupListing::default();
            print(&listed, "/repository", json).expect("nothing is damaged");
            listed.damaged.push(cluster_backup::Error::BadManifest {
                name: "7/backup/b1/manifest.json".to_owned(),
                reason: "truncated".to_owned(),
            });
            let error = print(&listed, "/repository", json).expect_err("damaged");
            assert!(error.to_string().contains("7/backup/b1"), "{error}");
        }
    }
}
