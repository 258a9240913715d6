//! Arguments of `handoff`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::options::{ChangeArgs, WatchArgs};
use crate::units::parse_duration;

/// The subcommands of `handoff`.
#[derive(Debug, Subcommand)]
pub enum HandoffCommand {
    /// Show the seven steps and the next command
    Status(WatchArgs),
    /// Run steps 1, 3 and 4: make this site accept writes
    Database(HandoffDatabase),
    /// Step 1: show the last commit that would survive; changes nothing
    ReportTimestamp(ReportTimestamp),
    /// Step 2: give up the lost site, and fence it if it is reachable
    Deprovision(StepArgs),
    /// Step 3: bring this site to the reported state and stop following the other
    ResetState(ResetState),
    /// Step 4: promote a member of this site
    Promote(StepArgs),
    /// Step 5: wait for the standbys and synchronous replication
    Reprovision(StepArgs),
    /// Step 6: copy the backup schedules and run the on_handoff hook
    Migrate(StepArgs),
    /// Step 7: take a full backup and verify it by a test restore; optionally add a passive site
    Protect(Box<Protect>),
    /// Run the remaining steps in order, once the state is resolved
    Finish(StepArgs),
}

/// Options of every command that changes a handoff.
#[derive(Clone, Debug, Args)]
pub struct StepArgs {
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long, e.g. 30, 30s, 5min; the step continues afterwards
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1h")]
    pub timeout: Duration,
}

/// Arguments of `handoff report-timestamp`.
#[derive(Clone, Debug, Args)]
pub struct ReportTimestamp {
    /// Hand off to these members
    #[arg(
        long,
        value_name = "MEMBER",
        value_delimiter = ',',
        required_unless_present = "all_members"
    )]
    pub members: Vec<String>,
    /// Hand off to every database member
    #[arg(long, conflicts_with = "members")]
    pub all_members: bool,
    /// Read the upstream archive for at most this long
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub timeout: Duration,
}

/// Arguments of `handoff reset-state`.
#[derive(Clone, Debug, Args)]
pub struct ResetState {
    /// Accept the report with this token
    #[arg(value_name = "TOKEN", required_unless_present = "report")]
    pub token: Option<String>,
    /// Accept this output of `report-timestamp -o json`; - reads standard input
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub report: Option<PathBuf>,
    /// Dry run, reason and timeout.
    #[command(flatten)]
    pub step: StepArgs,
}

/// Arguments of `handoff protect`.
#[derive(Clone, Debug, Args)]
pub struct Protect {
    /// Then pair with the standby cluster that has these members (gRPC addresses)
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        requires = "other_token_file"
    )]
    pub other_endpoints: Vec<String>,
    /// Read the standby cluster's admin token from this file
    #[arg(long, value_name = "PATH", requires = "other_endpoints")]
    pub other_token_file: Option<PathBuf>,
    /// Verify the standby cluster against the CA certificates in this file (default: as for this
    /// cluster)
    #[arg(long, value_name = "PATH", requires = "other_endpoints")]
    pub other_tls_ca: Option<PathBuf>,
    /// Dry run, reason and timeout.
    #[command(flatten)]
    pub step: StepArgs,
}

/// Arguments of `handoff database`.
#[derive(Clone, Debug, Args)]
pub struct HandoffDatabase {
    /// Refuse if the last surviving commit is older than this, or its time is unknown:
    /// "2026-11-21 10:00:00 UTC", "5 minutes ago"
    #[arg(long, value_name = "TIME")]
    pub oldest_acceptable: Option<String>,
    /// Hand off to these members (default: every database member)
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    pub members: Vec<String>,
    /// Dry run, reason and timeout.
    #[command(flatten)]
    pub step: StepArgs,
}
