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

pub use report::{Findings, Level, Measurements, Outcome, Report, Verdict};

use crate::format::manifest::Manifest;

use crate::restore::Target;
use crate::storage::succession;
use crate::storage::usability::survey;
use crate::{Error, Repository};

/// Chooses the named backup, or the newest in any condition. An unreadable manifest is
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
    let selected = Box::pin(succession::select(
        repository,
        only_database,
        backup_id,
        target.unix_ms(),
    ))
    .await?;
    let listed = survey(repository, selected.database).await?;
    let is_wanted = |id: &String| backup_id.is_none_or(|wanted| wanted == id);
    let mut problems = Vec::new();
    for id in listed.incomplete.iter().filter(|id| is_wanted(id)) {
        match listed.conditions.get(id) {
            Some(condition) => problems.push(condition.describe(id)),
            None if backup_id.is_none() => {}
            None => problems.push(format!(
                "backup {id} has no manifest: it is in progress, was aborted or was pruned"
            )),
        }
    }
    let mut found = listed.backups;
    found.retain(|backup| is_wanted(&backup.id));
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
