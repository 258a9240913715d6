//! Provides micromamba, the conda-forge client: the user's own, or else a pinned release from its
//! makers, unpacked in the cache.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::run::{capture_stdout, find_program, run};
use crate::{apt, cache};

const RELEASE: &str = "https://github.com/mamba-org/micromamba-releases/releases/download/2.9.0-0";

/// Returns the cache entry `name`, which holds a package from conda-forge.
pub fn cached(name: &str, package: &str) -> Result<PathBuf> {
    cache::entry(name, package, |folder| install(package, folder))
}

/// Creates an environment with a package from conda-forge, which every user can run.
pub fn install(package: &str, folder: &Path) -> Result<()> {
    let mut create = Command::new(find_or_fetch()?);
    create.args(["create", "--quiet", "--yes", "--no-rc", "--prefix"]);
    create.arg(folder);
    create.args(["--override-channels", "--channel", "conda-forge", package]);
    run(create)?;
    let mut allow = Command::new("chmod");
    allow.args(["-R", "a+rX"]).arg(folder);
    run(allow)
}

/// Returns the path of the program.
fn find_or_fetch() -> Result<PathBuf> {
    match find_program("micromamba") {
        Some(program) => Ok(program),
        None => Ok(cache::entry("micromamba", RELEASE, fetch)?.join("bin/micromamba")),
    }
}

fn fetch(folder: &Path) -> Result<()> {
    // The archives are conda-forge's packages, and these are the checksums in its index.
    let (platform, sha256) = match ARCH {
        "x86_64" => (
            "linux-64",
            "8761c382127e6363bd9e0a2451aa3ef90d071a79133f736e2f759a3bf13040dd",
        ),
        "aarch64" => (
            "linux-aarch64",
            "e705ffeed90ce0659eb546e4b1e1028c9eaf0bc9cc854867b19ac5ce0ba5852f",
        ),
        _ => bail!("micromamba is not installed, and no release is pinned for {ARCH}"),
    };
    if find_program("curl").is_none() || find_program("bzip2").is_none() {
        apt::install(&["bzip2", "ca-certificates", "curl"])?;
    }
    fs::create_dir_all(folder).with_context(|| format!("could not create {}", folder.display()))?;
    let archive = folder.join("micromamba.tar.bz2");
    let mut download = Command::new("curl");
    download
        .args(["--fail", "--location", "--max-time", "300", "--output"])
        .arg(&archive);
    download.arg(format!("{RELEASE}/micromamba-{platform}.tar.bz2"));
    run(download)?;
    verify(&archive, sha256)?;
    let mut unpack = Command::new("tar");
    unpack
        .arg("-xf")
        .arg(&archive)
        .arg("-C")
        .arg(folder)
        .arg("bin/micromamba");
    run(unpack)
}

fn verify(file: &Path, sha256: &str) -> Result<()> {
    let mut sum = Command::new("sha256sum");
    sum.arg(file);
    ensure!(
        capture_stdout(sum)?.starts_with(sha256),
        "{} does not have the SHA-256 checksum {sha256}",
        file.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::verify;
    use crate::run::repository;

    #[test]
    fn a_file_with_another_checksum_is_refused() {
        let of_nothing = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        verify("/dev/null".as_ref(), of_nothing).unwrap();
        assert!(verify(&repository().join("Cargo.toml"), of_nothing).is_err());
    }
}
