//! `cargo xtask test` and `cargo xtask check`.

mod all;
mod needs;
mod plan;
mod runner;
mod selection;
mod sets;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::Args;

use self::plan::Slice;
use self::runner::Runner;
use self::sets::{Set, Sets};
use crate::phases::{self, Phases};
use crate::run::{cargo, run};
use crate::targets::{self, Test};
use crate::{lints, root};

/// Options of `cargo xtask test`.
#[derive(Args, Default)]
pub struct Options {
    /// Also run every linter, and test every feature once.
    #[arg(long, conflicts_with_all = ["all", "only", "time_limit", "slice", "status"])]
    ci: bool,
    /// Run every test and linter that has not passed on the current sources. Exits 3 if none failed but some remain.
    #[arg(long)]
    all: bool,
    /// With --all, start no test that is expected to end after this time, such as `30min`. The build counts.
    #[arg(long = "for", value_name = "TIME", requires = "all", value_parser = humantime::parse_duration)]
    time_limit: Option<Duration>,
    /// With --all, run only this part, such as `2/6`. The parts are the same on every machine.
    #[arg(long, value_name = "NUMBER/COUNT", requires = "all")]
    slice: Option<Slice>,
    /// With --all, list what has not passed on the current sources, and run nothing.
    #[arg(long, requires = "all", conflicts_with = "time_limit")]
    status: bool,
    /// Run only this test target, or the tests and steps whose name contains this text. Needs root only if they do. Repeatable.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Arguments for `cargo nextest run`, such as `--no-capture`.
    #[arg(last = true)]
    nextest: Vec<String>,
}

/// Runs the selected tests and prints `N passed, N failed`.
pub fn test(options: &Options) -> ExitCode {
    phases::report(|phases| {
        if options.all {
            all::run(options, phases)
        } else if options.only.is_empty() {
            test_set(options, phases)
        } else {
            let tests = phases.run("build", targets::build)?;
            let selected = phases.record(selection::only(&options.only, &tests))?;
            phases.outcomes = Runner::new(options, &tests).run(&selected, phases)?;
            Some(())
        }
    })
}

/// Runs rustfmt, clippy and the tests that need neither root nor external software.
pub fn check() -> ExitCode {
    phases::report(|phases| {
        lints::rust(phases);
        let tests = build(&phases.record(Sets::read())?, phases)?;
        doc_tests(phases);
        let selected: Vec<_> = tests.iter().filter(|test| !test.is_privileged).collect();
        phases.outcomes = Runner::new(&Options::default(), &tests).run(&selected, phases)?;
        Some(())
    })
}

/// Installs what `--ci` needs, or what `all` tests need.
pub fn setup(all: bool) -> Result<()> {
    install(&Sets::read()?, if all { Set::All } else { Set::Ci })
}

fn install(sets: &Sets, set: Set) -> Result<()> {
    let mut needs = match set {
        Set::Quick | Set::Ci => needs::of(sets.paths(set)),
        Set::All => needs::all(),
    };
    if set != Set::Quick {
        needs.extend(lints::NEEDS);
    }
    runner::install(&needs)
}

fn test_set(options: &Options, phases: &mut Phases) -> Option<()> {
    phases.record(root::require())?;
    let sets = phases.record(Sets::read())?;
    let set = if options.ci { Set::Ci } else { Set::Quick };
    // Installation mostly waits for the network and the disk, and the build needs none of it.
    let mut background = Phases::default();
    let tests = std::thread::scope(|scope| {
        scope.spawn(|| background.run("installation", || install(&sets, set)));
        if options.ci {
            lints::rust(phases);
        }
        build(&sets, phases)
    });
    phases.add_concurrent(background);
    let tests = tests?;
    if options.ci {
        doc_tests(phases);
        lints::others(phases);
    }
    let selected = sets.select(set, &tests);
    let left_out = sets.select(Set::All, &tests).len() - selected.len();
    let note = format!("This set leaves out {left_out} tests, which --all runs.");
    phases.notes.push(note);
    phases.outcomes = Runner::new(options, &tests).run(&selected, phases)?;
    Some(())
}

/// Builds the tests, and checks the lists that name them.
fn build(sets: &Sets, phases: &mut Phases) -> Option<Vec<Test>> {
    let tests = phases.run("build", targets::build)?;
    phases.record(targets::declared().and_then(|declared| sets.check(&tests, &declared)));
    phases.record(needs::check(&tests));
    Some(tests)
}

fn doc_tests(phases: &mut Phases) {
    phases.run("doc tests", || {
        run(cargo(&["test", "--workspace", "--doc", "--quiet"]))
    });
}
