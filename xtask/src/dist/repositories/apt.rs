//! The APT repository. It is flat, because one package serves every distribution release.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::gather;
use super::signer::Signer;
use crate::dist::files::write;
use crate::run::capture_stdout;

/// The repository's directory below the URL.
pub const FOLDER: &str = "apt";

/// Copies the packages to `folder`, and adds the signed index.
pub fn make(packages: &[PathBuf], folder: &Path, signer: &Signer) -> Result<()> {
    gather(packages, &folder.join("pool"))?;
    let index = ftparchive(folder, &["packages", "pool"])?;
    write(&folder.join("Packages"), &index)?;
    // Without `Valid-Until`: the index is signed only for a release, and the next may be months away.
    let origin = "APT::FTPArchive::Release::Origin=Matriarch";
    let release = folder.join("Release");
    let checksums = ftparchive(folder, &["-o", origin, "release", "."])?;
    write(&release, &checksums)?;
    write(&folder.join("InRelease"), &signer.clear_sign(&release)?)
}

/// The file for `/etc/apt/sources.list.d`. It contains the key, which apt then trusts only for this
/// repository.
pub fn sources(url: &str, public_key: &str) -> String {
    let mut text = format!("Types: deb\nURIs: {url}/{FOLDER}\nSuites: ./\nSigned-By:\n");
    for line in public_key.lines() {
        // An empty line would end the entry.
        let line = if line.is_empty() { "." } else { line };
        text.extend([" ", line, "\n"]);
    }
    text
}

fn ftparchive(folder: &Path, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new("apt-ftparchive");
    command.args(arguments).current_dir(folder);
    capture_stdout(command)
}
