//! `cargo xtask restores`: the restore campaign.

use anyhow::{Result, ensure};
use clap::Parser;
use cluster_tests::restore_campaign;
use cluster_tests::restore_campaign::{Campaign, Event};

/// Restore random targets from a seeded history, and check every copy and every refusal.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask restores [OPTIONS]")]
pub struct Arguments {
    /// The number of targets to restore. Each round records about 75.
    #[arg(long, default_value_t = 100)]
    points: usize,
    /// Rounds of backups, a parameter change, a failover, an outage, a restore and pruning.
    #[arg(long, default_value_t = 2)]
    rounds: u32,
    /// Instead, interrupt every backup and restore with a kill or an outage of the object store, while a
    /// relation grows and shrinks across 1 GB.
    #[arg(long, conflicts_with = "points")]
    interrupt: bool,
    /// The major version of PostgreSQL [default: the distribution's]
    #[arg(long)]
    major: Option<u32>,
    /// Selects the fixture's variant, the order of events and the targets.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs the command.
pub fn run(arguments: Arguments) -> Result<()> {
    let Arguments {
        points,
        rounds,
        interrupt,
        major,
        seed,
    } = arguments;
    let outcome = if interrupt {
        restore_campaign::run_interrupted(rounds, major, seed)?
    } else {
        let events = Event::schedule(rounds, seed);
        restore_campaign::run(&Campaign {
            events,
            points,
            major,
            seed,
        })?
    };
    for (category, count) in &outcome.counts {
        println!("{count:4}  {category}");
    }
    for finding in &outcome.findings {
        println!("WRONG: {finding}");
    }
    ensure!(
        outcome.findings.is_empty(),
        "{} findings with seed {seed}",
        outcome.findings.len()
    );
    println!("All targets were exact or refused with the true reason.");
    Ok(())
}
