//! Installs and runs cargo-nextest. Concurrency and timeouts are in `.config/nextest.toml`.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::run::{self, cargo, in_repository, repository, target_folder};

/// Installed when the user has no version that the configuration accepts.
const VERSION: &str = "0.9.143";

/// A test that nextest would run.
pub struct Test {
    /// The name of its test target.
    pub binary: String,
    /// Its module path and function name.
    pub name: String,
}

/// Numbers of passed and failed tests.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Tests that passed.
    pub passed: u64,
    /// Tests that failed or timed out.
    pub failed: u64,
}

/// Builds nextest in the target directory unless a suitable version is available.
pub fn install() -> Result<()> {
    let check = command(&["show-config", "version"]).output();
    if check.is_ok_and(|output| output.status.success()) {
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

/// Builds the workspace's binaries and tests, and lists the tests that match `filter`.
///
/// Selecting packages instead would change the features of dependencies and recompile them.
pub fn list(filter: &str) -> Result<Vec<Test>> {
    let mut list = command(&["list", "--workspace", "--message-format=json", "-E", filter]);
    let output = list
        .stderr(Stdio::inherit())
        .output()
        .context("could not start cargo-nextest")?;
    ensure!(
        output.status.success(),
        "could not build and list the tests"
    );
    let listing: Value =
        serde_json::from_slice(&output.stdout).context("could not parse the list of tests")?;
    let suites = listing["rust-suites"]
        .as_object()
        .context("nextest listed no test binaries")?;
    let mut tests = Vec::new();
    for suite in suites.values() {
        let binary = suite["binary-name"]
            .as_str()
            .context("a test binary has no name")?;
        for (name, case) in suite["testcases"].as_object().into_iter().flatten() {
            if case["filter-match"]["status"] == "matches" {
                tests.push(Test {
                    binary: binary.to_owned(),
                    name: name.clone(),
                });
            }
        }
    }
    Ok(tests)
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
