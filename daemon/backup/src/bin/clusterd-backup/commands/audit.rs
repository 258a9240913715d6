//! `clusterd-backup audit`: reports unusable backups, and gaps in the WAL archive.

use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use cluster_backup::format::names::WalName;
use cluster_backup::format::time::format_time;
use cluster_backup::wal::gaps;
use cluster_backup::wal::gaps::AuditReport;

use crate::{IdentityArgs, RepositoryArgs};

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    repository: RepositoryArgs,
    #[command(flatten)]
    unlock: IdentityArgs,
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
    let report = gaps::audit_archive(&repository, database, archived.as_ref()).await?;
    if flags.json {
        println!("{}", serde_json::to_string_pretty(&report)?)
    } else {
        print!("{}", render(&report))
    }
    Ok(if report.is_good() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn render(report: &AuditReport) -> String {
    let mut text = match (&report.first, report.last) {
        (Some(first), Some(last)) => format!(
            "Point-in-time recovery is possible from {} (backup {}, {}) to {last}: {} \
             segments, {} backups.\n",
            format_time(first.at_unix_ms),
            first.backup,
            first.lsn,
            report.segments,
            report.backups
        ),
        _ if report.backups == 0 => "There is no backup.\n".to_owned(),
        _ => "No usable backup has continuous WAL to the end of the archive: take a new backup.\n"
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
    if let Some(marked) = &report.marked {
        text.push_str(&format!("WARNING: {marked}\n"));
    }
    for problem in report.problems.iter().chain(&report.damaged) {
        text.push_str(&format!("PROBLEM: {problem}\n"));
    }
    for name in &report.stray {
        text.push_str(&format!("Ignored stray file: {name}\n"));
    }
    text
}
