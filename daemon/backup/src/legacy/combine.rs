//! Restores the incremental backups of version 0.1.0, with `pg_combinebackup` of the database's major version.

use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_core::features::restore::state::tablespace::mapping;

use crate::format::tablespaces::TablespaceDirs;
use crate::restore::planner::Plan;
use crate::{Error, Manifest};

/// The working directory, inside the new data directory, for the unpacked backups and the combined
/// result.
pub const PARTS: &str = "clusterd-parts";
const COMBINED: &str = "whole";

/// The first major version whose `pg_combinebackup` has `--link`.
const FIRST_MAJOR_WITH_LINK: u32 = 18;

/// The directory into which the backup at this index of the chain is unpacked.
pub fn part(into: &Path, number: usize) -> PathBuf {
    into.join(PARTS).join(number.to_string())
}

/// The directories for that backup's tablespaces. They are outside its data directory, where they
/// would be mistaken for its files.
pub fn part_tablespaces(into: &Path, number: usize, backup: &Manifest) -> TablespaceDirs {
    let parent = into.join(PARTS).join(format!("{number}-tablespaces"));
    let numbers = backup.tablespaces();
    let dir = |number: &str| (number.to_owned(), parent.join(number));
    numbers.map(dir).collect()
}

/// Combines the unpacked backups into one data directory, and removes them.
///
/// # Errors
/// Fails if `pg_combinebackup` or a file operation fails.
pub fn combine(binary: &Path, plan: &Plan) -> Result<(), Error> {
    let (into, last) = (plan.into.as_path(), plan.builds_on.len());
    let combined = into.join(PARTS).join(COMBINED);
    let mut command = Command::new(binary);
    // No sync is needed: the directory was not shut down cleanly, so PostgreSQL syncs it before it
    // reads WAL.
    command.args(["--no-sync", "--manifest-checksums=CRC32C", "--output"]);
    command.arg(&combined);
    let is_one_volume = plan.tablespaces.values().all(|dir| dir.starts_with(into));
    if plan.route.backup.major >= FIRST_MAJOR_WITH_LINK && is_one_volume {
        command.arg("--link");
    }
    for (number, dir) in part_tablespaces(into, last, &plan.route.backup) {
        if let Some(destination) = plan.tablespaces.get(&number) {
            command.arg(format!(
                "--tablespace-mapping={}",
                mapping(&dir, destination)
            ));
        }
    }
    command.args((0..=last).map(|number| part(into, number)));
    let output = command.output().map_err(Error::file("run", binary))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(Error::Refused(format!("pg_combinebackup: {text}")));
    }
    for entry in std::fs::read_dir(&combined).map_err(Error::file("read", &combined))? {
        let entry = entry.map_err(Error::file("read", &combined))?;
        let dir = into.join(entry.file_name());
        std::fs::rename(entry.path(), &dir).map_err(Error::file("move a file to", &dir))?;
    }
    let parts = into.join(PARTS);
    std::fs::remove_dir_all(&parts).map_err(Error::file("remove", &parts))
}
