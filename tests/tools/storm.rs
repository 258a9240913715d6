//! `cargo xtask storm`: random valid and invalid settings changes, mixed with failovers.

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use cluster_tests::storm::{self, Storm};

/// Apply random settings changes under load, and check the outcome of each.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask storm [OPTIONS]")]
pub struct Arguments {
    /// Submit this many changes.
    #[arg(long, default_value_t = 500)]
    changes: u32,
    /// Kill the primary's host this many times.
    #[arg(long, default_value_t = 10)]
    failovers: u32,
    /// Run `restart --pending` after this many changes.
    #[arg(long, default_value_t = 50)]
    roll_every: u32,
    /// Generate the changes from this seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs the command.
pub fn run(arguments: Arguments) -> Result<ExitCode> {
    let storm = Storm {
        changes: arguments.changes,
        failovers: arguments.failovers,
        roll_every: arguments.roll_every,
        seed: arguments.seed,
    };
    let outcome = storm::run("storm", &storm, &|line| println!("{line}"));
    match &outcome {
        Ok(counts) => println!(
            "accepted: {}, rejected: {}, outcome unknown: {}, rolling restarts: {}, \
             reverted: {}, rows acknowledged: {}, missing: 0",
            counts.accepted,
            counts.refused,
            counts.unknown,
            counts.rolls,
            counts.reverted,
            counts.rows
        ),
        Err(error) => println!("error: {error:#}"),
    }
    println!(
        "{}; repeat: cargo xtask storm --changes {} --failovers {} --roll-every {} --seed {}",
        if outcome.is_ok() { "passed" } else { "FAILED" },
        arguments.changes,
        arguments.failovers,
        arguments.roll_every,
        arguments.seed
    );
    Ok(match outcome {
        Ok(_) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    })
}
