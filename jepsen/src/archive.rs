//! Checks that a restore from the repository contains every acknowledged row, whatever faults hit
//! the repository or the archivers.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use cluster_tests::{Cluster, History};

use crate::checker::{Finding, Verdict};

/// Restores the latest state to a standalone server and checks it for each acknowledged row.
///
/// # Errors
/// The latest WAL was not archived, or the restore failed.
pub fn check(cluster: &Cluster, history: &History) -> Result<Verdict> {
    cluster.wait_archived()?;
    let copy = cluster.restore("judged", &["--latest"])?;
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
