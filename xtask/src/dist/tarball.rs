//! Builds the release tarball.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::contents::{self, BINARIES, Contents};
use super::files::{checksum, copy, copy_tree, files_below, recreate, write};
use crate::run::{capture_stdout, repository, run};

/// Builds the tarball and returns its path. `commit` describes the source.
pub fn make(contents: &Contents, commit: &str) -> Result<PathBuf> {
    let name = format!("matriarch-{}-{}", env!("CARGO_PKG_VERSION"), host()?);
    let stage = contents.folder.join(&name);
    recreate(&stage)?;
    for binary in BINARIES {
        let destination = stage.join("bin").join(binary);
        copy(&contents.binaries.join(binary), &destination, 0o755)?;
    }
    copy(&repository().join("LICENSE"), &stage.join("LICENSE"), 0o644)?;
    contents::copy_docs(&stage)?;
    contents::copy_config(&stage.join("config"))?;
    copy_tree(&contents.share, &stage.join("share"))?;
    write(&stage.join("COMMIT"), &format!("{commit}\n"))?;
    let sums = checksum("sha256sum", &stage, &files_below(&stage)?)?;
    write(&stage.join("SHA256SUMS"), &sums)?;
    let file = contents.folder.join(format!("{name}.tar.gz"));
    pack(&contents.folder, &name, &file, &contents.time)?;
    Ok(file)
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
