//! Arguments of `dr report`.

use std::path::PathBuf;

use clap::Args;
use cluster_host::time::{period_end, period_start};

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
