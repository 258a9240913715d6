//! Finds and fetches PostgreSQL's major versions for tests.
//!
//! A version that is installed from a Debian package is used as it is. Others come from conda-forge.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::run::capture_stdout;
use crate::{micromamba, root};

/// The major versions that `cargo xtask test --all` covers.
pub const TESTED: [u32; 5] = [14, 15, 16, 17, 18];

const PACKAGED: &str = "/usr/lib/postgresql";

/// Returns the `bin` directory of a major version, which is fetched if necessary.
pub fn fetch(number: u32) -> Result<PathBuf> {
    let packaged = Path::new(PACKAGED).join(format!("{number}/bin"));
    if packaged.join("postgres").exists() {
        return Ok(packaged);
    }
    let fetched = micromamba::cached(
        &format!("postgres-{number}"),
        &format!("postgresql={number}"),
    );
    let remedy = || format!("install micromamba or the Debian package postgresql-{number}");
    let bin = fetched.with_context(remedy)?.join("bin");
    let mut start = root::command("setpriv");
    start.args(["--reuid=postgres", "--regid=postgres", "--init-groups"]);
    start.arg(bin.join("postgres")).arg("--version");
    capture_stdout(start).context("the user postgres cannot run programs in the cache")?;
    Ok(bin)
}

/// The `bin` directory of the distribution's newest PostgreSQL.
pub fn distribution_server() -> Option<PathBuf> {
    let entries = fs::read_dir(PACKAGED).ok()?.flatten();
    let folders = entries.map(|entry| entry.path().join("bin"));
    folders.filter(|bin| bin.join("postgres").exists()).max()
}
