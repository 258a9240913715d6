//! Runs external commands, printing each one first and naming it in errors.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

/// The repository's root directory.
pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .map_or_else(|| ".".into(), Path::to_path_buf)
}

/// Cargo's target directory.
pub fn target_folder() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| repository().join("target"), PathBuf::from)
}

/// A `cargo` command that runs in the repository.
pub fn cargo(arguments: &[&str]) -> Command {
    let mut command = in_repository(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(arguments);
    command
}

/// A command that runs in the repository and may invoke cargo.
pub fn in_repository(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // Remove the variables that cargo set for xtask. Build scripts depend on them, so alternating
    // between `cargo` and `cargo xtask` would otherwise trigger rebuilds.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command.current_dir(repository());
    command
}

/// Runs a command with inherited output, and fails if it fails.
pub fn run(mut command: Command) -> Result<()> {
    let shown = show(&command);
    eprintln!("xtask: {shown}");
    let status = command
        .status()
        .with_context(|| format!("could not start `{shown}`"))?;
    if !status.success() {
        bail!("`{shown}` failed with {status}");
    }
    Ok(())
}

/// Formats a command for display.
pub fn show(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words
        .map(|word| word.to_string_lossy().into_owned())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Finds an executable in `PATH` or in the system directories.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var("PATH").unwrap_or_default();
    path.split(':')
        .chain(["/usr/sbin", "/sbin", "/usr/bin"])
        .map(|folder| Path::new(folder).join(name))
        .find(|file| file.exists())
}

/// Runs a command and returns its stdout. The error has its stderr.
pub fn capture_stdout(mut command: Command) -> Result<String> {
    let shown = show(&command);
    let output = command
        .output()
        .with_context(|| format!("could not start `{shown}`"))?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "`{shown}` failed: {stderr}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
