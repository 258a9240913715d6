//! Mutation testing: disables each safety rule in turn and checks that a test detects it.
//!
//! For a mutant in the binaries, the test must fail with the expected message and pass without the
//! mutant. A test that always fails proves nothing.

mod known;
mod list;
mod report;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::results::LongRun;
use crate::run::{cargo, run, target_folder};
use crate::{dist, root};
use list::{Component, ROWS, Row};
use report::{MutantResult, Outcome};

/// Options of `cargo xtask mutants`.
#[derive(clap::Args)]
pub struct Options {
    /// Run only the mutants with this name. Repeatable.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Start the simulation at this seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write the latest result of each mutant, including earlier runs, to target/verification/mutants.md.
    #[arg(long)]
    write: bool,
}

/// The name of a complete run in the record of results.
pub const COMMAND: &str = "mutants";

/// Cargo arguments that compile the mutants into the binaries.
const FEATURE: &[&str] = &["--workspace", "--features", "clusterd/mutants"];

/// Runs the selected mutants, and fails unless all are killed.
pub fn campaign(options: &Options) -> ExitCode {
    match run_all(options) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run_all(options: &Options) -> Result<bool> {
    let only = &options.only;
    let complete = only.is_empty().then(LongRun::begin).transpose()?;
    let is_wanted = |row: &&Row| only.is_empty() || only.iter().any(|name| name == row.mutant);
    let rows: Vec<&Row> = ROWS.iter().filter(is_wanted).collect();
    if rows.is_empty() {
        bail!("no mutant has that name; `cargo xtask mutants` runs all of them");
    }
    if rows.iter().any(|row| row.component == Component::Programs) {
        build_programs()?;
    }
    let logs = target_folder().join("mutants");
    std::fs::create_dir_all(&logs).context("could not create the log directory")?;
    let mut lines = Vec::new();
    for row in rows {
        let line = try_one(row, options.seed, &logs)?;
        println!("{line}");
        line.save()?;
        lines.push(line);
    }
    let is_good = lines.iter().all(|line| line.outcome == Outcome::Killed);
    println!("{}", report::summary(&lines));
    if options.write {
        report::write(&logs)?;
    }
    if let Some(mut run) = complete {
        run.record(COMMAND, is_good)?;
    }
    Ok(is_good)
}

/// Builds the binaries that the cluster tests start from the target directory. They are built
/// through their packages' tests, because a separate build would use different features and
/// recompile everything.
fn build_programs() -> Result<()> {
    root::require()?;
    let mut build = cargo(&["test", "--no-run"]);
    build.args(FEATURE);
    let program_rows = ROWS
        .iter()
        .filter(|row| row.component == Component::Programs);
    let mut test_targets: BTreeSet<String> =
        program_rows.map(|row| row.target.to_owned()).collect();
    test_targets.extend(["cli", "object_store"].map(str::to_owned));
    for target in test_targets {
        build.args(["--test", &target]);
    }
    run(build)
}

fn try_one(row: &Row, seed: u64, logs: &Path) -> Result<MutantResult> {
    let log = row.log(logs);
    let begun = Instant::now();
    let (passed, text) = run_test(row, Some(seed), &log)?;
    let found = text.lines().find(|line| {
        row.expected
            .split('|')
            .any(|pattern| line.contains(pattern))
    });
    let outcome = match (row.component, passed, found) {
        (Component::Programs, false, None) => Outcome::Unclear,
        (Component::Programs, true, _) | (_, false, None) => Outcome::Survived,
        (Component::Programs, false, Some(_)) => run_control(row, &log)?,
        (_, true, Some(_)) => Outcome::Killed,
        (_, true, None) | (_, false, Some(_)) => Outcome::Unclear,
    };
    Ok(MutantResult {
        row: *row,
        outcome,
        seed: found.and_then(report::seed_of),
        elapsed: begun.elapsed(),
        log,
    })
}

/// Runs the test without the mutant, to confirm that the mutant caused the failure.
fn run_control(row: &Row, log: &Path) -> Result<Outcome> {
    let (passed, _) = run_test(row, None, &log.with_extension("control.log"))?;
    Ok(if passed {
        Outcome::Killed
    } else {
        Outcome::Unclear
    })
}

/// Runs the test, with the mutant enabled if `seed` is set. Returns whether it passed, and its
/// output.
fn run_test(row: &Row, seed: Option<u64>, log: &PathBuf) -> Result<(bool, String)> {
    let mut command = cargo(&["test"]);
    match row.component {
        Component::Programs => command.args(FEATURE),
        Component::Schedules | Component::Lease | Component::Durability => {
            command.arg("--workspace")
        }
    };
    command.args([
        "--test",
        row.target,
        "--",
        row.test,
        "--exact",
        "--include-ignored",
        "--nocapture",
    ]);
    match (row.component, seed) {
        (Component::Programs, Some(_)) => drop(command.env("CLUSTERD_MUTANT", row.mutant)),
        (Component::Schedules, Some(seed)) => drop(command.env("SIM_FIRST", seed.to_string())),
        (Component::Durability, Some(_)) => drop(command.env("DURABILITY_MUTANT", row.mutant)),
        (Component::Lease, _) | (_, None) => {}
    }
    if row.component == Component::Programs {
        root::run_tests_as_root(&mut command);
        // Other binaries have no mutants.
        command.env_remove(dist::PROGRAMS_VARIABLE);
    }
    let output = command.stdin(Stdio::null()).output();
    let output = output.context("could not start cargo")?;
    let text = [output.stdout, output.stderr].concat();
    std::fs::write(log, &text).with_context(|| format!("could not write {}", log.display()))?;
    let text = String::from_utf8_lossy(&text).into_owned();
    // A renamed test would match nothing and always pass.
    if !text.contains("running 1 test") {
        bail!(
            "{} has no test {}, or does not build: see {}",
            row.target,
            row.test,
            log.display()
        );
    }
    Ok((output.status.success(), text))
}
