//! What the Debian package and the RPM have in common.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::contents::{self, BINARIES, Contents, SCRIPTLETS, config_folder};
use super::files::{copy, copy_tree, create_parent, files_below};
use crate::run::{capture_stdout, run};

/// The directory of the documentation.
pub const DOCS: &str = "usr/share/doc/matriarch";

const UNITS: [&str; 7] = [
    "clusterd.service",
    "clusterd-guard.service",
    "clusterd-endpoint.socket",
    "clusterd-endpoint@.service",
    "clusterd-pooler.service",
    "clusterd-vip.service",
    "clusterd-vip@.service",
];

/// How a package's archives are compressed.
#[derive(Clone, Copy)]
pub enum Compression {
    /// For tests: the fastest that the tools accept.
    Fast,
    /// For releases.
    Xz,
}

/// The packages' version. A pre-release must sort before its release.
pub fn version() -> String {
    env!("CARGO_PKG_VERSION").replace('-', "~")
}

/// Installs the common files below `stage`, with the units in its directory `units`.
pub fn install(contents: &Contents, stage: &Path, units: &str) -> Result<()> {
    install_binaries(&contents.binaries, &stage.join("usr/bin"))?;
    for unit in UNITS {
        let destination = stage.join(units).join(unit);
        copy(&config_folder().join(unit), &destination, 0o644)?;
    }
    let share = stage.join("usr/share");
    contents::copy_docs(&stage.join(DOCS))?;
    contents::copy_config(&share.join("matriarch"))?;
    copy_tree(&contents.share, &share)?;
    let mut gzip = Command::new("gzip");
    gzip.args(["--no-name", "--best"]);
    gzip.args(files_below(&share.join("man"))?);
    capture_stdout(gzip).map(drop)
}

/// Copies the binaries, without their symbols.
pub fn install_binaries(from: &Path, to: &Path) -> Result<()> {
    for binary in BINARIES {
        let destination = to.join(binary);
        create_parent(&destination)?;
        let mut strip = Command::new("strip");
        strip.args(["--remove-section=.comment", "--strip-all", "-o"]);
        strip.arg(&destination).arg(from.join(binary));
        run(strip)?;
    }
    Ok(())
}

/// Completes a stage, after every file has been added.
pub fn finish(stage: &Path) -> Result<()> {
    // The docs link to the samples with relative paths.
    symlink("../../matriarch", stage.join(DOCS).join("config"))
        .context("could not link the samples into the documentation")?;
    // The result must not depend on the umask or on a setgid build directory.
    let mut chmod = Command::new("chmod");
    chmod.args(["-R", "u=rwX,go=rX,a-s"]).arg(stage);
    run(chmod)
}

/// Reads a template below `config`, and replaces each `@NAME@` with its value.
pub fn render(template: &str, values: &[(&str, &str)]) -> Result<String> {
    let path = config_folder().join(template);
    let mut text =
        fs::read_to_string(&path).with_context(|| format!("could not read {}", path.display()))?;
    for (name, value) in values {
        text = text.replace(&format!("@{name}@"), value);
    }
    Ok(text)
}

/// Replaces each line that sources the shared shell functions with `functions`, because a script
/// also runs when the package's files are gone.
pub fn with_functions(script: &str, functions: &str) -> String {
    script.replace(&format!(". ../{SCRIPTLETS}\n"), functions)
}
