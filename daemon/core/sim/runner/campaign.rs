//! Runs many schedules on all cores: a fixed set in CI, or any number with `cargo xtask sim`.
//!
//! xtask passes its options in the environment. `SIM_SEED` with `SIM_MODE` traces one schedule, and
//! `SIM_CASE` replays a transcript.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use crate::faults::mutant::Mutant;
use crate::real_raft::OPENRAFT_INTERVAL;
use crate::runner::kinds::Kind;
use crate::runner::schedules::{LENGTH, run};
use crate::runner::shrink::write_transcript;
use crate::runner::totals::Totals;
use crate::runner::transcripts::replay;
use crate::world::network::SECOND;

/// Minimum number of faults per schedule.
const MIN_FAULTS: u32 = 3;

/// Minimum number of events per simulated second.
const MIN_EVENTS: u64 = 5;

/// A campaign of all kinds with at least this many schedules must reach full coverage.
const FULL_CAMPAIGN: u64 = 10_000;

/// A campaign stops after this many violations.
const MAX_FAILURES: usize = 20;

/// Number of schedules between progress reports and checkpoints.
const CHUNK: u64 = 10_000;

/// A range of schedules to run.
struct Campaign {
    kinds: Vec<Kind>,
    first: u64,
    count: u64,
    jobs: usize,
    /// Seeds are multiples of this.
    step: u64,
    mutant: Mutant,
    /// Stop at the first violation.
    stops_early: bool,
    /// File that stores the totals, so that the campaign can be resumed.
    checkpoint: Option<String>,
}

impl Campaign {
    fn new(kinds: Vec<Kind>, first: u64, count: u64) -> Campaign {
        Campaign {
            kinds,
            first,
            count,
            jobs: std::thread::available_parallelism().map_or(1, usize::from),
            step: 1,
            mutant: Mutant::None,
            stops_early: true,
            checkpoint: None,
        }
    }

    /// Runs the schedules in chunks, skipping those already in the checkpoint.
    fn run(&self) -> Totals {
        let checkpoint = self.checkpoint.as_deref();
        let mut totals = checkpoint.map(Totals::read).unwrap_or_default();
        let max_failures = if self.stops_early { 1 } else { MAX_FAILURES };
        while totals.schedules() < self.count && totals.failures.len() < max_failures {
            let from = self.first + totals.schedules();
            let until = (from + CHUNK).min(self.first + self.count);
            let began = Instant::now();
            totals.merge(self.run_chunk(from, until));
            totals.add("sum", "milliseconds", began.elapsed().as_millis() as u64);
            if let Some(checkpoint) = checkpoint {
                totals.write(checkpoint);
            }
            if !self.stops_early {
                println!("{}", totals.line());
            }
        }
        totals
    }

    fn run_chunk(&self, from: u64, until: u64) -> Totals {
        let next = AtomicU64::new(from);
        let all = Mutex::new(Totals::default());
        std::thread::scope(|scope| {
            for _ in 0..self.jobs {
                scope.spawn(|| {
                    let totals = self.run_worker(&next, until);
                    let mut all = all.lock().expect("lock is not poisoned");
                    all.merge(totals);
                });
            }
        });
        all.into_inner().expect("lock is not poisoned")
    }

