//! Site campaigns: seeded rounds of site switchovers, disasters or quorum recoveries under load.
//!
//! All rounds of a run use the same clusters. Each is checked when it ends, and the run stops at the
//! first one that fails.

mod disaster;
mod load;
mod options;
mod recovery;
mod round;
mod switchover;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, Sites};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

pub use options::Options;

use load::Load;
use options::{Fault, Kind};
use round::{Outcome, Round};

/// Size of each host's disk in a disaster campaign, in megabytes.
const DISK_SIZE_MB: u32 = 3000;

/// Runs a campaign and prints its result. The exit codes are those of OUTCOMES.md.
pub fn main(options: &Options) -> ExitCode {
    let code = match run(options) {
        Ok(Ok(summary)) => {
            println!("good: {summary}");
            ExitCode::SUCCESS
        }
        Ok(Err(violation)) => {
            println!("VIOLATION: {violation:#}");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("harness failure: {error:#}");
            ExitCode::from(2)
        }
    };
    println!("repeat: {}", options.repeat_command());
    code
}

/// The outer error is a failure of the set-up, and the inner one a failure of a round.
fn run(options: &Options) -> Result<Result<String>> {
    let kind = options.kind;
    for fault in &options.fault {
        let applies = kind.menu().contains(fault);
        ensure!(applies, "the fault {fault} does not apply to a {kind}");
    }
    match kind {
        Kind::Switchover | Kind::Disaster => run_sites(options),
        Kind::Recovery => run_recoveries(options),
    }
}

fn run_sites(options: &Options) -> Result<Result<String>> {
    let is_disaster = options.kind == Kind::Disaster;
    let site = |name: &str| {
        let builder = ClusterBuilder::new(name).members(options.members, 0);
        if is_disaster {
            builder.host_disks(DISK_SIZE_MB)
        } else {
            builder
        }
    };
    let mut sites = Sites::paired(site("chaos-a"), site("chaos-b"))?;
    let mut load = Load::start(&sites.first, Some(&sites.second))?;
    load.wait_replicated(&sites.first, &sites.second)?;
    Sites::wait_switchable(&sites.first, &sites.second)?;
    let mut active = 0;
    let rounds = run_rounds(options, |fault, rng| {
        if is_disaster {
            disaster::run(&mut sites, &mut active, &mut load, fault, rng)
        } else {
            switchover::run(&mut sites, &mut active, &mut load, fault, rng)
        }
    });
    let result = rounds.and_then(|counts| {
        let (active, passive) = sites.by_role(active);
        let rows = load.finish(active, Some(passive))?;
        Ok(format!("{counts}; {rows}"))
    });
    if result.is_ok() {
        tear_down(sites.second)?;
        tear_down(sites.first)?;
    }
    Ok(result)
}

fn run_recoveries(options: &Options) -> Result<Result<String>> {
    let mut cluster = ClusterBuilder::new("chaos-recovery").start()?;
    cluster.expect_error(recovery::SUPERSEDED);
    let mut load = Load::start(&cluster, None)?;
    let rounds = run_rounds(options, |fault, rng| {
        recovery::run(&mut cluster, &mut load, fault, rng)
    });
    let result = rounds.and_then(|counts| {
        let rows = load.finish(&cluster, None)?;
        Ok(format!("{counts}; {rows}"))
    });
    if result.is_ok() {
        tear_down(cluster)?;
    }
    Ok(result)
}

/// Removes a cluster. As in other chaos runs, its ERROR lines are only reported.
fn tear_down(mut cluster: Cluster) -> Result<()> {
    for line in cluster.unexpected_errors() {
        println!("ERROR line: {line}");
    }
    cluster.expect_error("");
    cluster.remove()
}

/// Runs rounds until enough have completed, and returns the number of each outcome. Every fault
/// occurs once before any repeats.
fn run_rounds(
    options: &Options,
    mut run_round: impl FnMut(Fault, &mut StdRng) -> Result<Round>,
) -> Result<String> {
    let mut rng = StdRng::seed_from_u64(options.seed);
    let mut counts: BTreeMap<Outcome, u32> = BTreeMap::new();
    let mut faults = options.fault.clone();
    if faults.is_empty() {
        faults = options.kind.menu().to_vec();
    }
    let max_attempts = 3 * options.rounds as usize + faults.len();
    let mut attempt = 0;
    while counts.get(&Outcome::Completed) < Some(&options.rounds) {
        ensure!(
            attempt < max_attempts,
            "too few rounds completed: {}",
            describe(&counts)
        );
        let place = attempt % faults.len();
        if place == 0 && options.fault.is_empty() {
            faults.shuffle(&mut rng);
        }
        attempt += 1;
        let (fault, started) = (faults[place], Instant::now());
        let name = format!("{} {attempt}, fault {fault}", options.kind);
        let round = run_round(fault, &mut rng).with_context(|| name.clone())?;
        let (outcome, seconds) = (round.outcome, started.elapsed().as_secs_f64());
        println!("{name}: {outcome:?} in {seconds:.1} s ({})", round.detail);
        *counts.entry(outcome).or_default() += 1;
    }
    Ok(describe(&counts))
}

fn describe(counts: &BTreeMap<Outcome, u32>) -> String {
    let counts = counts.iter();
    let parts = counts.map(|(outcome, count)| format!("{count} {outcome:?}").to_lowercase());
    parts.collect::<Vec<_>>().join(", ")
}
