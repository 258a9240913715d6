//! `cargo xtask bench backup`: compares backups, restores and WAL transfer with pgBackRest.
//!
//! `docs/internals/testing.md` describes the method. Results are meaningful only for a release build.

mod commands;
mod fixture;
mod floor;
mod latency;
mod meter;
mod report;
mod round;
mod seaweedfs;

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use clap::{Parser, ValueEnum, value_parser};
use cluster_tests::cluster::host::Host;
use cluster_tests::measure::benchmarks;

use fixture::Fixture;
use report::Report;

/// Compare backups, restores and WAL transfer with pgBackRest. Lists are separated by commas.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask bench backup [OPTIONS]")]
pub struct Arguments {
    /// Generate about this many megabytes of data. Needs 2.6 times as much disk space, or 1.6 times
    /// without restore and delta, plus 2 GB; set MATRIARCH_SCRATCH to use another volume.
    #[arg(long, value_delimiter = ',', default_value = "512,5120", value_parser = value_parser!(u64).range(16..))]
    size: Vec<u64>,
    /// Add this many small relation files to the data.
    #[arg(long, default_value_t = 0)]
    files: u32,
    /// Use these kinds of repository.
    #[arg(long, value_delimiter = ',', default_value = "directory,s3")]
    store: Vec<Store>,
    /// Measure only these operations, and those that they build on.
    #[arg(long, value_delimiter = ',')]
    operation: Vec<Operation>,
    /// Measure these tools.
    #[arg(long, value_delimiter = ',', default_value = "matriarch,pgbackrest")]
    tool: Vec<Tool>,
    /// Repeat each measurement this many times.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Set Matriarch's jobs and pgBackRest's process-max; 0 leaves both at their defaults.
    #[arg(long, default_value_t = 2)]
    jobs: u32,
    /// Add this many milliseconds to each round trip to the S3 server.
    #[arg(long, default_value_t = 50)]
    latency: u64,
    /// Use WAL segments of this many megabytes.
    #[arg(long, default_value_t = 4)]
    segment: u64,
    /// Run this pgBackRest, 2.45 or later, which user postgres must be able to execute.
    #[arg(long, default_value = "/usr/bin/pgbackrest")]
    pgbackrest: PathBuf,
}

impl Arguments {
    /// The floor's threads. By default, Matriarch has at least two.
    fn jobs(&self) -> u32 {
        if self.jobs == 0 { 2 } else { self.jobs }
    }

    fn selects_any(&self, operations: &[Operation]) -> bool {
        let mut selected = self.operation.iter();
        self.operation.is_empty() || selected.any(|operation| operations.contains(operation))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Tool {
    Matriarch,
    #[value(name = "pgbackrest")]
    PgBackRest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Store {
    Directory,
    S3,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Operation {
    Full,
    Incremental,
    Restore,
    Delta,
    Push,
    Fetch,
}

/// Runs the command.
pub fn run(mut arguments: Arguments) -> Result<()> {
    let mut version = Command::new(&arguments.pgbackrest);
    version.arg("version");
    let machine = format!("one server and Matriarch or {}", Host::run(version)?.trim());
    for &size in &arguments.size {
        let mut fixture = Fixture::start(&arguments, size)?;
        let mut report = Report::default();
        for _ in 0..arguments.rounds {
            for &store in &arguments.store {
                fixture.renew_repositories(store)?;
                round::run(&fixture, &arguments, &mut report)?;
            }
            arguments.tool.reverse();
        }
        report.print();
        println!("Machine: {}.\n", benchmarks::machine(&machine, None));
        fixture.cluster.remove()?;
    }
    Ok(())
}
