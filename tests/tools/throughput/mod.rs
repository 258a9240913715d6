//! `cargo xtask bench throughput`: measures Matriarch's overhead by running pgbench alternately
//! against a managed cluster and an equivalent unmanaged one, so that background load affects both.
//!
//! Only the ratio within a pair of runs is meaningful, and only for a release build.

mod pairs;
mod plain;
mod report;
pub mod statistics;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use cluster_tests::ClusterBuilder;

/// The durability mode to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// Asynchronous replication.
    Async,
    /// Every commit waits for `--k` of two standbys.
    Sync,
}

impl Mode {
    /// The value of the `mode` setting.
    pub fn as_str(self) -> &'static str {
        match self {
            Mode::Async => "async",
            Mode::Sync => "sync",
        }
    }
}

/// Compare pgbench throughput on Matriarch and on plain PostgreSQL.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask bench throughput [OPTIONS]")]
pub struct Arguments {
    /// Measure only these modes.
    #[arg(long, value_enum)]
    mode: Vec<Mode>,
    /// Run this many pairs in each mode.
    #[arg(long, default_value_t = 15)]
    pairs: usize,
    /// Run each side of a pair for this many seconds.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Interleave the two runs of a pair in this many slices, so that background load affects both.
    #[arg(long, default_value_t = 15)]
    slices: u64,
    /// Warm up each side for this many seconds.
    #[arg(long, default_value_t = 10)]
    warm: u64,
    /// Use this many pgbench clients.
    #[arg(long, default_value_t = 8)]
    clients: u32,
    /// Use this many pgbench threads.
    #[arg(long, default_value_t = 2)]
    threads: u32,
    /// Use this pgbench scale factor.
    #[arg(long, default_value_t = 20)]
    scale: u32,
    /// Run only one cluster at a time, restarted and warmed up before each run. Slower and without
    /// slices, but the idle cluster uses no CPU.
    #[arg(long)]
    alone: bool,
    /// Wait for this many of the two standbys.
    #[arg(long, default_value_t = 1)]
    k: u32,
    /// Use this timing preset: `fast`, `lan` or `wan`.
    #[arg(long, default_value = "lan")]
    preset: String,
    /// Use this PostgreSQL major version instead of the distribution's.
    #[arg(long)]
    major: Option<u32>,
    /// Print the report without updating docs/internals/benchmarks.md.
    #[arg(long)]
    dry_run: bool,
}

impl Arguments {
    /// The cluster configuration that both sides share.
    fn builder(&self, name: &str) -> ClusterBuilder {
        let mut builder = ClusterBuilder::new(name).preset(&self.preset);
        builder.major = self.major;
        builder
    }

    /// The number of slices per run.
    fn slices(&self) -> u64 {
        if self.alone { 1 } else { self.slices }
    }

    /// The length of a slice, in seconds.
    fn slice(&self) -> u64 {
        self.seconds / self.slices()
    }

    /// The number of standbys that a commit waits for.
    fn num_sync(&self, mode: Mode) -> u32 {
        match mode {
            Mode::Async => 0,
            Mode::Sync => self.k,
        }
    }
}

/// Runs the command.
pub fn run(arguments: Arguments) -> Result<()> {
    ensure!(
        arguments.pairs > 0 && arguments.seconds > 0,
        "--pairs and --seconds must be at least 1"
    );
    ensure!(
        arguments.slices > 0 && arguments.seconds.is_multiple_of(arguments.slices),
        "--seconds {} is not divisible into {} slices",
        arguments.seconds,
        arguments.slices
    );
    ensure!((1..=2).contains(&arguments.k), "--k must be 1 or 2");
    let modes = if arguments.mode.is_empty() {
        Mode::value_variants().to_vec()
    } else {
        arguments.mode.clone()
    };
    let mut campaigns = Vec::new();
    for mode in modes {
        campaigns.push(pairs::run(mode, &arguments)?);
    }
    let text = report::text(&arguments, &campaigns);
    println!("{text}");
    if !arguments.dry_run {
        report::write(&arguments, &text)?;
    }
    Ok(())
}
