//! `settings history`, `settings diff` and `settings rollback`.

use std::collections::BTreeMap;

use cluster_core::features::settings::{readable, table};
use cluster_proto::v1;
use serde_json::json;

use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::settings::args::{Diff, Rollback};
use crate::output::{Align, Paint, Report};
use crate::request::requester;
use crate::units::format_timestamp;

/// Renders the revisions, oldest first.
pub fn history(reply: &v1::SettingsReply, paint: Paint) -> Report {
    let all = &reply.revisions;
    let columns = [
        ("Revision", Align::Right),
        ("Time", Align::Left),
        ("By", Align::Left),
        ("Changes", Align::Left),
    ];
    let cells: Vec<Vec<String>> = all
        .iter()
        .map(|entry| {
            let at = entry.changed_unix_ms().map(format_timestamp);
            vec![
                entry.revision.to_string(),
                at.unwrap_or_default(),
                entry.by.clone(),
                readable::changes(&entry.changes.join(", ")),
            ]
        })
        .collect();
    let mut report = Report::table("", &columns, cells, json!(all), paint);
    // TSV keeps the stored text.
    for (cells, entry) in report.rows.iter_mut().skip(1).zip(all) {
        cells.pop();
        cells.push(entry.changes.join(", "));
    }
    if all.is_empty() {
        report.human = "The settings have not changed since the cluster was formed.\n".to_owned();
    }
    report
}

/// Compares two revisions, or one revision with the current settings.
///
/// # Errors
/// A revision is not retained.
pub fn diff(reply: &v1::SettingsReply, args: &Diff) -> Result<Report, CliError> {
    let rows_of = |revision: u64| -> Result<BTreeMap<&str, &str>, CliError> {
        let mut retained = reply.revisions.iter();
        match retained.find(|entry| entry.revision == revision) {
            Some(found) => Ok(map(&found.rows)),
            None => Err(CliError::new(
                ExitKind::Usage,
                missing_revision_message(reply, revision),
            )),
        }
    };
    let from = rows_of(args.from)?;
    let to = match args.to {
        Some(to) => rows_of(to)?,
        None => map(&reply.rows),
    };
    let mut keys: Vec<&str> = from.keys().chain(to.keys()).copied().collect();
    keys.sort_unstable();
    keys.dedup();
    let mut human = String::new();
    let mut rows = vec![vec!["key".to_owned(), "from".to_owned(), "to".to_owned()]];
    for key in keys {
        let (before, after) = (from.get(key), to.get(key));
        let name = table::name(key);
        if before == after {
            continue;
        }
        if let Some(before) = before {
            human += &format!("- {name} = {}\n", readable::value(key, before));
        }
        if let Some(after) = after {
            human += &format!("+ {name} = {}\n", readable::value(key, after));
        }
        let text =
            |value: Option<&&str>| value.map_or_else(String::new, |entry| (*entry).to_owned());
        rows.push(vec![name.to_owned(), text(before), text(after)]);
    }
    if human.is_empty() {
        human = "No differences.\n".to_owned();
    }
    let data = rows[1..]
        .iter()
        .map(|row| json!({"key": row[0], "from": row[1], "to": row[2]}))
        .collect();
    Ok(Report { human, data, rows })
}

fn map(rows: &[v1::SettingsRow]) -> BTreeMap<&str, &str> {
    let rows = rows.iter();
    rows.map(|row| (row.key.as_str(), row.value.as_str()))
        .collect()
}

fn missing_revision_message(reply: &v1::SettingsReply, revision: u64) -> String {
    let retained: Vec<String> = reply
        .revisions
        .iter()
        .map(|entry| entry.revision.to_string())
        .collect();
    if retained.is_empty() {
        format!("revision {revision} is not available: the settings have never been changed")
    } else {
        format!(
            "revision {revision} is not available (retained revisions: {})",
            retained.join(", ")
        )
    }
}

/// Restores an earlier revision as a new revision.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn rollback(context: &Context, args: &Rollback) -> Result<(), CliError> {
    let message = v1::ChangeSettingsRequest {
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
        restore_revision: Some(args.revision),
        ..v1::ChangeSettingsRequest::default()
    };
    super::change(context, message, "settings rollback").await
}
