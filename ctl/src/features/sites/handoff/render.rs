//! Formats the report and the status of a handoff.

use cluster_proto::v1;
use jiff::Timestamp;
use serde_json::json;

use crate::output::{Align, Paint, Report, survey, table};
use crate::units::{format_bytes, format_duration, format_timestamp};

/// Formats the time of a commit, with milliseconds.
pub(super) fn time(unix_ms: Option<u64>) -> String {
    let time = unix_ms.and_then(|ms| Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok());
    match time {
        Some(time) => time.strftime("%Y-%m-%d %H:%M:%S%.3f UTC").to_string(),
        None => "unknown".to_owned(),
    }
}

fn wal_row(source: &str, wal: Option<&v1::HandoffWal>, note: String) -> Vec<String> {
    let cells = wal.map(|wal| {
        let time = time(wal.last_commit_unix_ms);
        [time, wal.timeline.to_string(), wal.lsn.clone()]
    });
    let mut row = vec![source.to_owned()];
    row.extend(cells.unwrap_or_default());
    row.push(note);
    row
}

fn member_row(member: &v1::HandoffMember) -> Vec<String> {
    let replayed = member.replayed.as_ref();
    let note = match replayed {
        Some(wal) if wal.lsn == member.received_lsn => String::new(),
        _ => format!("received up to {}", member.received_lsn),
    };
    wal_row(&member.member, replayed, note)
}

fn archive_row(report: &v1::HandoffReport) -> Option<Vec<String>> {
    let note = match (report.archive_state.as_str(), &report.archive_error) {
        ("unused", _) => return None,
        (_, Some(error)) => format!("error: {error}"),
        ("behind", None) => "ends before the standby leader".to_owned(),
        (_, None) => String::new(),
    };
    Some(wal_row("(archive)", report.archive_wal.as_ref(), note))
}

fn loss(loss: Option<&v1::HandoffLoss>) -> String {
    let Some(loss) = loss else {
        return "unknown (no recent contact with the source)".to_owned();
    };
    let period = loss.ms.map_or("unknown".to_owned(), format_duration);
    format!(
        "{} of WAL ({period}), plus anything written after the last contact at {}",
        format_bytes(loss.bytes),
        format_timestamp(loss.contact_unix_ms)
    )
}

pub(super) fn report(report: &v1::HandoffReport, paint: Paint) -> Report {
    let columns = ["Source", "Last commit", "Timeline", "LSN", "Note"];
    let mut cells: Vec<Vec<String>> = report.members.iter().map(member_row).collect();
    cells.extend(archive_row(report));
    let surviving = report.surviving.clone().unwrap_or_default();
    let human = format!(
        "{}{}Last commit:     {}\nPosition:        {} on timeline {}\nEstimated loss:  {}\n\
         Token:           {}\n",
        table("", &columns.map(|name| (name, Align::Left)), &cells, paint),
        survey(&report.survey),
        time(surviving.last_commit_unix_ms),
        surviving.lsn,
        surviving.timeline,
        loss(report.estimated_loss.as_ref()),
        report.token,
    );
    let data = json!(report);
    let header = ["source", "last_commit", "timeline", "lsn", "note"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    rows.extend(cells);
    let token = report.token.clone();
    rows.push(wal_row("(surviving)", Some(&surviving), token));
    Report { human, data, rows }
}

pub(super) fn status(status: &v1::HandoffStatus, paint: Paint) -> Report {
    let columns = ["Number", "Step", "State", "Since", "Detail"];
    let row = |(index, step): (usize, &v1::HandoffStepStatus)| {
        vec![
            (index + 1).to_string(),
            step.step.clone(),
            step.state.clone(),
            step.at_unix_ms.map(format_timestamp).unwrap_or_default(),
            step.detail.clone().unwrap_or_default(),
        ]
    };
    let cells: Vec<Vec<String>> = status.steps.iter().enumerate().map(row).collect();
    let mut lines = vec![match &status.by {
        Some(by) => format!("Handoff begun by {by}"),
        None => "No handoff has begun.".to_owned(),
    }];
    let steps = table("", &columns.map(|name| (name, Align::Left)), &cells, paint);
    lines.push(steps.trim_end().to_owned());
    if status.token.is_some() {
        let time = time(status.last_commit_unix_ms);
        lines.push(format!("Last confirmed commit: {time}"));
    }
    if status.is_unprotected {
        lines.push(paint.warn("This site is unprotected: it has no verified backup."));
    }
    lines.extend(status.next_command.iter().map(|it| format!("Next: {it}")));
    Report {
        human: lines.join("\n") + "\n",
        data: json!(status),
        rows: [vec![columns.map(str::to_lowercase).to_vec()], cells].concat(),
    }
}

pub(super) fn dry_run(effects: &[String]) -> Report {
    let mut rows = vec![vec!["effect".to_owned()]];
    rows.extend(effects.iter().map(|effect| vec![effect.clone()]));
    Report {
        human: format!(
            "Dry run: this would\n  - {}\nNothing was changed.\n",
            effects.join("\n  - ")
        ),
        data: json!({ "dry_run": true, "effects": effects }),
        rows,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_values_and_errors_are_shown_as_such() {
        let message = v1::HandoffReport {
            archive_state: "error".to_owned(),
            archive_error: Some("access denied".to_owned()),
            ..v1::HandoffReport::default()
        };
        let shown = report(&message, Paint::plain());
        for words in [
            "error: access denied",
            "commit:     unknown",
            "loss:  unknown",
        ] {
            assert!(shown.human.contains(words), "{}", shown.human);
        }
        assert!(shown.data["estimated_loss"].is_null());
        assert_eq!(time(Some(1500)), "1970-01-01 00:00:01.500 UTC");
    }
}
