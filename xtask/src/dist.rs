//! Builds the release tarball: binaries, systemd units, sample configuration, documentation and
//! checksums.
//!
//! The tarball is reproducible for the same tree, compiler and machine: entries are sorted, owned
//! by UID 0 and dated at the commit time. Uncommitted changes are rejected by default, because the
//! contents could not be traced to a commit.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::run::{cargo, repository, run, target_folder};

/// The binaries to install on a host.
const PROGRAMS: &[&str] = &[
    "clusterctl",
    "clusterd",
    "clusterd-backup",
    "clusterd-guard",
];

/// Files copied from the repository unchanged.
const FILES: &[&str] = &[
    "README.md",
    "CHANGELOG.md",
    "ARCHITECTURE.md",
    "LICENSE",
    "SECURITY.md",
];
const FOLDERS: &[&str] = &["config", "docs"];

/// Builds the release tarball and prints its path and checksum.
///
/// # Errors
/// The tree has uncommitted changes, the build fails, or a file cannot be written.
pub fn make(allow_changes: bool) -> Result<()> {
    let changes = git(&["status", "--porcelain"])?;
    if !changes.is_empty() && !allow_changes {
        bail!("the tree has uncommitted changes (use --allow-changes to include them):\n{changes}");
    }
    let commit = git(&["rev-parse", "HEAD"])?;
    let time = commit_time()?;
    let name = format!("matriarch-{}-{}", env!("CARGO_PKG_VERSION"), host()?);
    let programs = build()?;
    let folder = target_folder().join("dist");
    let stage = folder.join(&name);
    if stage.exists() {
        fs::remove_dir_all(&stage)
            .with_context(|| format!("could not remove {}", stage.display()))?;
    }
    fill(&stage, &programs)?;
    let mark = if changes.is_empty() {
        ""
    } else {
        " with changes"
    };
    write(&stage.join("COMMIT"), &format!("{commit}{mark}\n"))?;
    let sums = checksums(&stage)?;
    write(&stage.join("SHA256SUMS"), &sums)?;
    let file = folder.join(format!("{name}.tar.gz"));
    pack(&folder, &name, &file, &time)?;
    let sum = sha256(&folder, &format!("{name}.tar.gz"))?;
    write(&folder.join(format!("{name}.tar.gz.sha256")), &sum)?;
    println!("{}", file.display());
    print!("{sum}");
    Ok(())
}

/// A separate target directory, because the release flags would invalidate other builds.
fn build_folder() -> PathBuf {
    target_folder().join("dist").join("build")
}

fn commit_time() -> Result<String> {
    git(&["show", "--no-patch", "--format=%ct", "HEAD"])
}

/// Builds the release binaries without local paths in them, and returns their directory.
///
/// # Errors
/// The build fails.
pub fn build() -> Result<PathBuf> {
    let mut build = cargo(&["build", "--profile", "dist", "--locked"]);
    for program in ["clusterd", "clusterd-guard", "clusterctl", "cluster-backup"] {
        build.args(["-p", program]);
    }
    let mut flags = std::env::var("RUSTFLAGS").unwrap_or_default();
    flags += &format!(" --remap-path-prefix={}=.", repository().display());
    if let Some(home) = cargo_home() {
        flags += &format!(" --remap-path-prefix={}=cargo", home.display());
    }
    build.env("RUSTFLAGS", flags.trim());
    build.env("CARGO_TARGET_DIR", build_folder());
    build.env("SOURCE_DATE_EPOCH", commit_time()?);
    run(build).context("could not build the release")?;
    Ok(build_folder().join("dist"))
}

fn cargo_home() -> Option<PathBuf> {
    let set = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    set.or_else(|| Some(Path::new(&std::env::var_os("HOME")?).join(".cargo")))
}

/// Copies the tarball's contents into the staging directory.
fn fill(stage: &Path, programs: &Path) -> Result<()> {
    for program in PROGRAMS {
        copy(
            &programs.join(program),
            &stage.join("bin").join(program),
            0o755,
        )?;
    }
    for file in FILES {
        copy(&repository().join(file), &stage.join(file), 0o644)?;
    }
    for folder in FOLDERS {
        for file in files_below(&repository().join(folder))? {
            let destination = stage.join(file.strip_prefix(repository())?);
            copy(&file, &destination, 0o644)?;
        }
    }
    Ok(())
}

/// Lists the files under a directory recursively, in sorted order.
fn files_below(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let entries =
        fs::read_dir(folder).with_context(|| format!("could not list {}", folder.display()))?;
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files_below(&path)?);
        } else {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn copy(from: &Path, to: &Path, mode: u32) -> Result<()> {
    if let Some(folder) = to.parent() {
        fs::create_dir_all(folder)
            .with_context(|| format!("could not create {}", folder.display()))?;
    }
    fs::copy(from, to).with_context(|| format!("could not copy {}", from.display()))?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode))
        .with_context(|| format!("could not set the permissions of {}", to.display()))
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("could not write {}", path.display()))
}

/// Returns the checksums of all files in the format of `sha256sum --check`.
fn checksums(stage: &Path) -> Result<String> {
    let mut sums = String::new();
    for file in files_below(stage)? {
        let name = file.strip_prefix(stage)?.display().to_string();
        sums += &sha256(stage, &name)?;
    }
    Ok(sums)
}

fn sha256(folder: &Path, name: &str) -> Result<String> {
    let mut command = Command::new("sha256sum");
    command.arg(name).current_dir(folder);
    capture_stdout(command)
}

/// Creates the tarball with a fixed order, owner and time, and no name or time in the gzip header.
fn pack(folder: &Path, name: &str, file: &Path, time: &str) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--sort=name", "--format=gnu"])
        .args(["--owner=0", "--group=0", "--numeric-owner"])
        .args(["--mode=u=rwX,go=rX", &format!("--mtime=@{time}")])
        .args(["--use-compress-program", "gzip --no-name --best"])
        .arg("--file")
        .arg(file)
        .arg("--directory")
        .arg(folder)
        .arg(name);
    run(tar)
}

/// The host's target triple.
fn host() -> Result<String> {
    let mut rustc = Command::new("rustc");
    rustc.arg("-vV");
    let version = capture_stdout(rustc)?;
    let host = version.lines().find_map(|line| line.strip_prefix("host: "));
    host.map(str::to_owned)
        .context("`rustc -vV` did not print the host triple")
}

fn git(arguments: &[&str]) -> Result<String> {
    let mut git = Command::new("git");
    git.args(arguments).current_dir(repository());
    Ok(capture_stdout(git)?.trim().to_owned())
}

fn capture_stdout(mut command: Command) -> Result<String> {
    let shown = crate::run::show(&command);
    let output = command
        .output()
        .with_context(|| format!("could not start `{shown}`"))?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "`{shown}` failed: {stderr}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
