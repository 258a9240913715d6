//! Developer commands. Start with `cargo xtask demo` and `cargo xtask test`.
//!
//! Commands print what they run, so that each step can be repeated manually. Commands for operating
//! a cluster belong in `clusterctl`.

mod apt;
mod book;
mod cache;
mod campaign;
mod dist;
mod image;
mod lints;
mod majors;
mod micromamba;
mod mutants;
mod nextest;
mod node;
mod phases;
mod previous;
mod results;
mod root;
mod run;
mod setup;
mod targets;
mod testing;
mod tools;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

/// Build, test and benchmark Matriarch.
#[derive(Parser)]
#[command(name = "cargo xtask", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Install what `test --ci` needs on Debian or Ubuntu, without starting or enabling any service.
    Setup {
        /// Also install what only `test --all` needs.
        #[arg(long)]
        all: bool,
    },
    /// Run a three-member cluster on loopback addresses until Ctrl-C.
    Demo {
        /// Kill the primary once, print the write outage that a client measured, and exit.
        #[arg(long)]
        kill_primary: bool,
        /// Add a backup repository, and print the commands for backup and point-in-time recovery.
        #[arg(long)]
        backup: bool,
        /// Set the timing preset: `fast`, `lan` or `wan`.
        #[arg(long, default_value = "lan")]
        preset: String,
    },
    /// Run the unit tests, a short simulation and the main scenarios; the last line is `N passed, N failed`.
    Test(testing::Options),
    /// Run rustfmt, clippy and the tests that need neither root nor PostgreSQL.
    Check,
    /// Format the code and apply clippy's fixes.
    Fix,
    /// Build the manual in `target/book`, and check its links.
    Book,
    /// Run the simulation on all cores, or trace a single seed.
    #[command(visible_alias = "sim")]
    Simulate(Simulate),
    /// Run a benchmark on the binaries that `dist` ships.
    Bench {
        #[command(subcommand)]
        what: Bench,
    },
    /// Build signed APT and RPM repositories, with the secret key in `MATRIARCH_SIGNING_KEY`.
    Repositories(dist::repositories::Options),
    /// Build the release tarball, the Debian package and the RPM in `target/dist`.
    Dist(dist::Options),
    /// Build the container image with Podman or Docker.
    Image(dist::container::Options),
    /// Disable each safety rule in turn and check that a test fails.
    Mutants(mutants::Options),
    /// Test the HEALTHY verdict on installed hosts, under random actions and host differences.
    Health {
        /// Pass arguments to the tool, such as `--seed 7 --steps 100` or `--whole-product --for 2h`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Take two installed sites through switches and disasters under load.
    Sites {
        /// Pass arguments to the tool, such as `--seed 7 --switches 10 --disasters 5`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Restore to random targets in a seeded history, and check every result and rejection.
    Restores {
        /// Pass arguments to the tool, such as `--points 100 --rounds 2 --seed 7`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Apply random valid and invalid settings changes, interleaved with failovers.
    Storm {
        /// Pass arguments to the tool, such as `--changes 500 --failovers 10 --seed 7`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Run chaos tests across all profiles and record the results in target/verification.
    Campaign(campaign::Options),
    /// Inject random faults into a cluster under load.
    Chaos {
        /// Pass arguments to `cluster-jepsen`, such as `--seed 7 --seconds 120`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

#[derive(Args)]
struct Simulate {
    /// Replay only the schedule with this seed.
    seed: Option<u64>,
    /// Set the number of schedules to run.
    #[arg(
        long,
        alias = "schedules",
        conflicts_with = "seed",
        default_value_t = 20_000
    )]
    seeds: u64,
    /// Start at this seed.
    #[arg(long, conflicts_with = "seed", default_value_t = 1)]
    first: u64,
    /// Select the durability mode and clock behavior: async, sync, strict, sync-jumps,
    /// strict-jumps, jumps (both), mixed (all but async) or all. Within a group, the seed selects
    /// the mode.
    #[arg(long, default_value = "all")]
    mode: String,
    /// Run only schedules that use the real openraft (otherwise one in 199).
    #[arg(long, conflicts_with = "seed")]
    openraft: bool,
    /// Set the number of threads (default: all cores).
    #[arg(long, alias = "threads", conflicts_with = "seed")]
    jobs: Option<u64>,
    /// Save the totals to this file every 10,000 schedules, and resume from it.
    #[arg(long, value_name = "FILE", conflicts_with = "seed")]
    keep: Option<PathBuf>,
    /// Replay the transcript of a failed schedule from this file.
    #[arg(long, value_name = "FILE", conflicts_with = "seed")]
    case: Option<PathBuf>,
    /// Enable this deliberate bug and stop at the first schedule that detects it. An invalid name
    /// lists the choices.
    #[arg(long, value_name = "NAME")]
    mutant: Option<String>,
}

#[derive(Subcommand)]
enum Bench {
    /// Compare the errors and stalls that four drivers see with Matriarch's endpoint and with Patroni.
    Applications {
        /// Pass arguments to the benchmark, such as `--system matriarch --event silent` or `--planned`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Compare switchovers and failovers with Patroni and an unmanaged script, by a fixed method.
    Roles {
        /// Pass arguments to the benchmark, such as `--size large --rounds 3`, `--event host-lost`,
        /// `--system matriarch`, `--disturbances`, `--beside DIRECTORY` or `--timeline`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measure write outages during failovers (`--help` lists the benchmark's arguments).
    Failover {
        /// Pass arguments to the benchmark, such as `--preset fast --rounds 20 --event host-lost`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measure the idle resource usage of the daemon and guard.
    Idle {
        /// Measure for this many seconds.
        #[arg(long, default_value_t = 600)]
        seconds: u64,
        /// Compare the CPU usage, including PostgreSQL's, with that of the previous release.
        #[arg(long)]
        beside_release: bool,
        /// Set the timing preset: `fast`, `lan` or `wan`.
        #[arg(long, default_value = "lan")]
        preset: String,
    },
    /// Compare backups, restores and WAL transfer with pgBackRest.
    Backup {
        /// Pass arguments to the benchmark, such as `--size 5120 --rounds 5` (size in megabytes).
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Time every command, HTTP route and kind of restore, at a usual size and at ten times that.
    Calls {
        /// Pass arguments to the benchmark, such as `--only "backup list" --rounds 3`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Compare the write outage of a major upgrade with a bare `pg_upgrade --link`.
    Upgrade {
        /// Pass arguments to the benchmark, such as `--size 512 --rounds 1` (size in megabytes).
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Compare pgbench throughput with plain PostgreSQL, in paired runs.
    Throughput {
        /// Pass arguments to the benchmark, such as `--mode sync --pairs 15 --seconds 30`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    let result = match Arguments::parse().command {
        Command::Setup { all } => testing::setup(all),
        Command::Demo {
            kill_primary,
            backup,
            preset,
        } => tools::demo(kill_primary, backup, &preset),
        Command::Test(options) => return testing::test(&options),
        Command::Check => return testing::check(),
        Command::Fix => tools::fix(),
        Command::Book => book::build(),
        Command::Simulate(args) => tools::simulate(&args),
        Command::Bench {
            what: Bench::Applications { arguments },
        } => tools::benchmark("bench-applications", &arguments),
        Command::Bench {
            what: Bench::Roles { arguments },
        } => tools::benchmark("bench-roles", &arguments),
        Command::Bench {
            what: Bench::Upgrade { arguments },
        } => tools::benchmark("bench-upgrade", &arguments),
        Command::Bench {
            what: Bench::Failover { arguments },
        } => tools::benchmark("bench-failover", &arguments),
        Command::Bench {
            what:
                Bench::Idle {
                    seconds,
                    beside_release,
                    preset,
                },
        } => tools::bench_idle(seconds, &preset, beside_release),
        Command::Bench {
            what: Bench::Backup { arguments },
        } => tools::benchmark("bench-backup", &arguments),
        Command::Bench {
            what: Bench::Calls { arguments },
        } => tools::benchmark("bench-calls", &arguments),
        Command::Bench {
            what: Bench::Throughput { arguments },
        } => tools::benchmark("bench-throughput", &arguments),
        Command::Mutants(args) => return mutants::campaign(&args),
        Command::Repositories(options) => dist::repositories::make(&options),
        Command::Dist(options) => dist::make(&options),
        Command::Image(options) => dist::container::make(&options),
        Command::Health { arguments } => tools::health(&arguments),
        Command::Sites { arguments } => tools::on_package("sites", &arguments),
        Command::Restores { arguments } => tools::release_tool("restores", &arguments),
        Command::Storm { arguments } => tools::release_tool("storm", &arguments),
        Command::Campaign(args) => campaign::run(&args),
        Command::Chaos { arguments } => tools::release_tool("cluster-jepsen", &arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}
