//! Installs and runs cargo-nextest. Concurrency and timeouts are in `.config/nextest.toml`.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{self, cargo, in_repository, repository, target_folder};

/// Installed when the user has no version that the configuration accepts.
const VERSION: &str = "0.9.143";

/// Numbers of passed and failed tests.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Tests that passed.
    pub passed: u64,
    /// Tests that failed or timed out.
    pub failed: u64,
}

/// Whether a version that the configuration accepts is available.
pub fn is_installed() -> bool {
    let check = command(&["show-config", "version"]).output();
    check.is_ok_and(|output| output.status.success())
}

/// Builds nextest in the target directory unless it is installed.
pub fn install() -> Result<()> {
    if is_installed() {
        return Ok(());
    }
    let mut install = cargo(&["install", "cargo-nextest", "--locked", "--debug"]);
    install.args(["--version", VERSION, "--root"]);
    install.arg(target_folder().join("nextest-install"));
    run::run(install).context("could not install cargo-nextest")
}

/// `cargo nextest` with `arguments`.
pub fn command(arguments: &[&str]) -> Command {
    let installed = target_folder().join("nextest-install/bin/cargo-nextest");
    let mut command = if installed.exists() {
        in_repository(installed)
    } else {
        cargo(&[])
    };
    command.arg("nextest").args(arguments);
    command
}

/// Executes a `nextest run` command with `profile` and counts the results.
pub fn run(mut command: Command, profile: &str) -> Result<Counts> {
    // nextest's store does not follow CARGO_TARGET_DIR.
    let report = repository().join(format!("target/nextest/{profile}/junit.xml"));
    if report.exists() {
        fs::remove_file(&report)
            .with_context(|| format!("could not remove {}", report.display()))?;
    }
    // A failed scenario reports what it observed; a backtrace of the harness adds nothing.
    command
        .args(["--profile", profile])
        .env("RUST_BACKTRACE", "0");
    let status = command.status().context("could not start cargo-nextest")?;
    let counts = fs::read_to_string(&report)
        .ok()
        .and_then(|text| parse_counts(&text));
    counts
        .filter(|counts| status.success() || counts.failed > 0)
        .with_context(|| format!("cargo-nextest did not complete ({status})"))
}

/// Reads the totals from the root element of a JUnit report.
fn parse_counts(report: &str) -> Option<Counts> {
    let (root, _) = report.split_once("<testsuites")?.1.split_once('>')?;
    let attribute = |name: &str| -> Option<u64> {
        let (_, rest) = root.split_once(&format!(" {name}=\""))?;
        rest.split_once('"')?.0.parse().ok()
    };
    let failed = attribute("failures")? + attribute("errors")?;
    let passed = attribute("tests")?.checked_sub(failed)?;
    Some(Counts { passed, failed })
}

#[cfg(test)]
mod tests {
    use super::{Counts, parse_counts};

    #[test]
    fn failures_and_errors_both_count_as_failed() {
        let report =
            r#"<testsuites name="run" tests="9" failures="2" errors="1"><testsuite tests="4">"#;
        assert_eq!(
            parse_counts(report),
            Some(Counts {
                passed: 6,
                failed: 3
            })
        );
        assert_eq!(parse_counts(&report[..30]), None);
    }
}
