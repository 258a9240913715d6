//! Arguments of `demo`.

use clap::Args;

/// Arguments of `demo`.
#[derive(Clone, Debug, Args)]
pub struct Demo {
    /// Kill the primary under load, check that no commit was lost, and exit (the default)
    #[arg(long)]
    pub kill_primary: bool,
    /// Keep the cluster running until Ctrl-C instead, and print commands to try
    #[arg(long, conflicts_with = "kill_primary")]
    pub keep: bool,
    /// Add a backup repository; implies --keep unless --kill-primary is given
    #[arg(long)]
    pub backup: bool,
    /// Use this timing preset
    #[arg(long, value_name = "PRESET", value_parser = ["fast", "lan", "wan"], default_value = "lan")]
    pub preset: String,
    /// Use the PostgreSQL binaries in this directory (default: detected)
    #[arg(long, value_name = "DIR")]
    pub bin_dir: Option<std::path::PathBuf>,
}

impl Demo {
    /// Whether the cluster runs until it is interrupted.
    pub fn keeps_running(&self) -> bool {
        self.keep || (self.backup && !self.kill_primary)
    }
}