    /// Worker loop: claims and runs schedules until none is left.
    fn run_worker(&self, next: &AtomicU64, until: u64) -> Totals {
        let mut totals = Totals::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= until {
                return totals;
            }
            self.run_one(seed * self.step, &mut totals);
            if self.stops_early && !totals.failures.is_empty() {
                next.store(until, Ordering::Relaxed);
            }
        }
    }

    fn run_one(&self, seed: u64, totals: &mut Totals) {
        let kind = self.kinds[seed as usize % self.kinds.len()];
        let outcome = run(kind, seed, self.mutant, false);
        totals.record(kind, &outcome);
        let mode = kind.as_str();
        let problem = match outcome.violations.first() {
            Some(violation) => {
                let written =
                    write_transcript(&outcome.script, violation, &format!("{mode}-{seed}"));
                let written = match written {
                    Ok(path) => format!("cargo xtask sim --case {}", path.display()),
                    Err(error) => format!("could not write transcript: {error}"),
                };
                format!("{}\n  minimized: {written}", outcome.violations.join("\n"))
            }
            None if outcome.simulated < LENGTH => "schedule is too short".to_owned(),
            None if outcome.faults < MIN_FAULTS => {
                format!("schedule has only {} faults", outcome.faults)
            }
            None if outcome.events < MIN_EVENTS * outcome.simulated / SECOND => {
                format!("schedule has only {} events", outcome.events)
            }
            None => return,
        };
        let text = format!("{mode} {seed}: {problem}");
        println!("FAILED {text}\n  full trace: cargo xtask sim {seed} --mode {mode}");
        totals.failures.push(text);
    }

    /// Asserts that no property was violated, nothing declared unreachable was reached, and a large
    /// campaign of all kinds reached full coverage.
    fn check(&self, totals: &Totals) {
        assert!(totals.failures.is_empty(), "{}", totals.failures.join("\n"));
        let changed = totals.get("sum", "with a change of primary");
        assert!(
            changed * 10 >= totals.schedules() * 6,
            "only {changed} of {} schedules had a change of primary",
            totals.schedules()
        );
        let surprises = totals.coverage.table_errors();
        assert!(
            surprises.is_empty(),
            "sim/runner/reachable.rs is out of date: {surprises:#?}"
        );
        let is_full_campaign =
            self.kinds.len() == Kind::read("all").len() && totals.schedules() >= FULL_CAMPAIGN;
        let gaps = totals.coverage.gaps();
        assert!(
            !is_full_campaign || gaps.is_empty(),
            "insufficient coverage in {} schedules: {gaps:#?}",
            totals.schedules()
        );
    }
}

/// Runs one schedule and prints its trace.
fn trace_schedule(kind: Kind, seed: u64, mutant: Mutant) {
    let outcome = run(kind, seed, mutant, true);
    for line in outcome.trace.iter().flatten() {
        println!("{line}");
    }
    println!("\nscript:\n{}", outcome.script.text());
    assert!(
        outcome.violations.is_empty(),
        "{} {seed}: {}",
        kind.as_str(),
        outcome.violations.join("\n")
    );
}

fn env_text(variable: &str) -> Option<String> {
    std::env::var(variable).ok()
}

fn env_number(variable: &str) -> Option<u64> {
    env_text(variable).map(|text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{variable}: `{text}` is not a number"))
    })
}

/// Covers every mode, including clock jumps. Half of the schedules use `async`.
#[test]
fn schedules_keep_every_property() {
    run_and_check(1, FULL_CAMPAIGN);
}

/// For the quick test set.
#[test]
fn a_thousand_more_schedules_keep_every_property() {
    run_and_check(FULL_CAMPAIGN + 1, 1000);
}

fn run_and_check(first: u64, count: u64) {
    let campaign = Campaign::new(Kind::read("all"), first, count);
    let totals = campaign.run();
    totals.print();
    campaign.check(&totals);
}

/// The entry point of `cargo xtask sim`.
#[test]
#[ignore = "runs for as long as requested: use cargo xtask sim"]
fn campaign() {
    if let Some(path) = env_text("SIM_CASE") {
        let written =
            std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let (output, violations) = replay(&written);
        println!("{output}");
        assert!(violations.is_empty(), "{violations:#?}");
        return;
    }
    let kinds = Kind::read(&env_text("SIM_MODE").unwrap_or_else(|| "all".to_owned()));
    let mutant = env_text("SIM_MUTANT").map(|name| {
        Mutant::read(&name)
            .unwrap_or_else(|| panic!("unknown mutant `{name}`, expected one of {:?}", Mutant::ALL))
    });
    let mutant = mutant.unwrap_or(Mutant::None);
    if let Some(seed) = env_number("SIM_SEED") {
        trace_schedule(kinds[seed as usize % kinds.len()], seed, mutant);
        return;
    }
    let (first, count) = (env_number("SIM_FIRST"), env_number("SIM_SEEDS"));
    let mut campaign = Campaign::new(kinds, first.unwrap_or(1), count.unwrap_or(FULL_CAMPAIGN));
    campaign.jobs = env_number("SIM_JOBS").map_or(campaign.jobs, |jobs| jobs as usize);
    campaign.stops_early = mutant != Mutant::None;
    campaign.mutant = mutant;
    campaign.checkpoint = env_text("SIM_KEEP");
    if env_text("SIM_OPENRAFT").is_some() {
        campaign.step = OPENRAFT_INTERVAL;
    }
    let totals = campaign.run();
    totals.print();
    campaign.check(&totals);
}
