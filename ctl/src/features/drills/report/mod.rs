//! `dr report`: compares the recovery objectives with failovers, drills and restore tests, in HTML
//! and JSON for an auditor.

mod build;
mod changes;
mod chart;
mod html;
mod model;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

use super::args::DrReport;
use super::records;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::options::Format;
use crate::output::{Align, Paint, Report, table};
use crate::units::{format_estimate, format_timestamp};
use build::Period;
use cluster_host::atomic_file::{self, Options};
use cluster_host::clock::now_unix_ms;
use model::{RecoveryReport, TOTALS};

const TSV_COLUMNS: [&str; 10] = [
    "Time",
    "Kind",
    "Outcome",
    "RTO",
    "RTO verdict",
    "RPO",
    "RPO verdict",
    "Verdict",
    "By",
    "Details",
];

/// Writes the files and prints a summary. A missed objective is not an error.
///
/// # Errors
/// The arguments conflict, no member responds, or a file cannot be written.
pub async fn run(context: &Context, args: &DrReport) -> Result<(), CliError> {
    let now = now_unix_ms();
    let usage = |text: &str| Err(CliError::new(ExitKind::Usage, text));
    if args.since > Some(args.until.unwrap_or(now).min(now)) {
        return usage("--since is in the future or later than --until");
    }
    if args.html.is_some() && args.html == args.json {
        return usage("--html and --json name the same file");
    }
    let records = records::fetch(&context.client, true).await?;
    if records.status.cluster.is_empty() {
        let text = format!("{} has not joined a cluster", records.status.answered_by);
        return Err(CliError::new(ExitKind::Refused, text));
    }
    let (since, until) = (args.since, args.until);
    let report = build::build(&records, Period { since, until }, now);
    let output = summary(&report, context.paint)?;
    let (html, json) = match (&args.html, &args.json, context.global.output) {
        (None, None, Format::Table) => (
            Some(default_path(now, "html")),
            Some(default_path(now, "json")),
        ),
        (html, json, _) => (html.clone(), json.clone()),
    };
    for (path, text) in [
        (html, html::render(&report)),
        (json, output.text(Format::Json)?),
    ] {
        let Some(path) = path else { continue };
        write_atomically(&path, &text).map_err(|error| {
            CliError::unexpected(format!("could not write {}: {error}", path.display()))
        })?;
        eprintln!("Wrote {}", path.display());
    }
    context.write(&output)
}

/// For example `dr-report-20261226-055900.html`.
fn default_path(now_unix_ms: u64, extension: &str) -> PathBuf {
    let time = format_timestamp(now_unix_ms).replace(['-', ':'], "");
    let time = time.trim_end_matches(" UTC").replace(' ', "-");
    format!("dr-report-{time}.{extension}").into()
}

/// A reader sees the previous file or the complete new one.
fn write_atomically(path: &Path, text: &str) -> io::Result<()> {
    let pinned = clusterd_guard::links::pin(path)?;
    let path = pinned.path();
    // The rename would replace a device such as `/dev/stdout`, or a link, instead of writing to it.
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    atomic_file::replace(path, text.as_bytes(), Options::among_other_files())
}

/// The totals for a terminal, the whole model for JSON and YAML, and every entry for TSV.
fn summary(report: &RecoveryReport, paint: Paint) -> Result<Report, CliError> {
    let mut columns = TOTALS.map(|name| (name, Align::Right));
    columns[0].1 = Align::Left;
    let mut human = format!("{}: {}\n", report.cluster, report.period());
    human += &table("", &columns, &report.totals(), paint);
    for caveat in &report.caveats {
        let _ = writeln!(human, "{}", paint.warn(caveat));
    }
    let mut rows = vec![TSV_COLUMNS.map(str::to_owned).to_vec()];
    for (_, entries) in report.sections() {
        rows.extend(entries.iter().map(|entry| {
            vec![
                format_timestamp(entry.what.at_unix_ms),
                entry.what.kind.clone(),
                entry.what.outcome.clone(),
                format_estimate(entry.rto.value),
                entry.rto.verdict.as_str().to_owned(),
                format_estimate(entry.rpo.value),
                entry.rpo.verdict.as_str().to_owned(),
                entry.verdict.as_str().to_owned(),
                entry.what.by.clone(),
                entry.what.detail.clone(),
            ]
        }));
    }
    let data = serde_json::to_value(report).map_err(CliError::unexpected)?;
    Ok(Report { human, data, rows })
}
