//! The benchmarks and campaigns that `cargo xtask` builds and runs as root.

mod applications;
mod backups;
mod calls;
mod failover;
mod health;
mod restores;
mod roles;
mod sites;
mod storm;
mod throughput;
mod upgrade;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

/// Run a benchmark or a campaign on real clusters.
#[derive(Parser)]
enum Tool {
    BenchApplications(applications::Arguments),
    BenchBackup(backups::Arguments),
    BenchCalls(calls::Arguments),
    BenchFailover(failover::Arguments),
    BenchRoles(roles::Arguments),
    BenchThroughput(throughput::Arguments),
    BenchUpgrade(upgrade::Arguments),
    Health(health::Arguments),
    Restores(restores::Arguments),
    Sites(sites::Arguments),
    Storm(storm::Arguments),
}

fn main() -> Result<ExitCode> {
    match Tool::parse() {
        Tool::BenchApplications(arguments) => applications::run(&arguments)?,
        Tool::BenchBackup(arguments) => backups::run(arguments)?,
        Tool::BenchCalls(arguments) => calls::run(&arguments)?,
        Tool::BenchFailover(arguments) => failover::run(arguments)?,
        Tool::BenchRoles(arguments) => roles::run(arguments)?,
        Tool::BenchThroughput(arguments) => throughput::run(arguments)?,
        Tool::BenchUpgrade(arguments) => upgrade::run(&arguments)?,
        Tool::Health(arguments) => health::run(arguments)?,
        Tool::Restores(arguments) => restores::run(arguments)?,
        Tool::Sites(arguments) => sites::run(&arguments)?,
        Tool::Storm(arguments) => return storm::run(arguments),
    }
    Ok(ExitCode::SUCCESS)
}
