//! Checks that a restore from the first backup contains every acknowledged row, whatever faults hit
//! the archive or the archivers.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use clap::ValueEnum;
use cluster_tests::cluster::own_archiver::OwnArchiver;
use cluster_tests::{Cluster, ClusterBuilder, History};

use crate::checker::{Finding, Verdict};

/// A kind of archiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Archiver {
    /// The built-in repository.
    Repository,
    /// A repository that pgBackRest manages.
    Pgbackrest,
    /// An own `archive_command` and `restore_command`.
    Commands,
    /// An own `archive_command` alone.
    ArchiveCommand,
}

impl Archiver {
    /// Configures a cluster with it.
    pub fn add_to(self, spec: ClusterBuilder) -> ClusterBuilder {
        match self {
            Archiver::Repository => spec.repository(),
            Archiver::Pgbackrest => spec.pgbackrest(),
            Archiver::Commands => spec.own_archiver(OwnArchiver::Readable),
            Archiver::ArchiveCommand => spec.own_archiver(OwnArchiver::WriteOnly),
        }
    }
}

/// The backup that is taken before the faults.
pub enum FirstBackup {
    /// One in the repository, with its id.
    Repository(String),
    /// One of `pg_basebackup`.
    Plain,
}

/// Takes the backup, if the cluster has an archive.
///
/// # Errors
/// The backup failed.
pub fn back_up(cluster: &Cluster) -> Result<Option<FirstBackup>> {
    if cluster.has_own_archiver() {
        return cluster
            .take_plain_backup()
            .map(|()| Some(FirstBackup::Plain));
    }
    if !cluster.has_repository() {
        return Ok(None);
    }
    cluster.ctl(&["backup", "create"])?;
    let list: serde_json::Value =
        serde_json::from_str(&cluster.ctl(&["backup", "list", "-o", "json"])?)?;
    let id = list[0]["id"]
        .as_str()
        .with_context(|| format!("no backup in {list}"))?;
    Ok(Some(FirstBackup::Repository(id.to_owned())))
}

/// Restores the latest state to a standalone server and checks it for each acknowledged row.
///
/// # Errors
/// The restored copy could not be read.
pub fn check(cluster: &Cluster, backup: &FirstBackup, history: &History) -> Result<Verdict> {
    let archived = cluster
        .wait_archived()
        .and_then(|()| cluster.wait_delivered());
    let restored = archived.and_then(|()| match backup {
        FirstBackup::Repository(id) => cluster.restore("judged", &["--latest", "--backup", id]),
        FirstBackup::Plain => cluster.restore_plain_backup(),
    });
    let copy = match restored {
        Ok(copy) => copy,
        Err(error) => {
            let mut verdict = Verdict::new("archive", "no restored copy".to_owned());
            let failure = Finding::new(
                "the latest state cannot be restored",
                [format!("{error:#}")],
            );
            verdict.violations.push(failure);
            return Ok(verdict);
        }
    };
    let lines = copy.sql("SELECT writer || ' ' || number FROM written")?;
    copy.remove()?;
    let mut found = BTreeSet::new();
    for line in &lines {
        let (writer, number) = line
            .split_once(' ')
            .context("expected a writer and a row number")?;
        found.insert((writer.parse::<u32>()?, number.parse::<i64>()?));
    }
    let summary = format!("{} rows in the restored copy", found.len());
    let mut verdict = Verdict::new("archive", summary);
    let is_missing =
        |row: &&cluster_tests::clients::writer::Row| !found.contains(&(row.writer, row.number));
    let missing: Vec<_> = history.rows.iter().filter(is_missing).collect();
    if let Some(first) = missing.first() {
        let name = format!(
            "{} acknowledged rows are missing from the restored copy",
            missing.len()
        );
        verdict
            .violations
            .push(Finding::new(&name, [format!("{first:?}")]));
    }
    Ok(verdict)
}
