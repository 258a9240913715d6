//! Restores the incremental backups of version 0.1.0, with `pg_combinebackup` of the database's major version.

use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_core::model::tablespace::mapping;

use crate::restore::Plan;
use crate::tablespaces::Places;
use crate::{Error, Manifest};

/// Within the data directory that is to be: the backups, and what is made of them.
pub const PARTS: &str = "clusterd-parts";
const WHOLE: &str = "whole";

/// The first major whose program links files instead of copying them. Source: PostgreSQL 18's release notes.
const LINKS: u32 = 18;

/// Where the backup at this place of its chain is unpacked to.
pub fn part(into: &Path, number: usize) -> PathBuf {
    into.join(PARTS).join(number.to_string())
}

/// Where the tablespaces of that one are unpacked to: beside it, or they would be taken for files of the data directory.
pub fn part_tablespaces(into: &Path, number: usize, backup: &Manifest) -> Places {
    let beside = into.join(PARTS).join(format!("{number}-tablespaces"));
    let numbers = backup.tablespaces();
    let place = |number: &str| (number.to_owned(), beside.join(number));
    numbers.map(place).collect()
}

/// Makes one data directory of the parts, and removes them.
///
/// # Errors
/// What the program said; the files.
pub fn combine(program: &Path, plan: &Plan) -> Result<(), Error> {
    let (into, last) = (plan.into.as_path(), plan.builds_on.len());
    let whole = into.join(PARTS).join(WHOLE);
    let mut command = Command::new(program);
    // PostgreSQL makes all of it durable before it reads WAL: this was never stopped cleanly.
    command.args(["--no-sync", "--manifest-checksums=CRC32C", "--output"]);
    command.arg(&whole);
    let is_one_volume = plan.tablespaces.values().all(|it| it.starts_with(into));
    if plan.route.backup.major >= LINKS && is_one_volume {
        command.arg("--link");
    }
    for (number, place) in part_tablespaces(into, last, &plan.route.backup) {
        if let Some(ours) = plan.tablespaces.get(&number) {
            command.arg(format!("--tablespace-mapping={}", mapping(&place, ours)));
        }
    }
    command.args((0..=last).map(|number| part(into, number)));
    let said = command.output().map_err(file("run", program))?;
    if !said.status.success() {
        let text = String::from_utf8_lossy(&said.stderr).trim().to_owned();
        return Err(Error::Refused(format!("pg_combinebackup: {text}")));
    }
    for entry in std::fs::read_dir(&whole).map_err(file("read", &whole))? {
        let entry = entry.map_err(file("read", &whole))?;
        let place = into.join(entry.file_name());
        std::fs::rename(entry.path(), &place).map_err(file("put in place", &place))?;
    }
    let parts = into.join(PARTS);
    std::fs::remove_dir_all(&parts).map_err(file("remove", &parts))
}

fn file(verb: &'static str, path: &Path) -> impl Fn(std::io::Error) -> Error + use<> {
    let path = path.to_owned();
    move |source| Error::File {
        verb,
        path: path.clone(),
        source,
    }
}
