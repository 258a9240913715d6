//! Provides Node.js and its packages, for ESLint and the test applications.
//!
//! It comes from conda-forge, because Debian's is older and the test hosts must run it too.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::run::{in_repository, run};
use crate::{cache, micromamba};

const NODE: &str = "nodejs=26.10.0";
const PACKAGES: [&str; 4] = [
    "eslint@10.17.0",
    "@eslint/js@10.0.1",
    "knex@3.3.0",
    "pg@8.23.1",
];

/// Installs them, unless they are there.
pub fn fetch() -> Result<()> {
    let version = format!("{NODE} {}", PACKAGES.join(" "));
    cache::entry("node", &version, install).map(drop)
}

fn install(folder: &Path) -> Result<()> {
    micromamba::install(NODE, folder)?;
    let mut install = program("npm");
    install.args(["install", "--global", "--ignore-scripts"]);
    install.args(["--no-audit", "--no-fund"]);
    install.arg("--prefix").arg(folder).args(PACKAGES);
    run(install)
}

fn folder() -> PathBuf {
    cache::folder().join("node")
}

/// A script of one of the packages, which can import the others.
pub fn program(name: &str) -> Command {
    let bin = folder().join("bin");
    let mut command = in_repository(bin.join("node"));
    command.arg(bin.join(name));
    command.env("NODE_PATH", folder().join("lib/node_modules"));
    command
}
