//! `cargo xtask health`: the health campaign.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use cluster_tests::health_campaign::whole_product::{self, Length, Plan};
use cluster_tests::health_campaign::{self, Kind};

/// The time that a dry run assumes for a step of the whole product.
const TYPICAL_STEP: Duration = Duration::from_secs(20);

/// Apply random actions and host differences to installed hosts, and test every verdict.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask health [OPTIONS]")]
pub struct Arguments {
    /// Selects the steps and their members.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of steps. Removing a difference is a step too.
    #[arg(long, default_value_t = 100)]
    steps: usize,
    /// Use only these kinds of step.
    #[arg(long, value_enum, value_delimiter = ',')]
    kind: Vec<Kind>,
    /// Run the whole product under load instead: the endpoint, backups to S3, a webhook and a slot,
    /// through faults, disturbances, everyday tasks, a major upgrade and a rebuild.
    #[arg(long, conflicts_with = "kind")]
    whole_product: bool,
    /// Run the whole product for this time, such as `2h`, instead of a number of steps.
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    #[arg(requires = "whole_product", conflicts_with = "steps")]
    time: Option<Duration>,
    /// Run the whole product with only these kinds of step.
    #[arg(long, value_enum, value_delimiter = ',', requires = "whole_product")]
    mix: Vec<whole_product::Kind>,
    /// Continue after a finding. The verdict's campaign installs a new cluster if necessary.
    #[arg(long)]
    keep_going: bool,
    /// Print the steps without running them.
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
pub fn run(arguments: Arguments) -> Result<()> {
    if arguments.whole_product {
        return run_whole_product(&arguments);
    }
    let steps = health_campaign::plan(arguments.seed, arguments.steps, &arguments.kind);
    if arguments.dry_run {
        for (index, step) in steps.iter().enumerate() {
            println!("{:3} {step:?}", index + 1);
        }
        return Ok(());
    }
    let started = Instant::now();
    let outcome = health_campaign::run(&steps, arguments.keep_going)?;
    println!(
        "\n{:4}  steps in {} s",
        outcome.steps,
        started.elapsed().as_secs()
    );
    println!("{:4}  HEALTHY verdicts confirmed", outcome.confirmed);
    print_times("differences reported", outcome.detections);
    print_times("removals cleared", outcome.clearances);
    require_no_findings(&outcome.findings, arguments.seed)
}

fn run_whole_product(arguments: &Arguments) -> Result<()> {
    let length = arguments
        .time
        .map_or(Length::Steps(arguments.steps), Length::Time);
    let mut plan = Plan::new(arguments.seed, length, &arguments.mix);
    if arguments.dry_run {
        let steps = (0..).map_while(|index| plan.next(index * TYPICAL_STEP));
        for (index, step) in steps.enumerate() {
            println!("{:3} {step}", index + 1);
        }
        if arguments.time.is_some() {
            println!("The steps from the upgrade on assume {TYPICAL_STEP:?} for each step.");
        }
        return Ok(());
    }
    let started = Instant::now();
    let outcome = whole_product::run(plan, arguments.keep_going)?;
    let seconds = started.elapsed().as_secs();
    println!("\n{:4}  steps in {seconds} s", outcome.steps);
    println!("{:4}  acknowledged rows", outcome.rows);
    println!("{:4}  resources stopped growing", outcome.bounded);
    if outcome.not_judged > 0 {
        let count = outcome.not_judged;
        println!("{count:4}  resources NOT JUDGED: the run was too short for that");
    }
    if !outcome.is_rebuilt {
        println!("      The cluster was NOT REBUILT.");
    }
    require_no_findings(&outcome.findings, arguments.seed)
}

fn require_no_findings(findings: &[String], seed: u64) -> Result<()> {
    println!("{:4}  findings", findings.len());
    for finding in findings {
        println!("      {}", finding.lines().next().unwrap_or_default());
    }
    ensure!(findings.is_empty(), "the campaign failed with seed {seed}");
    Ok(())
}

fn print_times(what: &str, mut times: Vec<Duration>) {
    times.sort();
    if let Some(longest) = times.last() {
        println!(
            "{:4}  {what}: median {:.1} s, maximum {:.1} s",
            times.len(),
            times[times.len() / 2].as_secs_f64(),
            longest.as_secs_f64()
        );
    }
}
