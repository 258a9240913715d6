//! `cargo xtask bench backup`: compares base backup time, restore time to the first query, and WAL
//! archiving rate with pgBackRest and `pg_basebackup`.
//!
//! All tools back up the same running server to the same volume with the same compression. Their
//! order rotates, so that background load affects them equally. Results are meaningful only for a
//! release build.

mod backlog;
mod fixture;
mod incremental;
mod report;
mod tool;

use anyhow::{Result, ensure};
use clap::Parser;

use fixture::Fixture;
use tool::Tool;

/// Compare backup and restore performance with other tools.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask bench backup [OPTIONS]")]
pub struct Arguments {
    /// Generate about this many megabytes of data. Needs six times as much disk space; set
    /// MATRIARCH_SCRATCH to use another volume.
    #[arg(long, default_value_t = 5120)]
    size: u64,
    /// Measure this many rounds, after one warm-up round.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Run pgBackRest with this many processes.
    #[arg(long, default_value_t = 2)]
    processes: u32,
    /// Measure only these tools.
    #[arg(long, value_enum)]
    tool: Vec<Tool>,
    /// Compare incremental backups with pgBackRest's instead. Every round counts.
    #[arg(long, conflicts_with = "tool")]
    incremental: bool,
    /// Print the report without updating docs/internals/benchmarks.md.
    #[arg(long)]
    dry_run: bool,
}

/// The measurements of one backup and its restore.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// The backup duration, in seconds.
    pub backup: f64,
    /// The time from the restore command to the first query result, in seconds.
    pub restore: f64,
    /// The size in the repository, in bytes.
    pub stored: u64,
}

/// All rounds of one tool.
#[derive(Debug)]
pub struct Campaign {
    /// The tool.
    pub tool: Tool,
    /// The measured rounds.
    pub runs: Vec<Run>,
}

/// Runs the command.
pub fn run(arguments: Arguments) -> Result<()> {
    ensure!(arguments.rounds > 0, "--rounds must be at least 1");
    let tools = if arguments.tool.is_empty() {
        Tool::ALL.to_vec()
    } else {
        arguments.tool.clone()
    };
    let fixture = Fixture::fill(&arguments)?;
    if arguments.incremental {
        let (heading, text) = incremental::compare(&fixture, &arguments)?;
        println!("{text}");
        if !arguments.dry_run {
            cluster_tests::measure::benchmarks::write_section(&heading, &text)?;
        }
        return fixture.finish();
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
            let run = fixture.run(campaign.tool, &arguments)?;
            eprintln!("round {round}: {}: {run:?}", campaign.tool.name());
            if round > 0 {
                campaign.runs.push(run);
            }
        }
    }
    let archives = if tools.contains(&Tool::Matriarch) && tools.contains(&Tool::PgBackRest) {
        fixture
            .compare_archives(arguments.rounds, arguments.processes)?
            .to_vec()
    } else {
        Vec::new()
    };
    let text = report::text(&arguments, &fixture, &campaigns, &archives)?;
    println!("{text}");
    if !arguments.dry_run {
        report::write(&text)?;
    }
    fixture.finish()
}
