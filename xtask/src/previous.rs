//! Builds the binaries of earlier releases for the upgrade tests and the idle benchmark.
//!
//! The build uses its own target directory, seeded with the dependencies that are already compiled.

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
    seed(&work.join("build"));
    compile(&work)?;
    fs::create_dir_all(programs)
        .with_context(|| format!("could not create {}", programs.display()))?;
    for name in PROGRAMS {
        let built = work.join("build/debug").join(name);
        fs::copy(&built, programs.join(name))
            .with_context(|| format!("could not copy {}", built.display()))?;
    }
    fs::remove_dir_all(&work).with_context(|| format!("could not remove {}", work.display()))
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
    // With `--examples` (there are none), cargo resolves dependency features as it does for tests,
    // so the seeded dependencies are not recompiled.
    let mut build = cargo(&["build", "--locked", "--workspace", "--examples"]);
    for program in PROGRAMS {
        build.args(["--bin", program]);
    }
    // These affect only the workspace's crates, so the seeded dependencies stay fresh.
    build.args(["--config", "profile.dev.debug=false"]);
    build.args(["--config", "profile.dev.package.cluster-core.opt-level=0"]);
    build
        .current_dir(folder.join("source"))
        .env("CARGO_TARGET_DIR", folder.join("build"))
        .env("CARGO_INCREMENTAL", "0");
    run(build).context("could not build the earlier release")
}

/// Seeds the target directory with the compiled dependencies. Errors are ignored, because cargo
/// rebuilds whatever is missing.
fn seed(build: &Path) {
    let (from, to) = (target_folder().join("debug"), build.join("debug"));
    if to.exists() || !from.exists() {
        return;
    }
    let _ = fs::create_dir_all(&to);
    // Cargo modifies these files in place, so copy them, preserving the mtimes that it uses for
    // freshness.
    let mut copy = Command::new("cp");
    copy.arg("--archive")
        .args([from.join(".fingerprint"), from.join("build")]);
    let _ = copy.arg(&to).status();
    let _ = seed_libraries(&from.join("deps"), &to.join("deps"));
}

/// Hard-links the libraries, which cargo replaces but never modifies in place.
fn seed_libraries(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)?.flatten() {
        let (path, destination) = (entry.path(), to.join(entry.file_name()));
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("rlib" | "rmeta" | "so") => fs::hard_link(&path, &destination)?,
            Some("d") => {
                let time = entry.metadata()?.modified()?;
                fs::copy(&path, &destination)?;
                fs::File::options()
                    .write(true)
                    .open(&destination)?
                    .set_modified(time)?;
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}
