//! The subcommands of `dr drill`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::ChangeArgs;
use crate::units::parse_duration;

/// Arguments of `dr drill`.
#[derive(Clone, Debug, Args)]
pub struct Drill {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: DrillCommand,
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
