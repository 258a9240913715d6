//! The files that the tarball and the packages ship.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::files::{copy, copy_tree, files_below, recreate};
use crate::run::{repository, run};

/// The binaries to install on a host.
pub const BINARIES: [&str; 4] = [
    "clusterctl",
    "clusterd",
    "clusterd-backup",
    "clusterd-guard",
];

/// The shell functions of the packages' scripts, in `config`.
pub const SCRIPTLETS: &str = "scriptlets.sh";

/// The entries of `config` from which the packages are built.
const PACKAGING: [&str; 3] = ["debian", "rpm", SCRIPTLETS];

const PAGES: [&str; 4] = [
    "README.md",
    "CHANGELOG.md",
    "ARCHITECTURE.md",
    "SECURITY.md",
];

/// The inputs of a release that are not in the repository.
pub struct Contents {
    /// The directory with the [`BINARIES`].
    pub binaries: PathBuf,
    /// Man pages and completions, laid out as below `/usr/local/share`.
    pub share: PathBuf,
    /// The directory for staging and for the results.
    pub folder: PathBuf,
    /// The time of every file, in seconds since the Unix epoch.
    pub time: String,
}

impl Contents {
    /// Has the binaries generate their man pages and completions below `folder`.
    pub fn prepare(binaries: &Path, folder: &Path, time: String) -> Result<Self> {
        let binaries = binaries
            .canonicalize()
            .with_context(|| format!("could not find {}", binaries.display()))?;
        let folder = std::path::absolute(folder)?;
        let (manual, share) = (folder.join("manual"), folder.join("share"));
        recreate(&manual)?;
        recreate(&share)?;
        // clusterctl writes the guard's files, so that the guard does not link the generators.
        for binary in BINARIES.iter().filter(|name| **name != "clusterd-guard") {
            let mut generate = Command::new(binaries.join(binary));
            generate.arg("--write-manual").arg(&manual);
            run(generate)?;
        }
        copy_tree(&manual.join("man"), &share.join("man/man1"))?;
        for name in BINARIES {
            for (from, to) in [
                (
                    format!("{name}.bash"),
                    format!("bash-completion/completions/{name}"),
                ),
                (
                    format!("{name}.fish"),
                    format!("fish/vendor_completions.d/{name}.fish"),
                ),
                (format!("_{name}"), format!("zsh/site-functions/_{name}")),
            ] {
                let from = manual.join("completions").join(from);
                copy(&from, &share.join(to), 0o644)?;
            }
        }
        Ok(Self {
            binaries,
            share,
            folder,
            time,
        })
    }
}

/// The directory with the units, the samples and the packages' sources.
pub fn config_folder() -> PathBuf {
    repository().join("config")
}

/// Copies the documentation.
pub fn copy_docs(to: &Path) -> Result<()> {
    for page in PAGES {
        copy(&repository().join(page), &to.join(page), 0o644)?;
    }
    copy_tree(&repository().join("docs"), &to.join("docs"))
}

/// Copies the units, the samples and the Ansible role.
pub fn copy_config(to: &Path) -> Result<()> {
    let config = config_folder();
    for file in files_below(&config)? {
        let name = file.strip_prefix(&config)?;
        if !PACKAGING.iter().any(|source| name.starts_with(source)) {
            copy(&file, &to.join(name), 0o644)?;
        }
    }
    Ok(())
}
