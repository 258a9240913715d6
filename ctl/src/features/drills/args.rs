//! The arguments of the commands for drills.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::Subcommand;
use cluster_host::time::{period_end, period_start};

use crate::options::{ChangeArgs, WatchArgs};
use crate::units::parse_duration;

/// Arguments of `dr report`.
#[derive(Clone, Debug, Args)]
pub struct DrReport {
    /// Write the HTML report to this file. Without --html, --json and --output, both reports are
    /// written to the current directory
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Write the JSON report to this file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Start of the period: a UTC date (2026-10-01), a time (2026-10-01T12:00:00Z) or an age (90d)
    #[arg(long, value_name = "TIME", value_parser = period_start)]
    pub since: Option<u64>,
    /// End of the period, in the same forms. A date includes that day
    #[arg(long, value_name = "TIME", value_parser = period_end)]
    pub until: Option<u64>,
}

/// Disaster recovery subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum DrCommand {
    /// Show each recovery objective, its latest measurement, and whether and since when it is
    /// breached
    Status(WatchArgs),
    /// Rehearse a failover, a restore or the promotion of a passive site, and record RTO and RPO
    #[command(subcommand)]
    Drill(DrillCommand),
    /// Write an HTML and a JSON report that compare the objectives with real failovers, drills and
    /// restore tests
    Report(DrReport),
}

/// The subcommands of `dr drill`.
#[derive(Clone, Debug, Subcommand)]
pub enum DrillCommand {
    /// Inject a real fault on the primary and measure the recovery; clients see an outage
    Failover(FailoverDrillArgs),
    /// Restore the latest backup into a temporary server and measure the recovery
    Restore(DrillArgs),
    /// Promote an isolated copy of this passive site and measure the recovery
    Site(DrillArgs),
    /// List the running drill and earlier results
    List,
}

/// Arguments of `dr drill failover`.
#[derive(Clone, Debug, Args)]
pub struct FailoverDrillArgs {
    /// The fault to inject [default: the setting failover_drill_fault]
    #[arg(long, value_parser = ["kill-postgres", "stop-renewals", "drop-replication"])]
    pub fault: Option<String>,
    /// Run the drill in async mode, where it can lose commits
    #[arg(long)]
    pub accept_data_loss: bool,
    /// The options of every drill.
    #[command(flatten)]
    pub common: DrillArgs,
}

/// Arguments of every drill.
#[derive(Clone, Debug, Args)]
pub struct DrillArgs {
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the result, e.g. 30s, 5min [default: the time limit of the drill]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
    /// Return as soon as the drill has started
    #[arg(long, conflicts_with = "timeout")]
    pub no_wait: bool,
}
