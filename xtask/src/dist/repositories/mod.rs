//! Builds signed APT and RPM repositories, as static files for any web server.
//!
//! The command keeps no state: the repositories list exactly the packages that it is given, so the
//! caller supplies those of earlier releases too.

mod apt;
mod rpm;
mod signer;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;

use self::signer::Signer;
use super::files::{copy, create_parent, files_below, write};
use crate::setup::{self, Need};

/// Holds the secret key. It is not an option, because every user can read a process's arguments.
const KEY_VARIABLE: &str = "MATRIARCH_SIGNING_KEY";

/// The name of the public key, in the output and on a host with dnf.
const PUBLIC_KEY: &str = "matriarch.asc";

/// Options of `cargo xtask repositories`.
#[derive(Args)]
pub struct Options {
    /// List every Debian package and RPM below this directory. The RPMs are signed in place.
    #[arg(long, value_name = "DIR")]
    packages: PathBuf,
    /// Create this directory for the repositories.
    #[arg(long, value_name = "DIR")]
    output: PathBuf,
    /// Tell apt and dnf that the output is served at this URL.
    #[arg(long, value_parser = parse_url)]
    url: String,
}

/// Builds both repositories, the public key, and the files that configure apt and dnf.
///
/// # Errors
/// The key is missing or cannot sign, one kind of package is missing, the output exists, or a tool
/// fails.
pub fn make(options: &Options) -> Result<()> {
    let Options {
        packages,
        output,
        url,
    } = options;
    // The error of `var` can contain the value. A workflow passes a missing secret as an empty one.
    let key = std::env::var(KEY_VARIABLE).unwrap_or_default();
    ensure!(
        !key.is_empty(),
        "set {KEY_VARIABLE} to the output of `gpg --armor --export-secret-keys KEY`"
    );
    let (debs, rpms) = (find(packages, "deb")?, find(packages, "rpm")?);
    if !Need::Repositories.missing_packages().is_empty() {
        setup::install(&[Need::Repositories])?;
    }
    let signer = Signer::import(&key)
        .with_context(|| format!("could not import the key in {KEY_VARIABLE}"))?;
    create_parent(output)?;
    fs::create_dir(output).with_context(|| format!("could not create {}", output.display()))?;

    apt::make(&debs, &output.join(apt::FOLDER), &signer)?;
    rpm::make(&rpms, &output.join(rpm::FOLDER), &signer)?;
    let public_key = signer.public_key()?;
    write(&output.join(PUBLIC_KEY), &public_key)?;
    let sources = apt::sources(url, &public_key);
    write(&output.join("matriarch.sources"), &sources)?;
    write(&output.join("matriarch.repo"), &rpm::configuration(url))?;
    println!("{}: signed by {}", output.display(), signer.fingerprint());
    Ok(())
}

/// Returns the URL without a trailing slash.
fn parse_url(text: &str) -> Result<String> {
    let url = text.trim_end_matches('/');
    ensure!(
        url.contains("://") && !url.contains(char::is_whitespace),
        "expected a URL with a scheme and without spaces"
    );
    Ok(url.to_owned())
}

/// The files with this extension below `folder`. There is at least one.
fn find(folder: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let mut files = files_below(folder)?;
    files.retain(|file| file.extension().is_some_and(|end| end == extension));
    ensure!(
        !files.is_empty(),
        "{} has no .{extension} file",
        folder.display()
    );
    Ok(files)
}

/// Copies the packages into one directory, where none may replace another.
fn gather(packages: &[PathBuf], folder: &Path) -> Result<()> {
    for package in packages {
        let name = package.file_name().context("a package has no name")?;
        let destination = folder.join(name);
        ensure!(
            !destination.exists(),
            "two packages are named {}",
            name.display()
        );
        copy(package, &destination, 0o644)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_needs_a_scheme_and_loses_its_trailing_slash() {
        let url = parse_url("http://localhost/a/").unwrap();
        assert_eq!(url, "http://localhost/a");
        for wrong in ["", "localhost/a", "http://", "http://localhost/a b"] {
            assert!(parse_url(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_missing_kind_of_package_and_a_repeated_name_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        for file in ["1/a.deb", "2/a.deb", "2/a.rpm.sha256"] {
            write(&folder.join(file), "").unwrap();
        }
        let error = find(folder, "rpm").unwrap_err().to_string();
        assert!(error.ends_with("has no .rpm file"), "{error}");
        let debs = find(folder, "deb").unwrap();
        let error = gather(&debs, &folder.join("all")).unwrap_err();
        assert_eq!(error.to_string(), "two packages are named a.deb");
    }
}
