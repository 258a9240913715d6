//! Mutation testing: disables each safety rule in turn and checks that a test detects it.
//!
//! For a mutant in the binaries, the test must fail with the expected message and pass without the
//! mutant. A test that always fails proves nothing.

mod known;
mod list;
mod report;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::run::{cargo, run, target_folder};
use crate::{majors, root, targets};
use list::{Maker, ROWS, Row};
use report::{End, Line};

/// Options of `cargo xtask mutants`.
#[derive(clap::Args)]
pub struct Wanted {
    /// Run only the mutants with this name. Repeatable.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Start the simulation at this seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write the latest result of each mutant, including earlier runs, to docs/proof/mutants.md.
    #[arg(long)]
    write: bool,
}

/// Cargo arguments that compile the mutants into the binaries.
const FEATURE: &[&str] = &["--workspace", "--features", "clusterd/mutants"];

/// Runs the selected mutants, and fails unless all are killed.
pub fn campaign(options: &Wanted) -> ExitCode {
    match run_all(options) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run_all(options: &Wanted) -> Result<bool> {
    let only = &options.only;
    let is_wanted = |row: &&Row| only.is_empty() || only.iter().any(|name| name == row.mutant);
    let rows: Vec<&Row> = ROWS.iter().filter(is_wanted).collect();
    if rows.is_empty() {
        bail!("no mutant has that name; `cargo xtask mutants` runs all of them");
    }
    if rows.iter().any(|row| row.maker == Maker::Programs) {
        build_programs()?;
    }
    let logs = target_folder().join("mutants");
    std::fs::create_dir_all(&logs).context("could not create the log directory")?;
    let mut lines = Vec::new();
    for row in rows {
        let line = try_one(row, options.seed, &logs)?;
        println!("{line}");
        line.keep()?;
        lines.push(line);
    }
    let is_good = lines.iter().all(|line| line.end == End::Killed);
    println!("{}", report::summary(&lines));
    if options.write {
        report::write(&logs)?;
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
    let program_rows = ROWS.iter().filter(|row| row.maker == Maker::Programs);
    let mut test_targets: BTreeSet<String> =
        program_rows.map(|row| row.target.to_owned()).collect();
    for package in ["clusterctl", "cluster-backup"] {
        test_targets.extend(targets::of(package)?.into_iter().take(1));
    }
    for target in test_targets {
        build.args(["--test", &target]);
    }
    run(build)
}

fn try_one(row: &Row, seed: u64, logs: &Path) -> Result<Line> {
    let log = row.log(logs);
    let begun = Instant::now();
    let (passed, text) = run_test(row, Some(seed), &log)?;
    let found = text
        .lines()
        .find(|line| row.says.split('|').any(|pattern| line.contains(pattern)));
    let outcome = match (row.maker, passed, found) {
        (Maker::Programs, true, _) | (_, false, None) => End::Survived,
        (Maker::Programs, false, Some(_)) => without_it(row, &log)?,
        (_, true, Some(_)) => End::Killed,
        (_, true, None) | (_, false, Some(_)) => End::Unclear,
    };
    Ok(Line {
        row: *row,
        end: outcome,
        seed: found.and_then(report::seed_of),
        took: begun.elapsed(),
        log,
    })
}

/// Runs the test without the mutant, to confirm that the mutant caused the failure.
fn without_it(row: &Row, log: &Path) -> Result<End> {
    let (passed, _) = run_test(row, None, &log.with_extension("control.log"))?;
    Ok(if passed { End::Killed } else { End::Unclear })
}

/// Runs the test, with the mutant enabled if `seed` is set. Returns whether it passed, and its
/// output.
fn run_test(row: &Row, seed: Option<u64>, log: &PathBuf) -> Result<(bool, String)> {
    let mut command = cargo(&["test"]);
    match row.maker {
        Maker::Programs => command.args(FEATURE),
        Maker::Schedules | Maker::Lease | Maker::Durability => command.arg("--workspace"),
    };
    command.args([
        "--test",
        row.target,
        "--",
        row.test,
        "--exact",
        "--nocapture",
    ]);
    match (row.maker, seed) {
        (Maker::Programs, Some(_)) => drop(command.env("CLUSTERD_MUTANT", row.mutant)),
        (Maker::Schedules, Some(seed)) => drop(command.env("SIM_FIRST", seed.to_string())),
        (Maker::Durability, Some(_)) => drop(command.env("DURABILITY_MUTANT", row.mutant)),
        (Maker::Lease, _) | (_, None) => {}
    }
    if row.maker == Maker::Programs {
        root::run_tests_as_root(&mut command);
        only_one_major(&mut command);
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

/// Tests only the distribution's PostgreSQL, because the safety rules do not depend on the version.
fn only_one_major(command: &mut Command) {
    let mut bins = majors::distribution_servers();
    bins.sort();
    if let Some(bin) = bins.pop() {
        command.env("MATRIARCH_PG_BINS", bin);
    }
}
