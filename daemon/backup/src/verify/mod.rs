//! Verifies backups in levels, each of which reports all the problems it finds.
//!
//! This module has the levels that need only the repository. The `clusterd-backup` binary
//! implements those that start PostgreSQL.

pub mod archive;
pub mod files;
mod postgres_manifest;
pub mod promotion;
pub mod report;
pub mod stored_reports;

use cluster_host::error_chain;

pub use report::{Findings, Level, Measurements, Outcome, Report, Verdict};

use crate::format::manifest::Manifest;
use crate::format::names;
use crate::restore::Target;
use crate::storage::manifest;
use crate::{Error, Repository};

/// Chooses the named backup, or the one that a restore would use. An unreadable manifest is
/// returned as a problem, not as an error.
///
/// # Errors
/// Fails if the repository cannot be listed.
pub async fn choose(
    repository: &Repository,
    only_database: Option<u64>,
    backup_id: Option<&str>,
    target: &Target,
) -> Result<(Option<Manifest>, Vec<String>), Error> {
    let mut found = Vec::new();
    let mut problems = Vec::new();
    for database in repository.folders("").await? {
        let Ok(database) = database.parse() else {
            continue;
        };
        if only_database.is_some_and(|only_database| only_database != database) {
            continue;
        }
        for id in repository.folders(&names::backups(database)).await? {
            if backup_id.is_some_and(|backup_id| backup_id != id) {
                continue;
            }
            match manifest::read(repository, database, &id).await {
                Ok(Some(manifest)) if (manifest.database, &manifest.id) == (database, &id) => {
                    found.push(manifest);
                }
                Ok(Some(manifest)) => problems.push(format!(
                    "the manifest of {id} is damaged: it describes backup {} of database {}",
                    manifest.id, manifest.database
                )),
                // The backup is in progress or was aborted.
                Ok(None) if backup_id.is_none() => {}
                Ok(None) => problems.push(format!(
                    "backup {id} has no manifest: it is in progress, was aborted or was pruned"
                )),
                Err(error) => problems.push(error_chain(&error)),
            }
        }
    }
    found.sort_by_key(|backup: &Manifest| backup.ended_unix_ms);
    let databases: std::collections::BTreeSet<u64> =
        found.iter().map(|backup| backup.database).collect();
    if databases.len() > 1 {
        problems.push(format!(
            "the repository contains backups of several databases ({}): select \
             one with --backup",
            databases
                .iter()
                .map(u64::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        ));
        return Ok((None, problems));
    }
    let any = !found.is_empty();
    let chosen = found
        .into_iter()
        .rev()
        .find(|backup| target.may_follow(backup));
    if chosen.is_none() && problems.is_empty() {
        problems.push(match (backup_id, any) {
            (_, true) => "no backup ended before the target".to_owned(),
            (Some(id), false) => format!("there is no backup named {id}"),
            (None, false) => format!("there is no backup in {}", repository.location()),
        });
    }
    Ok((chosen, problems))
}

#[cfg(test)]
mod tests;
