//! `history`: shows the cluster history, oldest first.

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
    let response = context
        .client
        .read(v1::GetHistoryRequest { limit }, Admin::get_history)
        .await?;
    let mut report = render(&response, context.paint);
    if is_short {
        report.human = render_short(&response, args.limit, context.paint);
    }
    Ok(report)
}

/// Renders the last `limit` changes that matter, or all of them for 0.
pub fn render_short(history: &v1::History, limit: u32, paint: Paint) -> String {
    let mut reader = Story::default();
    let rows = history.entries.iter().filter_map(|entry| reader.row(entry));
    story::render(rows.collect(), history.entries.len(), limit, paint)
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
