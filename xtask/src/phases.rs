//! Times the phases of a test run, and reports their errors at its end.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::nextest::Outcome;

/// The exit code of a run in which nothing failed, but tests remain.
const UNFINISHED: u8 = 3;

/// The phases that have ended.
#[derive(Default)]
pub struct Phases {
    times: Vec<(String, Duration)>,
    errors: Vec<anyhow::Error>,
    /// The tests that have run.
    pub outcomes: Vec<Outcome>,
    /// Lines for the end of the output.
    pub notes: Vec<String>,
    /// Some of the requested tests have not run.
    pub is_unfinished: bool,
}

impl Phases {
    /// Runs a phase. A failure is recorded, so that phases that do not depend on it can still run.
    pub fn run<T>(&mut self, name: &str, phase: impl FnOnce() -> Result<T>) -> Option<T> {
        let started = Instant::now();
        let result = phase();
        let time = started.elapsed();
        eprintln!("xtask: {name} took {} s", time.as_secs());
        match self.times.iter_mut().find(|(earlier, _)| earlier == name) {
            Some((_, total)) => *total += time,
            None => self.times.push((name.to_owned(), time)),
        }
        self.record(result)
    }

    /// Records the failure of a step that is too short to time.
    pub fn record<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.errors.push(error)).ok()
    }

    /// The number of phases that have failed.
    pub fn failures(&self) -> usize {
        self.errors.len()
    }

    /// Adds the phases of another thread.
    pub fn add_concurrent(&mut self, other: Phases) {
        for (name, time) in other.times {
            self.times
                .push((format!("{name} (during the above)"), time));
        }
        self.errors.extend(other.errors);
    }
}

/// Runs `phases`, then prints their times and the totals. A failed phase counts as one failed test.
pub fn report(phases: impl FnOnce(&mut Phases) -> Option<()>) -> ExitCode {
    let (started, mut ended) = (Instant::now(), Phases::default());
    phases(&mut ended);
    ended.times.push(("total".to_owned(), started.elapsed()));
    println!("min:s   phase");
    for (name, time) in ended.times {
        println!(
            "{:3}:{:02}  {name}",
            time.as_secs() / 60,
            time.as_secs() % 60
        );
    }
    for error in &ended.errors {
        eprintln!("xtask: {error:#}");
    }
    let (passed, failed): (Vec<_>, Vec<_>) = ended.outcomes.iter().partition(|it| it.has_passed);
    for outcome in &failed {
        println!("FAILED: {}", outcome.test);
    }
    ended.notes.iter().for_each(|note| println!("{note}"));
    let failed = failed.len() + ended.errors.len();
    println!("{} passed, {failed} failed", passed.len());
    match failed {
        0 if ended.is_unfinished => ExitCode::from(UNFINISHED),
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}
