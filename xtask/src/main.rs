//! Every developer command. `cargo xtask demo` and `cargo xtask test` are the two a stranger needs.
//!
//! Not for anything a user of the cluster runs: that is `clusterctl`. Commands print what they run,
//! so that each step can be repeated by hand.

mod apt;
mod campaign;
mod dist;
mod majors;
mod mutants;
mod nextest;
mod previous;
mod root;
mod run;
mod selection;
mod setup;
mod targets;
mod testing;
mod tools;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

/// Every developer command of Matriarch.
#[derive(Parser)]
#[command(name = "cargo xtask", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Install what the tests need on Debian or Ubuntu, without starting or enabling any service.
    Setup,
    /// Three members with real PostgreSQL on loopback addresses, until Ctrl-C.
    Demo {
        /// Kill the primary once, print the outage an external writer measured, and end.
        #[arg(long)]
        kill_primary: bool,
        /// With a repository of backups; prints how to take one and how to go back in time.
        #[arg(long)]
        backup: bool,
        /// Times of the lease.
        #[arg(long, default_value = "lan")]
        preset: String,
    },
    /// Run rustfmt, clippy and the default test set, as CI does; the last line is `N passed, N failed`.
    Test(testing::Options),
    /// Run rustfmt, clippy and the tests that need neither root nor PostgreSQL.
    Check,
    /// Format, and apply what clippy can repair.
    Fix,
    /// The simulation in release, on all cores: many schedules, or one that tells everything.
    #[command(visible_alias = "sim")]
    Simulate(Simulate),
    /// Measure with a release build.
    Bench {
        #[command(subcommand)]
        what: Bench,
    },
    /// A release as one file under `target/dist`: programs, units, configuration, documentation, checksums.
    Dist {
        /// Also with changes that are not committed; the file says so.
        #[arg(long)]
        allow_changes: bool,
    },
    /// Switch off one rule of safety after the other, and see that a test notices.
    Mutants(mutants::Wanted),
    /// Restore random targets from a seeded history, and check every copy and every refusal.
    Restores {
        /// For example `--points 100 --rounds 2 --seed 7`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Random changes of settings, good and bad, with failovers in between.
    Storm {
        /// For example `--changes 500 --failovers 10 --seed 7`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Chaos over all profiles, for an hour or a night; what came of it is kept in docs/proof.
    Campaign(campaign::Wanted),
    /// Chaos: writers and random faults; arguments go to `cluster-jepsen`.
    Chaos {
        /// For example `--seed 7 --seconds 120`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

#[derive(Args)]
struct Simulate {
    /// Repeat exactly this schedule.
    seed: Option<u64>,
    /// How many schedules to try.
    #[arg(
        long,
        alias = "schedules",
        conflicts_with = "seed",
        default_value_t = 20_000
    )]
    seeds: u64,
    /// The number of the first one.
    #[arg(long, conflicts_with = "seed", default_value_t = 1)]
    first: u64,
    /// Who confirms commits, and whether clocks jump: async, sync, strict, sync-jumps, strict-jumps, jumps
    /// (both), mixed (all but async), all. A schedule has the kind of its number.
    #[arg(long, default_value = "all")]
    mode: String,
    /// Only schedules that run on the real openraft, which one of 199 does otherwise.
    #[arg(long, conflicts_with = "seed")]
    openraft: bool,
    /// On how many cores; without it on all.
    #[arg(long, alias = "threads", conflicts_with = "seed")]
    jobs: Option<u64>,
    /// Keep the sums in this file after every 10 000, and go on from there the next time.
    #[arg(long, value_name = "FILE", conflicts_with = "seed")]
    keep: Option<PathBuf>,
    /// Play this transcript instead, as it was written for a schedule that failed.
    #[arg(long, value_name = "FILE", conflicts_with = "seed")]
    case: Option<PathBuf>,
    /// With a mistake made on purpose (a wrong name lists them): the first schedule that notices it ends the run.
    #[arg(long, value_name = "NAME")]
    mutant: Option<String>,
}

#[derive(Subcommand)]
enum Bench {
    /// The table of write outages; arguments go to the benchmark (`--help` lists them).
    Failover {
        /// For example `--preset fast --rounds 20 --event host-lost`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// What daemon and guard cost while nothing happens, as `cargo xtask dist` builds them.
    Idle {
        /// For how long to watch.
        #[arg(long, default_value_t = 600)]
        seconds: u64,
        /// `fast`, `lan` or `wan`.
        #[arg(long, default_value = "lan")]
        preset: String,
    },
    /// Backups and restores beside pgBackRest and pg_basebackup; arguments go to the benchmark.
    Backup {
        /// For example `--size 5120 --rounds 5`, in megabytes.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// pgbench against plain PostgreSQL, in pairs; arguments go to the benchmark.
    Throughput {
        /// For example `--mode sync --pairs 15 --seconds 30`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    let done = match Arguments::parse().command {
        Command::Setup => setup::install_for_tests(),
        Command::Demo {
            kill_primary,
            backup,
            preset,
        } => tools::demo(kill_primary, backup, &preset),
        Command::Test(options) => return testing::test(&options),
        Command::Check => return testing::check(),
        Command::Fix => tools::fix(),
        Command::Simulate(wanted) => tools::simulate(&wanted),
        Command::Bench {
            what: Bench::Failover { arguments },
        } => tools::release_tool("bench-failover", &arguments),
        Command::Bench {
            what: Bench::Idle { seconds, preset },
        } => tools::bench_idle(seconds, &preset),
        Command::Bench {
            what: Bench::Backup { arguments },
        } => tools::release_tool("bench-backup", &arguments),
        Command::Bench {
            what: Bench::Throughput { arguments },
        } => tools::release_tool("bench-throughput", &arguments),
        Command::Mutants(wanted) => return mutants::campaign(&wanted),
        Command::Dist { allow_changes } => dist::make(allow_changes),
        Command::Restores { arguments } => tools::release_tool("restores", &arguments),
        Command::Storm { arguments } => tools::release_tool("storm", &arguments),
        Command::Campaign(wanted) => campaign::run(&wanted),
        Command::Chaos { arguments } => tools::release_tool("cluster-jepsen", &arguments),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}
