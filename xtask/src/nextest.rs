//! Installs and runs cargo-nextest. Concurrency and timeouts are in `.config/nextest.toml`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use roxmltree::{Document, Node};

use crate::run::{self, cargo, in_repository, repository};
use crate::{cache, micromamba, targets};

/// Installed when the user has no version that the configuration accepts.
const VERSION: &str = "0.9.132";

/// The result of one test.
#[derive(Debug, PartialEq)]
pub struct Outcome {
    /// See [`targets::id`].
    pub test: String,
    /// False also after a timeout.
    pub has_passed: bool,
    /// How long it ran.
    pub seconds: f64,
}

/// Whether a version that the configuration accepts is available.
pub fn is_installed() -> bool {
    let check = command(&["show-config", "version"]).output();
    check.is_ok_and(|output| output.status.success())
}

/// Installs nextest in the cache unless the user has it. It is compiled only if no binary can be fetched.
pub fn install() -> Result<()> {
    if is_installed() {
        return Ok(());
    }
    let create = |folder: &Path| {
        micromamba::install(&format!("cargo-nextest={VERSION}"), folder).or_else(|error| {
            eprintln!("xtask: {error:#}");
            let mut install = cargo(&["install", "cargo-nextest", "--locked", "--debug"]);
            install.args(["--version", VERSION, "--root"]).arg(folder);
            run::run(install)
        })
    };
    cache::entry("nextest", VERSION, create).map(drop)
}

/// `cargo nextest` with `arguments`.
pub fn command(arguments: &[&str]) -> Command {
    let installed = cache::folder().join("nextest/bin/cargo-nextest");
    let mut command = if installed.exists() {
        in_repository(installed)
    } else {
        cargo(&[])
    };
    command.arg("nextest").args(arguments);
    command
}

/// Executes a `nextest run` command with `profile`.
pub fn run(mut command: Command, profile: &str) -> Result<Vec<Outcome>> {
    // nextest's store does not follow CARGO_TARGET_DIR.
    let report = repository().join(format!("target/nextest/{profile}/junit.xml"));
    if report.exists() {
        fs::remove_file(&report)
            .with_context(|| format!("could not remove {}", report.display()))?;
    }
    // A failed scenario reports what it observed; a backtrace of the harness adds nothing.
    command
        .env("NEXTEST_PROFILE", profile)
        .env("RUST_BACKTRACE", "0");
    let status = command.status().context("could not start cargo-nextest")?;
    let incomplete = || format!("cargo-nextest did not complete ({status})");
    let outcomes = parse(&fs::read_to_string(&report).with_context(incomplete)?)?;
    let has_failure = outcomes.iter().any(|outcome| !outcome.has_passed);
    ensure!(status.success() || has_failure, incomplete());
    Ok(outcomes)
}

/// Reads a JUnit report.
fn parse(report: &str) -> Result<Vec<Outcome>> {
    let report = Document::parse(report).context("could not parse nextest's report")?;
    let has = |case: Node, tag| case.children().any(|child| child.has_tag_name(tag));
    let outcome = |case: Node| {
        // The class is `PACKAGE`, `PACKAGE::TARGET` or `PACKAGE::bin/TARGET`.
        let target = case.attribute("classname")?.rsplit([':', '/']).next()?;
        Some(Outcome {
            test: targets::id(target, case.attribute("name")?),
            has_passed: !has(case, "failure") && !has(case, "error"),
            seconds: case.attribute("time")?.parse().ok()?,
        })
    };
    let cases = report
        .descendants()
        .filter(|node| node.has_tag_name("testcase") && !has(*node, "skipped"));
    let outcomes: Option<_> = cases.map(outcome).collect();
    outcomes.context("nextest's report lacks an attribute")
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn failures_errors_and_skipped_tests_have_not_passed() {
        let report = r#"<testsuites><testsuite>
            <testcase name="a" classname="cluster-core" time="1.5"><system-out/></testcase>
            <testcase name="b" classname="p::bin/tool" time="2"><failure/></testcase>
            <testcase name="c" classname="p::sim" time="3"><error/></testcase>
            <testcase name="d" classname="p::sim" time="0"><skipped/></testcase>
            </testsuite></testsuites>"#;
        let outcomes = parse(report).unwrap();
        let found = outcomes.iter().map(|it| (&*it.test, it.has_passed));
        let expected = [
            ("cluster_core::a", true),
            ("tool::b", false),
            ("sim::c", false),
        ];
        assert_eq!(Vec::from_iter(found), expected);
        assert!(parse(&report[..60]).is_err());
    }
}
