//! Renders the report as one HTML document without scripts or external resources.

use std::fmt::Write as _;

use super::chart::Chart;
use super::escape::escape;
use super::model::{Entry, Measurement, RecoveryReport, TOTALS, Verdict};
use crate::units::{format_duration, format_estimate, format_timestamp};

const STYLE: &str = include_str!("report.css");

const ENTRY_COLUMNS: [&str; 8] = [
    "Time",
    "Kind",
    "Outcome",
    "Recovery time",
    "Data loss",
    "Verdict",
    "By",
    "Details",
];

const DEFINITIONS: [(&str, &str); 5] = [
    (
        "Recovery time",
        "For a failover or a site operation, the time from the last known write until the next \
         primary accepted clients, including detection. Between sites it depends on their clocks. For a restore test, the time until the first answered query.",
    ),
    (
        "Data loss",
        "The period of commits that was lost, or would have been. It is zero only if that is proven. \
         After a disaster it is at most the time since the last surviving write, provided that the \
         lost hosts were fenced first.",
    ),
    (
        "At least, at most",
        "Only a bound is known. If it does not decide whether the objective was met, the verdict \
         is unknown.",
    ),
    (
        "Verdict",
        "The worse of the verdicts on both objectives. A failed drill or restore test counts as \
         missed.",
    ),
    (
        "Objectives",
        "A drill is compared with the objectives at its start, and everything else with the \
         current ones. A failover that a drill caused is listed only as that drill.",
    ),
];

pub(super) fn render(report: &RecoveryReport) -> String {
    let title = format!("Disaster recovery report: {}", escape(&report.cluster));
    let mut html = format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<meta \
         http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src \
         'unsafe-inline'\">\n<meta name=\"viewport\" content=\"width=device-width, \
         initial-scale=1\">\n<title>{title}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n\
         <main>\n<h1>{title}</h1>\n"
    );
    html += &facts(report);
    if !report.caveats.is_empty() {
        html += "<ul class=\"caveats\" aria-label=\"Limits of this report\">\n";
        for caveat in &report.caveats {
            let _ = writeln!(html, "<li>{}</li>", escape(caveat));
        }
        html += "</ul>\n";
    }
    let totals = report.totals();
    html += "<h2>Summary</h2>\n";
    html += &table(&TOTALS, totals.iter().map(|row| text_cells(row)));
    html += "<h2>Over time</h2>\n";
    for chart in charts(report) {
        html += &chart.render(report);
    }
    for (title, entries) in report.sections() {
        let _ = writeln!(html, "<h2>{title}</h2>");
        match entries {
            [] => html += "<p>None recorded in this period.</p>\n",
            entries => html += &table(&ENTRY_COLUMNS, entries.iter().map(entry_cells)),
        }
    }
    html += "<h2>Objectives at the time of this report</h2>\n";
    html += &current(report);
    html += "<h2>Definitions</h2>\n";
    html += &list(&DEFINITIONS);
    html + "</main>\n</body>\n</html>\n"
}

fn charts(report: &RecoveryReport) -> [Chart; 2] {
    [
        Chart {
            id: "rto",
            title: "Recovery time (RTO)",
            objective_ms: report.objectives.rto_ms,
            measurement: |entry| entry.rto,
        },
        Chart {
            id: "rpo",
            title: "Data loss (RPO)",
            objective_ms: report.objectives.rpo_ms,
            measurement: |entry| entry.rpo,
        },
    ]
}

fn facts(report: &RecoveryReport) -> String {
    let objective = |ms: Option<u64>| ms.map_or_else(|| "not set".to_owned(), format_duration);
    let view = if report.is_stale { "stale" } else { "current" };
    let source = format!("member {} ({view} view)", report.answered_by);
    list(&[
        ("Period", report.period()),
        (
            "Recovery time objective",
            objective(report.objectives.rto_ms),
        ),
        (
            "Recovery point objective",
            objective(report.objectives.rpo_ms),
        ),
        ("Generated", format_timestamp(report.generated_unix_ms)),
        ("Source", source),
        ("Cluster ID", report.cluster_id.clone()),
    ])
}

fn current(report: &RecoveryReport) -> String {
    let time = |ms: Option<u64>| ms.map(format_duration).unwrap_or_default();
    let rows = report.current.iter().map(|objective| {
        text_cells(&[
            objective.name.clone(),
            time(objective.limit_ms),
            time(objective.measured_ms),
            objective.verdict.clone(),
            objective.of.clone(),
        ])
    });
    table(
        &["Objective", "At most", "Measured", "Verdict", "What"],
        rows,
    )
}

fn list(items: &[(&str, impl AsRef<str>)]) -> String {
    let mut html = "<dl>\n".to_owned();
    for (term, text) in items {
        let _ = writeln!(html, "<dt>{term}</dt><dd>{}</dd>", escape(text.as_ref()));
    }
    html + "</dl>\n"
}

/// The cells are HTML. The first one heads its row.
fn table(columns: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut html = "<table>\n<thead><tr>".to_owned();
    for column in columns {
        let _ = write!(html, "<th scope=\"col\">{column}</th>");
    }
    html += "</tr></thead>\n<tbody>\n";
    for row in rows {
        html += "<tr>";
        for (column, cell) in row.iter().enumerate() {
            let _ = match column {
                0 => write!(html, "<th scope=\"row\">{cell}</th>"),
                _ => write!(html, "<td>{cell}</td>"),
            };
        }
        html += "</tr>\n";
    }
    html + "</tbody>\n</table>\n"
}

fn text_cells(texts: &[String]) -> Vec<String> {
    texts.iter().map(|text| escape(text)).collect()
}

fn entry_cells(entry: &Entry) -> Vec<String> {
    let what = &entry.what;
    vec![
        format_timestamp(what.at_unix_ms),
        escape(&what.kind),
        escape(&what.outcome),
        measurement(entry.rto),
        measurement(entry.rpo),
        verdict(entry.verdict),
        escape(&what.by),
        escape(&what.detail),
    ]
}

fn measurement(measurement: Measurement) -> String {
    let value = format_estimate(measurement.value);
    match measurement.objective_ms.map(format_duration) {
        Some(limit) => format!(
            "{value}<small>{limit}: {}</small>",
            verdict(measurement.verdict)
        ),
        None => value,
    }
}

fn verdict(verdict: Verdict) -> String {
    match verdict {
        Verdict::NoObjective => verdict.as_str().to_owned(),
        Verdict::Met | Verdict::Unknown | Verdict::Missed => {
            format!("<span class=\"{0}\">{0}</span>", verdict.as_str())
        }
    }
}
