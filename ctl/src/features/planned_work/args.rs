//! The arguments of the commands for planned work.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::options::{ChangeArgs, WaitOptions};
use crate::units::parse_duration;

/// Arguments of `switchover`.
#[derive(Clone, Debug, Args)]
pub struct Switchover {
    /// Promote this member (default: the best standby)
    #[arg(long, value_name = "MEMBER", alias = "candidate")]
    pub to: Option<String>,
    /// Proceed only if this member is the primary when the switchover starts
    #[arg(long, value_name = "MEMBER", aliases = ["leader", "primary"])]
    pub from: Option<String>,
    /// Schedule for this time: "2026-11-24 03:00 UTC", "tomorrow 03:00 Europe/Berlin", "in 2 hours"
    #[arg(long, value_name = "TIME")]
    pub scheduled: Option<String>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait options.
    #[command(flatten)]
    pub waiting: WaitOptions,
}

/// Arguments of `failover`.
#[derive(Clone, Debug, Args)]
pub struct Failover {
    /// Promote this member
    #[arg(long, value_name = "MEMBER", alias = "candidate")]
    pub to: String,
    /// Proceed although the paired site has more WAL than every reachable member
    #[arg(long)]
    pub accept_wal_loss: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait options.
    #[command(flatten)]
    pub waiting: WaitOptions,
}

/// Arguments of `reload`.
#[derive(Clone, Debug, Args)]
pub struct ReloadArgs {
    /// Reload these members (default: all)
    #[arg(value_name = "MEMBER")]
    pub members: Vec<String>,
    /// Select only members with this role
    #[arg(short, long, value_name = "ROLE", value_parser = ["primary", "replica"])]
    pub role: Option<String>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait options.
    #[command(flatten)]
    pub waiting: WaitOptions,
}

/// Arguments of `flush`.
#[derive(Clone, Debug, Args)]
pub struct Flush {
    /// Select what to cancel: `switchover`, or `restart` followed by member names
    #[arg(required = true, value_name = "switchover | restart MEMBER")]
    pub words: Vec<String>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Subcommands of `maintenance`.
#[derive(Clone, Debug, Subcommand)]
pub enum MaintenanceCommand {
    /// Start maintenance and wait until no commit depends on the member, so that it is safe to stop
    On(MaintenanceOn),
    /// End maintenance and return the member to normal service
    Off(MaintenanceOff),
}

/// Arguments of `maintenance on`.
#[derive(Clone, Debug, Args)]
pub struct MaintenanceOn {
    /// Put this member into maintenance; for the primary, run `clusterctl switchover` first
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// End maintenance automatically after this time, e.g. 30min, 4h (at most 30 days); repeat the
    /// command to extend it
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "1h")]
    pub length: Duration,
    /// Proceed even if too few synchronous standbys or no failover candidate would remain
    #[arg(long)]
    pub force: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait options.
    #[command(flatten)]
    pub waiting: WaitOptions,
}

/// Arguments of `maintenance off`.
#[derive(Clone, Debug, Args)]
pub struct MaintenanceOff {
    /// Take this member out of maintenance
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Conditions that a member must meet to be restarted.
#[derive(Clone, Debug, Default, Args)]
pub struct RestartConditions {
    /// Restart only members with this role
    #[arg(
        short,
        long,
        value_name = "ROLE",
        value_parser = ["primary", "replica", "standby_leader"],
        conflicts_with = "pending"
    )]
    pub role: Option<String>,
    /// Restart only members that run a PostgreSQL version older than this, e.g. 15.21
    #[arg(long, value_name = "VERSION", conflicts_with = "pending")]
    pub pg_version: Option<String>,
    /// Restart only members with a pending restart
    #[arg(long, conflicts_with = "pending")]
    pub if_pending: bool,
}

/// Arguments of `restart`.
#[derive(Clone, Debug, Args)]
pub struct Restart {
    /// Restart these members (default with --role or --any: all except witnesses)
    #[arg(
        required_unless_present_any = ["pending", "role", "any"],
        conflicts_with = "pending",
        value_name = "MEMBER"
    )]
    pub members: Vec<String>,
    /// Restart only the first matching member
    #[arg(long, conflicts_with_all = ["pending", "scheduled"])]
    pub any: bool,
    /// Perform a rolling restart of all members with a pending restart: the standbys one at a time
    /// while others acknowledge commits, then the primary through a switchover
    #[arg(long)]
    pub pending: bool,
    /// Schedule for this time: "2026-11-24 03:00 UTC", "tomorrow 03:00 Europe/Berlin", "in 2 hours"
    #[arg(long, value_name = "TIME", conflicts_with = "pending")]
    pub scheduled: Option<String>,
    /// Conditions, evaluated when the restart is due.
    #[command(flatten)]
    pub conditions: RestartConditions,
    /// Fail a scheduled restart that takes longer than this
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "scheduled")]
    pub limit: Option<Duration>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the restart to finish, e.g. 10min, 1h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10min")]
    pub timeout: Duration,
    /// Return as soon as the request is recorded
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `reinit`.
#[derive(Clone, Debug, Args)]
pub struct Reinit {
    /// Reinitialize this standby
    #[arg(value_name = "MEMBER")]
    pub member: String,
    /// Restore from the latest backup and the WAL archive instead of copying a running server
    #[arg(long)]
    pub from_backup: bool,
    /// Clone from the primary, regardless of the member's configuration and tags
    #[arg(long, alias = "from-leader", conflicts_with = "from_backup")]
    pub from_primary: bool,
    /// Abort any clone that is in progress on the member
    #[arg(long)]
    pub force: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the copy to finish, e.g. 30min, 6h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1h")]
    pub timeout: Duration,
    /// Return as soon as the request is recorded
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `cancel`.
#[derive(Clone, Debug, Args)]
pub struct Cancel {
    /// Cancel the operation with this ID, as shown by `status`, or the only one of this kind
    #[arg(value_name = "REQUEST")]
    pub request: String,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `stop` and `start`.
#[derive(Clone, Debug, Args)]
pub struct WholeCluster {
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the result, e.g. 30, 30s, 5min
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10min")]
    pub timeout: Duration,
}
