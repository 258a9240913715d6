//! `cargo xtask sites`: the site campaign.

use std::time::Instant;

use anyhow::{Context, Result};
use clap::Parser;
use cluster_tests::site_campaign;

/// Take two installed sites through switches and disasters under load.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask sites [OPTIONS]")]
pub struct Arguments {
    /// Selects the steps and their order.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of planned changes of the active site.
    #[arg(long, default_value_t = 10)]
    switches: usize,
    /// The number of losses of the active site or of its quorum. Five include every kind.
    #[arg(long, default_value_t = 5)]
    disasters: usize,
    /// Print the steps without running them.
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
pub fn run(arguments: &Arguments) -> Result<()> {
    let steps = site_campaign::plan(arguments.seed, arguments.switches, arguments.disasters);
    if arguments.dry_run {
        for (index, step) in steps.iter().enumerate() {
            println!("{:3} {step:?}", index + 1);
        }
        return Ok(());
    }
    let started = Instant::now();
    let outcome = site_campaign::run([3, 3], &steps)
        .with_context(|| format!("the campaign failed with seed {}", arguments.seed))?;
    let seconds = started.elapsed().as_secs();
    println!(
        "\n{:6}  steps in {seconds} s, without a finding",
        steps.len()
    );
    println!("{:6}  rows at the end", outcome.rows);
    println!(
        "{:6}  acknowledged rows had reached no survivor",
        outcome.lost_rows
    );
    println!("{:6}  lost slots were reported", outcome.lost_slots);
    Ok(())
}
