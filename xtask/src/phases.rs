//! Times the phases of a test run, and reports their errors at its end.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::nextest::Counts;

/// The phases that have ended.
#[derive(Default)]
pub struct Phases {
    times: Vec<(String, Duration)>,
    errors: Vec<anyhow::Error>,
}

impl Phases {
    /// Runs a phase. A failure is recorded, so that phases that do not depend on it can still run.
    pub fn run<T>(&mut self, name: &str, phase: impl FnOnce() -> Result<T>) -> Option<T> {
        let started = Instant::now();
        let result = phase();
        let time = started.elapsed();
        eprintln!("xtask: {name} took {} s", time.as_secs());
        self.times.push((name.to_owned(), time));
        self.record(result)
    }

    /// Records the failure of a step that is too short to time.
    pub fn record<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.errors.push(error)).ok()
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
pub fn report(phases: impl FnOnce(&mut Phases) -> Option<Counts>) -> ExitCode {
    let (started, mut ended) = (Instant::now(), Phases::default());
    let mut counts = phases(&mut ended).unwrap_or_default();
    ended.times.push(("total".to_owned(), started.elapsed()));
    println!("min:s   phase");
    for (name, time) in ended.times {
        println!(
            "{:3}:{:02}  {name}",
            time.as_secs() / 60,
            time.as_secs() % 60
        );
    }
    for error in ended.errors {
        eprintln!("xtask: {error:#}");
        counts.failed += 1;
    }
    println!("{} passed, {} failed", counts.passed, counts.failed);
    if counts.failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
