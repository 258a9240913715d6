//! `audit list`: the latest entries of one chain.

use cluster_core::features::security::state::audit::AuditEntry;
use cluster_proto::v1::{self, audit_client::AuditClient};
use serde_json::json;

use crate::context::Context;
use crate::exit::CliError;
use crate::features::security::args::audit::AuditList;
use crate::output::{Align, Report, table};
use crate::units::format_timestamp;

const COLUMNS: [&str; 12] = [
    "Sequence",
    "Time",
    "Member",
    "Actor",
    "Claimed",
    "Source",
    "Operation",
    "Details",
    "Reason",
    "Outcome",
    "Status",
    "Count",
];

pub(super) async fn run(context: &Context, args: &AuditList) -> Result<(), CliError> {
    let entries = fetch(context, args).await?;
    let cells: Vec<Vec<String>> = entries.iter().map(cells).collect();
    let shown: Vec<Vec<String>> = cells.iter().map(|row| folded(row)).collect();
    let columns = ["#", "Time", "Who", "Operation", "Outcome"].map(|name| (name, Align::Left));
    context.write(&Report {
        human: table("Audit log", &columns, &shown, context.paint),
        ..Report::listing("Audit log", &COLUMNS, cells, json!(entries), context.paint)
    })
}

/// Joins the related ones of [`COLUMNS`], which do not fit side by side.
fn folded(row: &[String]) -> Vec<String> {
    let join = |parts: &[(&str, &str)]| {
        let known = parts.iter().filter_map(|(label, column)| {
            let (_, cell) = COLUMNS
                .iter()
                .zip(row)
                .find(|(name, _)| **name == *column)?;
            let is_implied = cell.is_empty() || (*column == "Count" && cell == "1");
            (!is_implied).then(|| format!("{label}{cell}"))
        });
        known.collect::<Vec<_>>().join(" ")
    };
    vec![
        join(&[("", "Sequence")]),
        join(&[("", "Time")]),
        join(&[
            ("", "Actor"),
            ("as ", "Claimed"),
            ("from ", "Source"),
            ("on ", "Member"),
        ]),
        join(&[("", "Operation"), ("", "Details"), ("reason: ", "Reason")]),
        join(&[("", "Outcome"), ("", "Status"), ("count: ", "Count")]),
    ]
}

/// Returns the entries, oldest first.
async fn fetch(context: &Context, args: &AuditList) -> Result<Vec<AuditEntry>, CliError> {
    let mut request = v1::ListAuditRequest {
        refusals: args.refusals,
        before: 0,
        limit: args.limit,
        since_unix_ms: args.since.unwrap_or(0),
        actor: args.actor.clone().unwrap_or_default(),
    };
    let (mut entries, mut missing) = (Vec::new(), 0);
    let waiting = loop {
        let call = AuditClient::list_audit;
        let page = context.client.read(request.clone(), call).await?;
        for line in &page.entries {
            let entry = serde_json::from_str::<AuditEntry>(line);
            entries.push(entry.map_err(CliError::unexpected)?);
        }
        missing += page.missing;
        let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        request.before = page.next_before;
        request.limit = args.limit.saturating_sub(count);
        if page.next_before == 0 || (args.limit > 0 && request.limit == 0) {
            break page.waiting;
        }
    };
    if missing > 0 {
        eprintln!(
            "clusterctl: warning: the responding member lacks {missing} entries; `audit export` \
             combines the entries of all members"
        );
    }
    if waiting > 0 {
        eprintln!("clusterctl: {waiting} records of the responding member are not replicated yet");
    }
    entries.reverse();
    Ok(entries)
}

fn cells(entry: &AuditEntry) -> Vec<String> {
    let record = entry.record.clone();
    vec![
        entry.sequence.to_string(),
        format_timestamp(record.at_unix_ms),
        entry.member.to_string(),
        record.actor,
        record.claimed_actor,
        record.source,
        record.operation,
        record.details,
        record.reason,
        record.outcome.as_str().to_owned(),
        record.status,
        record.count.to_string(),
    ]
}
