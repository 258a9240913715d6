//! `cargo xtask health`: the health campaign.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use cluster_tests::health_campaign::{self, Kind};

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
    /// Continue after a finding, on a new cluster if necessary.
    #[arg(long)]
    keep_going: bool,
    /// Print the steps without running them.
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
pub fn run(arguments: Arguments) -> Result<()> {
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
    println!("{:4}  findings", outcome.findings.len());
    for finding in &outcome.findings {
        println!("      {}", finding.lines().next().unwrap_or_default());
    }
    ensure!(
        outcome.findings.is_empty(),
        "the campaign failed with seed {}",
        arguments.seed
    );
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
