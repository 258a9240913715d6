//! Builds the release: a tarball, a Debian package and an RPM with the same contents.
//!
//! All are reproducible for the same tree, compiler and machine: entries are sorted, owned by UID 0
//! and dated at the commit time. Uncommitted changes are rejected by default, because the contents
//! could not be traced to a commit.

pub mod container;
mod contents;
mod debian;
mod files;
mod package;
pub mod repositories;
mod rpm;
mod tarball;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use clap::Args;

use self::contents::Contents;
use self::files::{checksum, write};
use self::package::Compression;
use crate::run::{capture_stdout, cargo, repository, run, target_folder};
use crate::setup::{self, Need};

pub use self::debian::check_scripts;

/// Names the binaries to test instead of the debug build, such as the shipped ones.
pub const PROGRAMS_VARIABLE: &str = "MATRIARCH_PROGRAMS";

/// Names the package that the installation tests use.
pub const PACKAGE_VARIABLE: &str = "MATRIARCH_PACKAGE";

/// Names two RPMs for the installation tests, in the syntax of `PATH`.
pub const RPMS_VARIABLE: &str = "MATRIARCH_RPMS";

/// The Cargo packages that provide the shipped binaries.
pub const PACKAGES: [&str; 4] = ["clusterd", "clusterd-guard", "clusterctl", "cluster-backup"];

/// Options of `cargo xtask dist`.
#[derive(Args)]
pub struct Options {
    /// Allow uncommitted changes, and note them in the tarball.
    #[arg(long)]
    allow_changes: bool,
    /// Ship the binaries in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Build only the tarball, which needs no packaging tools.
    #[arg(long)]
    no_package: bool,
}

/// Builds the tarball and the packages, and prints their paths and checksums.
///
/// # Errors
/// The tree has uncommitted changes, the build fails, a file cannot be written, or lintian reports
/// an error.
pub fn make(options: &Options) -> Result<()> {
    let changes = git(&["status", "--porcelain"])?;
    if !changes.is_empty() && !options.allow_changes {
        bail!("the tree has uncommitted changes (use --allow-changes to include them):\n{changes}");
    }
    let mut commit = git(&["rev-parse", "HEAD"])?;
    if !changes.is_empty() {
        commit += " with changes";
    }
    let needs = [Need::Packaging, Need::Lintian, Need::Rpmbuild];
    if !options.no_package && needs.iter().any(|need| !need.missing_packages().is_empty()) {
        setup::install(&needs)
            .context("could not install the packaging tools (--no-package does not need them)")?;
    }
    let binaries = match &options.binaries {
        Some(binaries) => binaries.clone(),
        None => build()?,
    };
    let folder = target_folder().join("dist");
    let contents = Contents::prepare(&binaries, &folder, commit_time()?)?;
    if options.no_package {
        return publish(&tarball::make(&contents, &commit)?);
    }
    // Compression and lintian use one core each.
    let mut package = None;
    let [tarball, rpm] = std::thread::scope(|scope| {
        scope.spawn(|| {
            let made = debian::make(&contents, Compression::Xz);
            package = Some(made.and_then(|file| debian::lint(&file).map(|()| file)));
        });
        let rpm = rpm::Stage::new(&contents).and_then(|stage| stage.pack(1, Compression::Xz));
        [tarball::make(&contents, &commit), rpm]
    });
    let mut files = [Some(tarball), package, Some(rpm)].into_iter().flatten();
    files.try_for_each(|file| publish(&file?))
}

/// Packages the binaries under test quickly, without lintian, and returns the package's path.
///
/// # Errors
/// The binaries are not built, or a Debian tool fails.
pub fn test_package() -> Result<PathBuf> {
    package_of(&binaries_under_test())
}

fn binaries_under_test() -> PathBuf {
    other_binaries().unwrap_or_else(|| target_folder().join("debug"))
}

/// The directory that [`PROGRAMS_VARIABLE`] names.
pub fn other_binaries() -> Option<PathBuf> {
    std::path::absolute(std::env::var_os(PROGRAMS_VARIABLE)?).ok()
}

/// Like [`test_package`], but of the binaries in this directory.
///
/// # Errors
/// A Debian tool fails.
pub fn package_of(binaries: &Path) -> Result<PathBuf> {
    debian::make(&contents_of(binaries)?, Compression::Fast)
}

/// Packages the binaries under test as an RPM and as its successor, for [`RPMS_VARIABLE`].
///
/// # Errors
/// The binaries are not built, or rpmbuild fails.
pub fn test_rpms() -> Result<OsString> {
    let contents = contents_of(&binaries_under_test())?;
    let stage = rpm::Stage::new(&contents)?;
    let pack = |release| stage.pack(release, Compression::Fast);
    Ok(std::env::join_paths([pack(1)?, pack(2)?])?)
}

fn contents_of(binaries: &Path) -> Result<Contents> {
    Contents::prepare(binaries, &target_folder().join("package"), commit_time()?)
}

/// Writes the file's checksum beside it, and prints its path and the checksum.
fn publish(file: &Path) -> Result<()> {
    let folder = file.parent().context("the release has no directory")?;
    let sum = checksum("sha256sum", folder, &[file.to_owned()])?;
    write(Path::new(&format!("{}.sha256", file.display())), &sum)?;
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
    build_targets(PACKAGES.map(|package| ["-p", package]).as_flattened())
}

/// Like [`build`], and adds this binary of the test harness to the directory. It is built separately,
/// so that it cannot change how the dependencies of the release are compiled.
///
/// # Errors
/// A build fails.
pub fn build_with_tool(binary: &str) -> Result<PathBuf> {
    build()?;
    build_targets(&["--workspace", "--bin", binary])
}

fn build_targets(selection: &[&str]) -> Result<PathBuf> {
    let mut build = cargo(&["build", "--profile", "dist", "--locked"]);
    build.args(selection);
    let mut flags = std::env::var("RUSTFLAGS").unwrap_or_default();
    flags += &format!(" --remap-path-prefix={}=.", repository().display());
    if let Some(home) = cargo_home() {
        flags += &format!(" --remap-path-prefix={}=cargo", home.display());
    }
    build.env("RUSTFLAGS", flags.trim());
    build.env("CARGO_TARGET_DIR", build_folder());
    // The C libraries and all their dependents are rebuilt whenever this value changes.
    build.env("SOURCE_DATE_EPOCH", "0");
    run(build).context("could not build the release")?;
    Ok(build_folder().join("dist"))
}

fn cargo_home() -> Option<PathBuf> {
    let set = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    set.or_else(|| Some(Path::new(&std::env::var_os("HOME")?).join(".cargo")))
}

fn git(arguments: &[&str]) -> Result<String> {
    let mut git = Command::new("git");
    git.args(arguments).current_dir(repository());
    Ok(capture_stdout(git)?.trim().to_owned())
}
