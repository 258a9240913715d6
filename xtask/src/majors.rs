//! Fetches additional PostgreSQL major versions for tests. They are unpacked under the target
//! directory, not installed.
//!
//! A version that is installed from a Debian package is used as it is. Others come from conda-forge.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::run::{run, target_folder};
use crate::{micromamba, root};

/// The major versions that the default test set needs besides the distribution's, oldest first.
pub const DEFAULT: [u32; 3] = [16, 17, 18];

/// Fetches a major version unless it is already available.
pub fn fetch(number: u32) -> Result<()> {
    if starts_as_postgres(&installed_folder(number)) {
        return Ok(());
    }
    fetch_from_conda_forge(number).with_context(|| format!("could not fetch PostgreSQL {number}; install micromamba or the Debian package postgresql-{number}"))
}

/// `bin` directories for the default test set: the distribution's PostgreSQL and the newest major version.
pub fn default_servers() -> Result<OsString> {
    let newest = DEFAULT
        .last()
        .map(|number| installed_folder(*number).join("bin"));
    // User postgres may be unable to follow a link inside the target directory.
    let resolve = |bin: PathBuf| {
        bin.canonicalize()
            .with_context(|| format!("could not resolve {}", bin.display()))
    };
    let servers: Result<BTreeSet<_>> = distribution_servers()
        .into_iter()
        .chain(newest)
        .map(resolve)
        .collect();
    Ok(std::env::join_paths(servers?)?)
}

/// The distribution's installation of a major version if there is one, otherwise ours.
fn installed_folder(number: u32) -> PathBuf {
    let packaged = Path::new("/usr/lib/postgresql").join(number.to_string());
    if packaged.join("bin/postgres").exists() {
        packaged
    } else {
        major_folder(number)
    }
}

fn major_folder(number: u32) -> PathBuf {
    target_folder().join("postgres").join(number.to_string())
}

/// Whether the binaries exist and user postgres can run them.
fn starts_as_postgres(folder: &Path) -> bool {
    let needed = [
        "postgres",
        "initdb",
        "pg_basebackup",
        "pg_rewind",
        "pg_controldata",
    ];
    needed.iter().all(|program| {
        root::command("setpriv")
            .args([
                "--reuid",
                "postgres",
                "--regid",
                "postgres",
                "--init-groups",
            ])
            .arg(folder.join("bin").join(program))
            .arg("--version")
            .output()
            .is_ok_and(|output| output.status.success())
    })
}

/// The `bin` directories of the distribution's PostgreSQL installations.
pub fn distribution_servers() -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir("/usr/lib/postgresql") else {
        return Vec::new();
    };
    entries
        .flatten()
        .map(|entry| entry.path().join("bin"))
        .filter(|bin| bin.join("postgres").exists())
        .collect()
}

fn fetch_from_conda_forge(number: u32) -> Result<()> {
    let folder = store()?.join("conda-forge").join(number.to_string());
    micromamba::install(&format!("postgresql={number}"), &folder)?;
    make_world_readable(&folder)?;
    link(number, &folder)
}

fn make_world_readable(folder: &Path) -> Result<()> {
    let mut allow = Command::new("chmod");
    allow.args(["-R", "a+rX"]).arg(folder);
    run(allow)
}

/// Links an installation into the target directory, where the tests expect it. The files may be
/// elsewhere, because user postgres cannot always access that directory.
fn link(number: u32, install: &Path) -> Result<()> {
    let link = major_folder(number);
    if let Some(parent) = link.parent() {
        fs::create_dir_all(parent)
            .with_context(|| format!("could not create {}", parent.display()))?;
    }
    if link.is_symlink() {
        fs::remove_file(&link).with_context(|| format!("could not remove {}", link.display()))?;
    }
    std::os::unix::fs::symlink(install, &link)
        .with_context(|| format!("could not create symlink {}", link.display()))?;
    if !starts_as_postgres(&link) {
        bail!("PostgreSQL {number} was unpacked, but user postgres cannot run it");
    }
    Ok(())
}

/// Returns the directory in which to unpack software that user postgres runs. It is under the
/// target directory, or under /var/lib if that user cannot access it (as in a private home
/// directory).
pub fn store() -> Result<PathBuf> {
    let target = target_folder();
    fs::create_dir_all(&target)
        .with_context(|| format!("could not create {}", target.display()))?;
    let target = target.canonicalize()?;
    let is_open = |folder: &Path| {
        fs::metadata(folder).is_ok_and(|entry| entry.permissions().mode() & 0o001 != 0)
    };
    if target.ancestors().all(is_open) {
        return Ok(target.join("postgres"));
    }
    let outside = PathBuf::from("/var/lib/matriarch-test-postgres");
    let mut make = root::command("install");
    make.args(["-d", "-m", "0777"]).arg(&outside);
    run(make)?;
    Ok(outside)
}
