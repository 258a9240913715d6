//! `clusterd-backup list`: prints the backups in a repository.

use cluster_backup::format::manifest::Manifest;
use cluster_backup::format::time::format_time;
use cluster_backup::storage::sizes::StoredSizes;
use cluster_backup::storage::usability::{Survey, survey};

use crate::{IdentityArgs, RepositoryArgs};

#[derive(serde::Serialize)]
struct Entry<'a> {
    #[serde(flatten)]
    manifest: &'a Manifest,
    condition: &'static str,
    condition_reason: Option<&'a str>,
}

pub async fn run(args: &RepositoryArgs, json: bool) -> anyhow::Result<()> {
    let listed = survey(&args.open(&IdentityArgs { identity: None }).await?, None).await?;
    print(&listed, &args.repository, json)
}

/// Prints the catalog entries and the conditions, which unlike the manifests stay small. The sizes are
/// included only for a whole repository.
pub async fn catalog(args: &RepositoryArgs, database: Option<u64>) -> anyhow::Result<()> {
    let repository = args.open_unchecked(&IdentityArgs { identity: None })?;
    let listed = survey(&repository, database).await?;
    let sizes = match database {
        Some(_) => None,
        None => StoredSizes::of(&repository).await?,
    };
    let entries: Vec<_> = listed.backups.iter().map(Manifest::entry).collect();
    Ok(serde_json::to_writer(
        std::io::stdout(),
        &(entries, listed.conditions, sizes),
    )?)
}

/// Prints the readable backups, then fails if any manifest is unreadable.
fn print(listed: &Survey, location: &str, json: bool) -> anyhow::Result<()> {
    if json {
        let entries = listed.backups.iter().map(|manifest| Entry {
            manifest,
            condition: listed.condition(&manifest.id).as_str(),
            condition_reason: listed.condition(&manifest.id).reason(),
        });
        println!(
            "{}",
            serde_json::to_string_pretty(&entries.collect::<Vec<_>>())?
        );
    } else {
        print_text(listed, location);
    }
    let unreadable = listed
        .incomplete
        .iter()
        .filter_map(|id| listed.conditions.get(id)?.reason());
    let unreadable: Vec<&str> = unreadable.collect();
    anyhow::ensure!(unreadable.is_empty(), "{}", unreadable.join("; "));
    Ok(())
}

fn print_text(listed: &Survey, location: &str) {
    for backup in &listed.backups {
        let bytes = backup.bytes();
        println!(
            "{}  database {}  PostgreSQL {}  of {} at epoch {}  complete {} ({})  {bytes} bytes  {}  {}",
            backup.id,
            backup.database,
            backup.major,
            backup.member,
            backup.epoch,
            format_time(backup.ended_unix_ms),
            backup.end,
            backup.kind(),
            listed.condition(&backup.id),
        );
    }
    if listed.backups.is_empty() {
        println!("No backups in {location}.");
    }
}

#[cfg(test)]
mod tests {
    use cluster_backup::storage::usability::Condition;

    use super::*;

    #[test]
    fn a_damaged_manifest_fails_the_listing_in_both_formats() {
        for json in [false, true] {
            let mut listed = Survey::default();
            print(&listed, "/repository", json).expect("nothing is damaged");
            listed.incomplete.push("b1".to_owned());
            let damaged = Condition::Damaged("7/backup/b1/manifest.json".to_owned());
            listed.conditions.insert("b1".to_owned(), damaged);
            let error = print(&listed, "/repository", json).expect_err("damaged");
            assert!(error.to_string().contains("7/backup/b1"), "{error}");
        }
    }
}
