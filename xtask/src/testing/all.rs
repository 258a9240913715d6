//! `cargo xtask test --all`: runs, in batches, whatever has not passed on the current sources.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::plan::{self, Cost};
use super::runner::Runner;
use super::sets::{Set, Sets};
use super::{Options, build, doc_tests, selection};
use crate::nextest::Outcome;
use crate::phases::Phases;
use crate::results::{self, Results, Sources, State};
use crate::targets::Test;
use crate::{campaign, lints, mutants, setup, tools};

/// The linters and the doc tests have one entry in the record.
const LINTS: &str = "lints";

/// A test, or [`LINTS`].
struct Item<'a> {
    name: String,
    test: Option<&'a Test>,
}

impl Item<'_> {
    fn digest<'a>(&self, sources: &'a Sources) -> &'a str {
        match self.test {
            Some(test) if test.is_privileged => &sources.code,
            _ => &sources.all,
        }
    }
}

/// The tests that were requested, and where their results go.
struct Suite<'a> {
    items: Vec<Item<'a>>,
    sources: Sources,
    file: PathBuf,
}

/// Runs the tests, or with `--status` only lists them.
pub fn run(options: &Options, phases: &mut Phases) -> Option<()> {
    let began = Instant::now();
    let (sets, sources) = (
        phases.record(Sets::read())?,
        phases.record(Sources::read())?,
    );
    let tests = build(&sets, phases)?;
    let mut suite = Suite {
        items: phases.record(requested(options, &sets, &tests))?,
        sources,
        file: phases.record(results::file())?,
    };
    if !options.status {
        let limit = options.time_limit.unwrap_or(Duration::MAX);
        let left = || limit.saturating_sub(began.elapsed());
        // After a failure, the report still says what remains.
        suite.run(Runner::new(options, &tests), left, phases);
        suite.sources = phases.record(Sources::read())?;
    }
    suite.report(options, phases)
}

fn requested<'a>(options: &Options, sets: &Sets, tests: &'a [Test]) -> Result<Vec<Item<'a>>> {
    let (tests, lints) = match options.only.as_slice() {
        [] => (sets.select(Set::All, tests), Some(None)),
        patterns => (selection::only(patterns, tests)?, None),
    };
    let items = tests.into_iter().map(Some).chain(lints).map(|test| Item {
        name: test.map_or_else(|| LINTS.to_owned(), Test::id),
        test,
    });
    let is_in_slice = |item: &Item| options.slice.is_none_or(|it| it.contains(&item.name));
    Ok(items.filter(is_in_slice).collect())
}

impl<'a> Suite<'a> {
    /// What has not passed, the most urgent first.
    fn due(&self, results: &Results) -> Vec<(State, &Item<'a>)> {
        let state = |item: &Item| results.state(&item.name, item.digest(&self.sources));
        let mut due: Vec<_> = self.items.iter().map(|item| (state(item), item)).collect();
        due.retain(|(state, _)| *state != State::Passed);
        due.sort_by_key(|(state, item)| (*state, item.test.is_none(), &item.name));
        due
    }

    fn run(
        &self,
        mut runner: Runner,
        left: impl Fn() -> Duration,
        phases: &mut Phases,
    ) -> Option<()> {
        // Find out now whether the results can be kept.
        phases.record(results::append(&self.file, &[]))?;
        let results = phases.record(Results::read(&self.file))?;
        let mut queue = Vec::from_iter(self.due(&results).into_iter().map(|(_, item)| item));
        let cost = |item: &&Item| Cost::of(&item.name, results.seconds(&item.name));
        loop {
            let batch = plan::next_batch(&mut queue, cost, left());
            if batch.is_empty() {
                return Some(());
            }
            eprintln!("xtask: running {} tests; {} wait", batch.len(), queue.len());
            let tests = Vec::from_iter(batch.iter().filter_map(|item| item.test));
            let mut outcomes = Vec::new();
            if !tests.is_empty() {
                outcomes = runner.run(&tests, phases)?;
            }
            if tests.len() < batch.len() {
                outcomes.push(lint(phases));
            }
            let saved = self.save(&batch, &outcomes);
            phases.outcomes.extend(outcomes);
            phases.record(saved)?;
        }
    }

    fn save(&self, batch: &[&Item], outcomes: &[Outcome]) -> Result<()> {
        // nextest compiles before each batch, and tests read the manual and the samples.
        let now = Sources::read()?;
        ensure!(
            batch
                .iter()
                .all(|item| item.digest(&now) == item.digest(&self.sources)),
            "the sources changed during the run, so the last batch is not recorded"
        );
        let with_digest = outcomes.iter().filter_map(|outcome| {
            let item = batch.iter().find(|item| item.name == outcome.test)?;
            Some((outcome, item.digest(&now)))
        });
        results::append(&self.file, &Vec::from_iter(with_digest))
    }

    fn report(&self, options: &Options, phases: &mut Phases) -> Option<()> {
        let results = phases.record(Results::read(&self.file))?;
        let due = self.due(&results);
        if options.status {
            for (state, item) in &due {
                println!("{:9}  {}", state.label(), item.name);
            }
            let sources = phases.record(Sources::of_long_run())?;
            let others = [
                mutants::COMMAND.to_owned(),
                tools::long_simulation(),
                tools::whole_product(),
            ];
            for command in others.into_iter().chain(campaign::commands()) {
                let state = results.state(&command, &sources.code);
                if state != State::Passed {
                    println!(
                        "{:9}  before a release: cargo xtask {command}",
                        state.label()
                    );
                }
            }
        }
        let is_part = options.slice.is_some() || !options.only.is_empty();
        let tests = format!(
            "{} {}tests",
            self.items.len(),
            if is_part { "selected " } else { "" }
        );
        let costs = due
            .iter()
            .map(|(_, item)| Cost::of(&item.name, results.seconds(&item.name)));
        let minutes = (costs.map(Cost::share).sum::<f64>() / 60.0).ceil();
        phases.is_unfinished = !due.is_empty();
        phases.notes.push(match due.len() {
            0 => format!("All {tests} have passed on these sources."),
            count => format!("UNFINISHED: {count} of {tests} have not passed on these sources (about {minutes} min)."),
        });
        phases.notes.push(format!(
            "The results are in {}. This run:",
            self.file.display()
        ));
        Some(())
    }
}

fn lint(phases: &mut Phases) -> Outcome {
    let (began, failures) = (Instant::now(), phases.failures());
    phases.run("installation", || setup::install(&lints::NEEDS));
    lints::rust(phases);
    lints::others(phases);
    doc_tests(phases);
    Outcome {
        test: LINTS.to_owned(),
        has_passed: phases.failures() == failures,
        seconds: began.elapsed().as_secs_f64(),
    }
}
