//! Builds the binaries of earlier releases for the upgrade tests and the idle benchmark.
//!
//! The releases share a target directory, because they have most dependencies in common.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cache;
use crate::dist::PACKAGES;
use crate::run::{cargo, repository, run, target_folder};
use crate::targets::Test;
use crate::tools::PROGRAMS;

/// The version of each release, as it appears in the names of tests, and its commit.
pub const RELEASES: [(&str, &str); 4] = [
    ("0_1_0", "ebb1f85429b3e8861f3ef96ce6eb6c65a2b4fd9c"),
    ("0_2_0", "2552ef177da3c1296b366f2d23fc88aad6797667"),
    ("0_3_0", "28fe1d926120b0ef4d035e0349204bdb678f53e6"),
    ("0_4_0", "40f93d7acd6c70ca2fab6054756303e12a414edf"),
];

/// Whether a test runs the binaries of the release `version`. Its name says so.
pub fn is_needed(version: &str, test: &Test) -> bool {
    test.is_privileged && test.name.contains(&format!("from_{version}"))
}

/// Returns the directory with a release's binaries, building them unless the environment `variable`
/// names one.
///
/// # Errors
/// The commit is not in this checkout, or does not build.
pub fn binaries(commit: &str, variable: &str) -> Result<PathBuf> {
    if let Some(folder) = std::env::var_os(variable) {
        return Ok(std::path::absolute(folder)?);
    }
    let name = format!("release-{commit:.8}");
    cache::entry(&name, commit, |programs| build(commit, variable, programs))
}

fn build(commit: &str, variable: &str, programs: &Path) -> Result<()> {
    let work = target_folder().join("previous/work");
    let found = git(&["cat-file", "-e", commit])
        .status()
        .context("could not start git")?;
    ensure!(
        found.success(),
        "the upgrade tests need commit {commit}: run `git fetch --unshallow`, \
         or set {variable} to a directory with that release's binaries"
    );
    export_source(commit, &work)?;
    compile(&work)?;
    fs::create_dir_all(programs)
        .with_context(|| format!("could not create {}", programs.display()))?;
    for name in PROGRAMS {
        let built = work.join("build/debug").join(name);
        fs::copy(&built, programs.join(name))
            .with_context(|| format!("could not copy {}", built.display()))?;
    }
    Ok(())
}

/// Builds the previous release with its own `cargo xtask dist` profile, and returns the directory of
/// its binaries.
///
/// # Errors
/// The commit is not in this checkout, or does not build.
pub fn latest_as_shipped() -> Result<PathBuf> {
    let [.., (_, commit)] = RELEASES;
    let work = target_folder().join(format!("previous/{commit}-dist"));
    let programs = work.join("build/dist");
    if !PROGRAMS.iter().all(|name| programs.join(name).exists()) {
        export_source(commit, &work)?;
        let mut build = cargo(&["build", "--locked", "--profile", "dist"]);
        for package in PACKAGES {
            build.args(["-p", package]);
        }
        build
            .current_dir(work.join("source"))
            .env("CARGO_TARGET_DIR", work.join("build"));
        run(build).context("could not build the earlier release")?;
    }
    Ok(programs)
}

fn git(arguments: &[&str]) -> Command {
    let mut command = Command::new("git");
    command.args(arguments).current_dir(repository());
    command
}

fn export_source(commit: &str, folder: &Path) -> Result<()> {
    let (source, archive) = (folder.join("source"), folder.join("source.tar"));
    if source.exists() {
        fs::remove_dir_all(&source)
            .with_context(|| format!("could not remove {}", source.display()))?;
    }
    fs::create_dir_all(&source)
        .with_context(|| format!("could not create {}", source.display()))?;
    let mut pack = git(&["archive", "--format=tar", "--output"]);
    pack.arg(&archive).arg(commit);
    run(pack)?;
    let mut unpack = Command::new("tar");
    // Use the current time as mtime (-m), or cargo would consider artifacts of another commit
    // fresh.
    unpack.arg("-xmf").arg(&archive).arg("-C").arg(&source);
    run(unpack)?;
    fs::remove_file(&archive).context("could not remove the source archive")
}

fn compile(folder: &Path) -> Result<()> {
    let mut build = cargo(&["build", "--locked", "--workspace"]);
    for program in PROGRAMS {
        build.args(["--bin", program]);
    }
    build.args(["--config", "profile.dev.debug=false"]);
    build.args(["--config", "profile.dev.package.cluster-core.opt-level=0"]);
    build
        .current_dir(folder.join("source"))
        .env("CARGO_TARGET_DIR", folder.join("build"))
        .env("CARGO_INCREMENTAL", "0");
    run(build).context("could not build the earlier release")
}
