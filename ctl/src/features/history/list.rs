//! `history`: shows the cluster history, oldest first.

use cluster_core::features::history::entry::HISTORY_KEPT;
use cluster_proto::json::format_lsn;
use cluster_proto::v1;
use serde_json::json;

use super::args::History;
use super::story::{self, Story, impact, title_and_cause};
use crate::client::Admin;
use crate::context::Context;
use crate::exit::CliError;
use crate::options::Format;
use crate::output::{Align, Paint, Report, wide_table};
use crate::units::format_timestamp;

/// Fetches and renders the history.
///
/// # Errors
/// No member responds.
pub async fn report(context: &Context, args: History) -> Result<Report, CliError> {
    let is_short = !args.verbose && context.global.output == Format::Table;
    // In the short table, the limit counts the rows that are shown.
    let limit = if is_short { 0 } else { args.limit };
    let mut response = context
        .client
        .read(v1::GetHistoryRequest { limit }, Admin::get_history)
        .await?;
    let since = args.since.unwrap_or(0);
    if let Some(oldest) = response.entries.first()
        && response.entries.len() >= HISTORY_KEPT
        && args.since.is_some_and(|start| start < oldest.at_unix_ms)
    {
        let start = format_timestamp(oldest.at_unix_ms);
        eprintln!("clusterctl: note: entries before {start} are no longer retained");
    }
    let short = is_short.then(|| render_short(&response, args.limit, since, context.paint));
    response.entries.retain(|entry| entry.at_unix_ms >= since);
    let mut report = render(&response, context.paint);
    if let Some(short) = short {
        report.human = short;
    }
    Ok(report)
}

/// Renders the last `limit` changes that matter, or all of them for 0, from the Unix millisecond `since` on.
pub fn render_short(history: &v1::History, limit: u32, since: u64, paint: Paint) -> String {
    let mut reader = Story::since(since);
    let rows = history.entries.iter().filter_map(|entry| reader.row(entry));
    let recent = history.entries.iter().filter(|it| it.at_unix_ms >= since);
    story::render(rows.collect(), recent.count(), limit, paint)
}

/// Renders every entry.
pub fn render(history: &v1::History, paint: Paint) -> Report {
    let entries = &history.entries;
    let columns = [
        ("Time", Align::Left),
        ("Epoch", Align::Right),
        ("What", Align::Left),
        ("Member", Align::Left),
        ("TL", Align::Right),
        ("LSN", Align::Right),
        ("Reason", Align::Left),
    ];
    let row = |entry: &v1::HistoryEntry, reason: String| {
        vec![
            format_timestamp(entry.at_unix_ms),
            entry.epoch.to_string(),
            entry.what.clone(),
            entry.member.clone(),
            entry
                .timeline
                .map(|timeline| timeline.to_string())
                .unwrap_or_default(),
            entry.lsn.map(format_lsn).unwrap_or_default(),
            reason,
        ]
    };
    let shown: Vec<Vec<String>> = entries
        .iter()
        .map(|entry| {
            let mut text = story::content(entry).message();
            if let Some(change) = &entry.change {
                let (title, _) = title_and_cause(change);
                text = format!("{title} completed ({}); {text}", impact(change));
            }
            if let Some(drill) = entry.drill {
                text = format!("[drill {drill}] {text}");
            }
            row(entry, text)
        })
        .collect();
    let human = wide_table("", &columns, &shown, paint);
    let mut rows = vec![columns.iter().map(|(name, _)| (*name).to_owned()).collect()];
    rows.extend(entries.iter().map(|entry| row(entry, entry.reason.clone())));
    Report {
        human,
        data: json!(entries),
        rows,
    }
}
