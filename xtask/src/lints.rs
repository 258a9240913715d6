//! Lints the test applications, which are written in Python, JavaScript and Java.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::micromamba;
use crate::run::{in_repository, run, target_folder};

/// The Python package.
pub const RUFF: [&str; 1] = ["ruff==0.17.8"];
/// From conda-forge, because Debian 12's Node.js is too old for ESLint.
const NODE: &str = "nodejs=22.22.3";
const ESLINT: [&str; 2] = ["eslint@10.17.0", "@eslint/js@10.0.1"];

/// The jar file of the distribution's HikariCP.
pub const HIKARI: &str = "/usr/share/java/HikariCP.jar";
const PROGRAMS: &str = "tests/harness/applications/programs";

/// The virtual environment that has Ruff.
pub fn ruff_folder() -> PathBuf {
    target_folder().join("ruff")
}

/// Installs Node.js and ESLint, unless they are there.
pub fn fetch_eslint() -> Result<()> {
    let folder = eslint_folder()?;
    if folder.join("bin/eslint").exists() {
        return Ok(());
    }
    micromamba::install(NODE, &folder)?;
    let mut install = node_program("npm")?;
    install.args([
        "install",
        "--global",
        "--ignore-scripts",
        "--no-audit",
        "--no-fund",
    ]);
    install.arg("--prefix").arg(&folder).args(ESLINT);
    run(install)
}

/// Runs Ruff's linter and checks the format.
pub fn check_python() -> Result<()> {
    for task in [&["check"][..], &["format", "--check"]] {
        let mut ruff = in_repository(std::path::absolute(ruff_folder())?.join("bin/ruff"));
        ruff.args(task)
            .args(["--no-cache", "--config=.config/ruff.toml", PROGRAMS]);
        run(ruff)?;
    }
    Ok(())
}

/// Runs ESLint.
pub fn check_javascript() -> Result<()> {
    let mut eslint = node_program("eslint")?;
    eslint.args([
        "--config=.config/eslint.config.cjs",
        "--max-warnings=0",
        PROGRAMS,
    ]);
    // The configuration imports its rules from there.
    eslint.env("NODE_PATH", eslint_folder()?.join("lib/node_modules"));
    run(eslint)
}

/// Compiles with every warning as an error.
pub fn check_java() -> Result<()> {
    let classes = std::path::absolute(target_folder().join("java-lint"))?;
    fs::create_dir_all(&classes)
        .with_context(|| format!("could not create {}", classes.display()))?;
    let mut javac = in_repository("javac");
    javac.args([
        "-Xlint:all",
        "-Werror",
        "--release",
        "17",
        "-cp",
        HIKARI,
        "-d",
    ]);
    javac
        .arg(classes)
        .arg(format!("{PROGRAMS}/HikariClient.java"));
    run(javac)
}

fn eslint_folder() -> Result<PathBuf> {
    Ok(std::path::absolute(target_folder().join("eslint"))?)
}

/// A script in ESLint's environment, run by the pinned Node.js.
fn node_program(name: &str) -> Result<Command> {
    let bin = eslint_folder()?.join("bin");
    let mut command = in_repository(bin.join("node"));
    command.arg(bin.join(name));
    Ok(command)
}
