//! The subcommands of `site` that change the role of a site.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::options::ChangeArgs;
use crate::units::parse_duration;

/// The subcommands of `site` that change the role of a site.
#[derive(Clone, Debug, Subcommand)]
pub enum SiteRoleCommand {
    /// Make the paired site active and this one passive, without data loss; run on the active site
    Switchover(SiteRoleArgs),
    /// Let this site accept writes although it cannot ask the paired site whether that was promoted
    ConfirmActive(SiteRoleArgs),
    /// Remove the copies of diverged data that members kept when this site rejoined
    Discard(SiteRoleArgs),
}

/// Arguments of every [`SiteRoleCommand`].
#[derive(Clone, Debug, Args)]
pub struct SiteRoleArgs {
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the result, e.g. 30, 30s, 5min
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "3min")]
    pub timeout: Duration,
}
