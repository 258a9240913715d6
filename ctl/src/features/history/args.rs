//! The arguments of the commands for the history.

use clap::Args;
use cluster_host::time::period_start;

use crate::options::WatchArgs;

/// Arguments of `events`.
#[derive(Clone, Copy, Debug, Args)]
pub struct Events {
    /// Show every entry, including the internal steps of each change
    #[arg(short, long)]
    pub verbose: bool,
    /// Stream new events until interrupted, reconnecting to another member if necessary
    #[arg(short, long)]
    pub follow: bool,
    /// Start with this many of the latest events (0: all retained events)
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20)]
    pub limit: u32,
    /// Start after the event with this index
    #[arg(long, value_name = "INDEX", conflicts_with = "limit")]
    pub after: Option<u64>,
    /// The `--since` of `history --follow`, in Unix milliseconds.
    #[arg(skip)]
    pub since: u64,
}

/// Arguments of `history`.
#[derive(Clone, Copy, Debug, Args)]
pub struct History {
    /// Show every entry, including the internal steps of each change
    #[arg(short, long)]
    pub verbose: bool,
    /// Stream entries with their actors until interrupted, reconnecting if necessary
    #[arg(short, long, conflicts_with = "watch")]
    pub follow: bool,
    /// Show only this many of the latest entries
    #[arg(
        short = 'n',
        long,
        value_name = "COUNT",
        default_value_t = 0,
        hide_default_value = true
    )]
    pub limit: u32,
    /// Show only entries since this time, UTC date or age: "2026-11-21 22:00 UTC", 2026-11-21, 12h
    #[arg(long, value_name = "TIME", value_parser = period_start)]
    pub since: Option<u64>,
    /// Refresh interval.
    #[command(flatten)]
    pub watch: WatchArgs,
}
