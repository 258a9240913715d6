//! Arguments of `logs`.

use std::path::PathBuf;

use clap::Args;

/// Arguments of `logs`.
#[derive(Clone, Debug, Args)]
pub struct Logs {
    /// Show this many of the last lines
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100)]
    pub lines: usize,
    /// Print new lines until interrupted, across log rotations and restarts
    #[arg(short, long)]
    pub follow: bool,
    /// Read the daemon's configuration from this file or directory [default:
    /// /etc/clusterd/clusterd.toml]
    #[arg(
        long,
        value_name = "PATH",
        env = "CLUSTERD_CONFIG",
        hide_env_values = true
    )]
    pub config: Option<PathBuf>,
}
