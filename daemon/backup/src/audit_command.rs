//! `clusterd-backup audit`: reports gaps in the WAL archive.

use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use cluster_backup::names::WalName;
use cluster_backup::restore::moment;
use cluster_backup::survey::{self, Survey};

use crate::{Place, Unlock};

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    repository: Place,
    #[command(flatten)]
    unlock: Unlock,
    /// Audit the database with this system identifier. Required if the repository has several.
    #[arg(long)]
    database: Option<u64>,
    /// Require all WAL up to this file, the newest that the server considers archived.
    #[arg(long)]
    archived: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Audits the archive and prints the result.
pub async fn audit(flags: &Flags) -> Result<ExitCode> {
    let repository = flags.repository.open(&flags.unlock).await?;
    let archived = flags.archived.as_deref().map(WalName::parse).transpose()?;
    let database = crate::database_of(&repository, flags.database).await?;
    let report = survey::look(&repository, database, archived.as_ref()).await?;
    match flags.json {
        true => println!("{}", serde_json::to_string_pretty(&report)?),
        false => print!("{}", text(&report)),
    }
    Ok(match report.is_good() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn text(report: &Survey) -> String {
    let mut text = match (&report.first, report.last) {
        (Some(first), Some(last)) => format!(
            "Point-in-time recovery is possible from {} (backup {}, {}) to {last}: {} \
             segments, {} backups.\n",
            moment(first.at_unix_ms),
            first.backup,
            first.lsn,
            report.segments,
            report.backups
        ),
        _ if report.backups == 0 => "There is no backup.\n".to_owned(),
        _ => "No backup has continuous WAL to the end of the archive: take a new backup.\n"
            .to_owned(),
    };
    if report.missing > 0 {
        let more = match report.missing - report.names.len() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        text.push_str(&format!(
            "WAL GAP: {} segments are missing: {}{more}\n",
            report.missing,
            report.names.join(", ")
        ));
    }
    for problem in &report.problems {
        text.push_str(&format!("PROBLEM: {problem}\n"));
    }
    for name in &report.stray {
        text.push_str(&format!("Ignored stray file: {name}\n"));
    }
    text
}
