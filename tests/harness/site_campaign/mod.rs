//! The site campaign: takes two installed sites through switches and disasters under load, and
//! checks from outside that the application, a logical consumer and the backups keep working.

mod load;
mod oracle;
mod pair;
mod plan;
mod steps;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use self::load::Load;
use self::pair::{Pair, Site};
use crate::clients::rows::Rows;
use crate::debian::admin::keep_evidence;
use crate::wait_until;

pub use self::plan::{Promotion, Step, Survivor, plan};

/// The limit of every wait. It includes a clone, or a backup and its verification.
const LIMIT: Duration = Duration::from_secs(90);

/// The results of a run without a finding.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The rows at the last check.
    pub rows: usize,
    /// The acknowledged rows that had reached no survivor of a disaster.
    pub lost_rows: usize,
    /// How often the consumer was told that its slot was lost.
    pub lost_slots: usize,
}

struct Run {
    load: Load,
    pair: Pair,
    /// The current step, from 1, and when it began.
    number: usize,
    began: Instant,
    /// The rows that must survive, besides those acknowledged since the last check.
    required: Rows,
    /// An acknowledged row with a lower id may be lost in a disaster, unless it is required.
    at_risk_below: u64,
    /// The step is a disaster or has announced that the slot will be lost.
    may_lose_slot: bool,
    outcome: Outcome,
}

/// Runs the steps and prints their progress. `sizes` counts the hosts of the first active and the
/// first passive site; replacements and the loss of a quorum need three.
///
/// # Errors
/// The first finding, with the location of the logs.
pub fn run(sizes: [usize; 2], steps: &[Step]) -> Result<Outcome> {
    let began = Instant::now();
    println!("  0 {} Install", jiff::Timestamp::now().strftime("%T"));
    let mut pair = Pair::boot(sizes)?;
    if let Err(error) = pair.install() {
        return Err(finding(pair, 0, &error));
    }
    let mut run = Run {
        load: Load::start(&pair.outside, pair.servers(), pair.password().to_owned()),
        pair,
        number: 0,
        began,
        required: Rows::new(),
        at_risk_below: 0,
        may_lose_slot: false,
        outcome: Outcome::default(),
    };
    let mut steps = [None].into_iter().chain(steps.iter().copied().map(Some));
    let result = steps.try_for_each(|step| {
        run.step(step)?;
        run.pair.machines.require_no_errors()
    });
    drop(run.load);
    if let Err(error) = result {
        return Err(finding(run.pair, run.number, &error));
    }
    run.pair.machines.remove();
    Ok(run.outcome)
}

fn finding(pair: Pair, step: usize, error: &anyhow::Error) -> anyhow::Error {
    println!("FINDING in step {step}: {error:#}");
    let evidence = keep_evidence("sites", step, &pair.hosts());
    pair.machines.remove();
    anyhow::anyhow!("a finding in step {step}; {evidence}")
}

impl Run {
    /// `None` checks the installation.
    fn step(&mut self, step: Option<Step>) -> Result<()> {
        if let Some(step) = step {
            (self.number, self.began) = (self.number + 1, Instant::now());
            let (time, active) = (jiff::Timestamp::now(), self.pair.active.name);
            println!(
                "{:3} {} {step:?}; {active} is active",
                self.number,
                time.strftime("%T")
            );
            self.apply(step).with_context(|| format!("{step:?}"))?;
        }
        self.note("done");
        self.check()?;
        self.note(&format!("passed with {} rows", self.outcome.rows));
        Ok(())
    }

    fn note(&self, text: &str) {
        println!("    {:6.1} s  {text}", self.began.elapsed().as_secs_f64());
    }

    fn site(&self, is_active: bool) -> &Site {
        if is_active {
            &self.pair.active
        } else {
            &self.pair.passive
        }
    }
}

/// Repeats `attempt` until it succeeds.
fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    wait_until(what, LIMIT, || {
        attempt().map_err(|error| format!("{error:#}"))
    })
}
