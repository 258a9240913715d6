//! The subcommands of `audit`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::units::parse_since;

/// The subcommands of `audit`.
#[derive(Clone, Debug, Subcommand)]
pub enum AuditCommand {
    /// List the latest changes and downloads, or refused requests
    List(AuditList),
    /// Write all retained entries to a file of JSON lines
    Export {
        /// The file to create, which must not exist
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Check that no entry was altered or removed
    Verify {
        /// Check this export or repository copy instead, without contacting the cluster
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

/// Arguments of `audit list`.
#[derive(Clone, Debug, Args)]
pub struct AuditList {
    /// List refused requests instead of changes
    #[arg(long)]
    pub refusals: bool,
    /// List at most this many entries (0: all retained entries)
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 50)]
    pub limit: u32,
    /// List only requests since this time, UTC date or age: "2026-11-21 10:00 UTC", 2026-11-21, "2 hours ago"
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    pub since: Option<u64>,
    /// List only this authenticated actor or claimed name, e.g. token:deploy
    #[arg(long, value_name = "NAME")]
    pub actor: Option<String>,
}
