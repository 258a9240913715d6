//! Builds the test targets and lists their tests, with cargo alone.
//!
//! Plain `cargo test` leaves out what needs root or a server: the targets with `test = false`, and
//! single tests with `#[ignore]`. xtask adds both. Unlike a feature, this recompiles nothing.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::run::{capture_stdout, cargo, in_repository};

/// Selects every test target. `--tests` and `--all-targets` omit those with `test = false`, and
/// selecting packages would change the features of dependencies and recompile them.
pub const ALL: [&str; 4] = ["--workspace", "--lib", "--bins", "--test=*"];

/// Ignored functions that no test set includes: another test, a tool or a developer starts them.
const ENTRY_POINTS: [&str; 7] = [
    "durability::no_deep_interleaving_loses_an_acknowledged_write",
    "fencing::client_process",
    "guard_client::unprivileged_daemon",
    "failover::majors::externally_installed_major_fails_over_and_switches_over",
    "orders::asking_process",
    "raft_store::torture_worker",
    "runner::campaign::campaign",
];

/// A compiled test.
#[derive(Default)]
pub struct Test {
    /// The name of its test target.
    pub binary: String,
    /// Its module path and function name.
    pub name: String,
    /// Whether it needs root or a server, so that plain `cargo test` does not run it.
    pub is_privileged: bool,
    /// Its test binary.
    pub executable: PathBuf,
    /// The directory of its package.
    pub package: PathBuf,
}

/// The name of a test in lists and records: `TARGET::PATH`.
pub fn id(target: &str, path: &str) -> String {
    format!("{}::{path}", target.replace('-', "_"))
}

impl Test {
    /// See [`id`].
    pub fn id(&self) -> String {
        id(&self.binary, &self.name)
    }

    /// Whether it repeats one step of a journey, so that no test set includes it.
    pub fn is_single_step(&self) -> bool {
        self.binary == "scenarios" && self.name.ends_with("::alone")
    }

    /// The command that runs only this test.
    pub fn command(&self) -> Command {
        let mut command = in_repository(&self.executable);
        command
            .args(["--exact", "--quiet", &self.name])
            .current_dir(&self.package);
        command
    }
}

/// Builds all programs and tests, and lists the tests.
pub fn build() -> Result<Vec<Test>> {
    let mut build = cargo(&["test", "--no-run", "--timings"]);
    build
        .args(ALL)
        .arg("--message-format=json-render-diagnostics");
    build.stderr(std::process::Stdio::inherit());
    let mut tests = Vec::new();
    for line in capture_stdout(build)?.lines() {
        let message: Value =
            serde_json::from_str(line).context("could not parse cargo's output")?;
        if message["profile"]["test"] == true {
            tests.extend(tests_of(&message)?);
        }
    }
    Ok(tests)
}

fn tests_of(artifact: &Value) -> Result<Vec<Test>> {
    let text = |pointer: &str| {
        let value = artifact.pointer(pointer).and_then(Value::as_str);
        value.with_context(|| format!("cargo reported a test binary without {pointer}"))
    };
    let (binary, executable) = (text("/target/name")?, text("/executable")?);
    let package = Path::new(text("/manifest_path")?).with_file_name("");
    let list = |which: &str| -> Result<Vec<String>> {
        let mut list = Command::new(executable);
        list.args(["--list", "--format=terse", which]);
        let output = capture_stdout(list)?;
        let names = output
            .lines()
            .filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(str::to_owned).collect())
    };
    let ignored = list("--ignored")?;
    Ok(list("--include-ignored")?
        .into_iter()
        .filter(|name| !ENTRY_POINTS.contains(&name.as_str()))
        .map(|name| Test {
            binary: binary.to_owned(),
            is_privileged: artifact["target"]["test"] == false || ignored.contains(&name),
            name,
            executable: executable.into(),
            package: package.clone(),
        })
        .collect())
}

/// Removes the [`ENTRY_POINTS`] from a nextest filter.
pub fn without_entry_points(filter: &str) -> String {
    let terms = ENTRY_POINTS.map(|name| format!("test(={name})"));
    format!("({filter}) - ({})", terms.join(" | "))
}

/// The names of the workspace's integration test targets, whether or not they are built.
pub fn declared() -> Result<Vec<String>> {
    let output = capture_stdout(cargo(&["metadata", "--no-deps", "--format-version", "1"]))?;
    let metadata: Value =
        serde_json::from_str(&output).context("could not parse the output of `cargo metadata`")?;
    let packages = metadata["packages"]
        .as_array()
        .context("cargo listed no packages")?;
    Ok(packages
        .iter()
        .flat_map(|package| package["targets"].as_array().into_iter().flatten())
        .filter(|target| target["kind"][0] == "test")
        .filter_map(|target| target["name"].as_str().map(str::to_owned))
        .collect())
}
