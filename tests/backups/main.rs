//! `cargo xtask bench backup`: how long a base backup takes, and a restore until the first answer, beside pgBackRest and plain
//! `pg_basebackup`; and how fast WAL is archived.
//!
//! All copy the same running server into directories of the same volume, compressed alike, in turns whose order changes,
//! so that whatever else the machine does hits all. Figures of a development build mean nothing.

mod backlog;
mod incremental;
mod report;
mod room;
mod tool;

use anyhow::{Result, ensure};
use clap::Parser;

use room::Room;
use tool::Tool;

/// Compares backups and restores.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask bench backup")]
pub struct Arguments {
    /// About so much data, in megabytes. The volume needs six times as much; MATRIARCH_SCRATCH names another.
    #[arg(long, default_value_t = 5120)]
    size: u64,
    /// Rounds that count; one before them warms the caches.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Processes of pgBackRest.
    #[arg(long, default_value_t = 2)]
    processes: u32,
    /// Only these.
    #[arg(long, value_enum)]
    tool: Vec<Tool>,
    /// Compare incremental backups with pgBackRest's instead. Every round counts.
    #[arg(long, conflicts_with = "tool")]
    incremental: bool,
    /// Print the report only; leave docs/internals/benchmarks.md alone.
    #[arg(long)]
    dry_run: bool,
}

/// One backup, and a restore from it.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// Until it was stored. Unit: seconds.
    pub backup: f64,
    /// From the command to the first answer of a server. Unit: seconds.
    pub restore: f64,
    /// What it takes in its repository. Unit: bytes.
    pub stored: u64,
}

/// All rounds of one tool.
#[derive(Debug)]
pub struct Campaign {
    /// Which.
    pub tool: Tool,
    /// Its rounds.
    pub runs: Vec<Run>,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    ensure!(arguments.rounds > 0, "at least one round");
    let tools = match arguments.tool.is_empty() {
        true => Tool::ALL.to_vec(),
        false => arguments.tool.clone(),
    };
    let room = Room::fill(&arguments)?;
    if arguments.incremental {
        let (heading, text) = incremental::compare(&room, &arguments)?;
        println!("{text}");
        if !arguments.dry_run {
            cluster_tests::benchmarks::write_section(&heading, &text)?;
        }
        return room.finish();
    }
    let mut campaigns: Vec<Campaign> = tools
        .iter()
        .map(|tool| Campaign {
            tool: *tool,
            runs: Vec::new(),
        })
        .collect();
    for round in 0..=arguments.rounds {
        for turn in 0..tools.len() {
            let campaign = &mut campaigns[(round + turn) % tools.len()];
            let run = room.run(campaign.tool, &arguments)?;
            eprintln!("round {round}: {}: {run:?}", campaign.tool.name());
            if round > 0 {
                campaign.runs.push(run);
            }
        }
    }
    let archives = match tools.contains(&Tool::Matriarch) && tools.contains(&Tool::PgBackRest) {
        true => room
            .compare_archives(arguments.rounds, arguments.processes)?
            .to_vec(),
        false => Vec::new(),
    };
    let text = report::text(&arguments, &room, &campaigns, &archives)?;
    println!("{text}");
    if !arguments.dry_run {
        report::write(&text)?;
    }
    room.finish()
}
