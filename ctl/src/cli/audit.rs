//! The subcommands of `audit`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use cluster_core::model::units::InvalidQuantity;
use cluster_host::clock::{millis, now_unix_ms};

use crate::units::parse_duration;

/// Arguments of `audit`.
#[derive(Clone, Debug, Args)]
pub struct Audit {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: AuditCommand,
}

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
    /// List only requests since this time or age, e.g. 2026-11-21T10:00:00Z, 12h
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    pub since: Option<u64>,
    /// List only this authenticated actor or claimed name, e.g. token:deploy
    #[arg(long, value_name = "NAME")]
    pub actor: Option<String>,
}

/// Returns Unix milliseconds.
fn parse_since(text: &str) -> Result<u64, String> {
    if let Ok(time) = text.parse::<jiff::Timestamp>() {
        return Ok(u64::try_from(time.as_millisecond()).unwrap_or(0));
    }
    let age = parse_duration(text).map_err(|error| match error {
        InvalidQuantity::DurationBecause(..) => error.to_string(),
        InvalidQuantity::Duration(_) | InvalidQuantity::Size(_) => {
            "expected a time with a zone, such as 2026-11-21T10:00:00Z, or an age, such as 12h"
                .to_owned()
        }
    })?;
    let age_ms = millis(age);
    Ok(now_unix_ms().saturating_sub(age_ms))
}
