//! Builds the binaries of the previous release for the upgrade tests.
//!
//! The build uses its own target directory, seeded with the dependencies that are already compiled.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::run::{cargo, repository, run, target_folder};
use crate::tools::PROGRAMS;

/// The commit of release 0.1.0.
const RELEASE: &str = "ebb1f85429b3e8861f3ef96ce6eb6c65a2b4fd9c";

/// Names the directory that holds the release's binaries.
pub const VARIABLE: &str = "MATRIARCH_EARLIER_PROGRAMS";

/// Returns the directory with the release's binaries, building them if necessary.
///
/// # Errors
/// The commit is not in this checkout, or does not build.
pub fn binaries() -> Result<PathBuf> {
    if let Some(folder) = std::env::var_os(VARIABLE) {
        return Ok(std::path::absolute(folder)?);
    }
    let previous = target_folder().join("previous");
    let (programs, work) = (previous.join(RELEASE), previous.join("work"));
    if PROGRAMS.iter().all(|name| programs.join(name).exists()) {
        return Ok(programs);
    }
    let found = git(&["cat-file", "-e", RELEASE])
        .status()
        .context("start git")?;
    ensure!(
        found.success(),
        "the upgrade tests need commit {RELEASE}: run `git fetch --unshallow`, \
         or set {VARIABLE} to a directory with that release's binaries"
    );
    take_out(RELEASE, &work)?;
    seed(&work.join("build"));
    compile(&work)?;
    fs::create_dir_all(&programs).with_context(|| format!("create {}", programs.display()))?;
    for name in PROGRAMS {
        let built = work.join("build/debug").join(name);
        fs::rename(&built, programs.join(name))
            .with_context(|| format!("move {}", built.display()))?;
    }
    fs::remove_dir_all(&work).with_context(|| format!("remove {}", work.display()))?;
    Ok(programs)
}

fn git(arguments: &[&str]) -> Command {
    let mut command = Command::new("git");
    command.args(arguments).current_dir(repository());
    command
}

fn take_out(commit: &str, folder: &Path) -> Result<()> {
    let (source, archive) = (folder.join("source"), folder.join("source.tar"));
    if source.exists() {
        fs::remove_dir_all(&source).with_context(|| format!("empty {}", source.display()))?;
    }
    fs::create_dir_all(&source).with_context(|| format!("make {}", source.display()))?;
    let mut pack = git(&["archive", "--format=tar", "--output"]);
    pack.arg(&archive).arg(commit);
    run(pack)?;
    let mut unpack = Command::new("tar");
    // New times (-m), or cargo would take what it built of another commit for newer.
    unpack.arg("-xmf").arg(&archive).arg("-C").arg(&source);
    run(unpack)?;
    fs::remove_file(&archive).context("remove the archive")
}

fn compile(folder: &Path) -> Result<()> {
    // The same features of foreign crates as in this tree, so that those are not compiled again: with examples,
    // of which there are none, cargo chooses them as for tests.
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
    run(build).context("the previous release does not build")
}

/// Begins the folder with what is compiled of foreign crates already. Whatever of this fails costs time
/// and nothing else: cargo compiles what it does not find.
fn seed(build: &Path) {
    let (from, to) = (target_folder().join("debug"), build.join("debug"));
    if to.exists() || !from.exists() {
        return;
    }
    let _ = fs::create_dir_all(&to);
    // Cargo writes into these files: a copy, with the times that tell it what is fresh.
    let mut copy = Command::new("cp");
    copy.arg("--archive")
        .args([from.join(".fingerprint"), from.join("build")]);
    let _ = copy.arg(&to).status();
    let _ = seed_libraries(&from.join("deps"), &to.join("deps"));
}

/// Libraries are never written into, only replaced: links are enough.
fn seed_libraries(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)?.flatten() {
        let (path, place) = (entry.path(), to.join(entry.file_name()));
        match path.extension().and_then(|end| end.to_str()) {
            Some("rlib" | "rmeta" | "so") => fs::hard_link(&path, &place)?,
            Some("d") => {
                let time = entry.metadata()?.modified()?;
                fs::copy(&path, &place)?;
                fs::File::options()
                    .write(true)
                    .open(&place)?
                    .set_modified(time)?;
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}
