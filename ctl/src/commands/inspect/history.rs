//! `history`: shows the cluster history, oldest first.

use cluster_core::model::Estimate;
use cluster_core::model::cluster::history::message;
use cluster_proto::json::format_lsn;
use cluster_proto::v1;
use serde_json::json;

use crate::commands::Context;
use crate::exit::CliError;
use crate::output::{Align, Paint, Report, table};
use crate::units::{format_estimate, format_timestamp};

/// Fetches and renders the history.
///
/// # Errors
/// No member responds.
pub async fn report(context: &Context, limit: u32) -> Result<Report, CliError> {
    let response = context
        .client
        .read(|mut admin| async move { admin.get_history(v1::GetHistoryRequest { limit }).await })
        .await?;
    Ok(render(&response, context.paint))
}

/// Renders the history as a table.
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
            let mut text = message(&entry.what, &entry.reason);
            if let Some(change) = &entry.change {
                text = format!("{} completed ({}); {text}", change.kind, impact(change));
            }
            if let Some(drill) = entry.drill {
                text = format!("[drill {drill}] {text}");
            }
            row(entry, text)
        })
        .collect();
    let human = table("", &columns, &shown, paint);
    let mut rows = vec![columns.iter().map(|(name, _)| (*name).to_owned()).collect()];
    rows.extend(entries.iter().map(|entry| row(entry, entry.reason.clone())));
    Report {
        human,
        data: json!(entries),
        rows,
    }
}

/// The outage and the data loss, each with its precision.
pub(super) fn impact(change: &v1::PrimaryChange) -> String {
    let outage = format_estimate(match change.outage_ms {
        Some(ms) if !change.is_outage_measured => Estimate::AtLeast(ms),
        ms => Estimate::measured(ms),
    });
    let loss = match change.max_loss_ms {
        Some(0) => "none".to_owned(),
        ms => format_estimate(ms.map_or(Estimate::Unknown, Estimate::AtMost)),
    };
    format!("outage: {outage}, data loss: {loss}")
}
