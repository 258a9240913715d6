//! Renders the report as one HTML document without scripts or external resources.

use maud::{DOCTYPE, Html, ToHtml, html};

use super::chart::Chart;
use super::model::{Entry, Measurement, RecoveryReport, TOTALS, Verdict};
use crate::units::{format_duration, format_estimate, format_timestamp};

const STYLE: Html = Html::from_already_escaped_const(include_str!("report.css"));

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
    let title = format!("Disaster recovery report: {}", report.cluster);
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta http-equiv="Content-Security-Policy"
                    content="default-src 'none'; style-src 'unsafe-inline'";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (STYLE) }
            }
            body { main { h1 { (title) } (content(report)) } }
        }
    };
    let page = page.into_string();
    let plain = page.chars().map(|character| match character {
        // Bidirectional overrides could make a text read differently than it was written.
        '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}' => char::REPLACEMENT_CHARACTER,
        _ if character.is_control() => ' ',
        _ => character,
    });
    plain.chain(['\n']).collect()
}

fn content(report: &RecoveryReport) -> Html {
    html! {
        (facts(report))
        @if !report.caveats.is_empty() {
            ul.caveats aria-label="Limits of this report" {
                @for caveat in &report.caveats { li { (caveat) } }
            }
        }
        h2 { "Summary" }
        (table(&TOTALS, report.totals()))
        h2 { "Over time" }
        @for chart in charts(report) { (chart.render(report)) }
        @for (title, entries) in report.sections() {
            h2 { (title) }
            @if entries.is_empty() {
                p { "None recorded in this period." }
            } @else {
                (table(&ENTRY_COLUMNS, entries.iter().map(entry_cells)))
            }
        }
        h2 { "Objectives at the time of this report" }
        (current(report))
        h2 { "Definitions" }
        (list(&DEFINITIONS))
    }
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

fn facts(report: &RecoveryReport) -> Html {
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

fn current(report: &RecoveryReport) -> Html {
    let time = |ms: Option<u64>| ms.map(format_duration).unwrap_or_default();
    let rows = report.current.iter().map(|objective| {
        [
            objective.name.clone(),
            time(objective.limit_ms),
            time(objective.measured_ms),
            objective.verdict.clone(),
            objective.of.clone(),
        ]
    });
    table(
        &["Objective", "At most", "Measured", "Verdict", "What"],
        rows,
    )
}

fn list(items: &[(&str, impl ToHtml)]) -> Html {
    html! { dl { @for (term, text) in items { dt { (term) } dd { (text) } } } }
}

/// The first cell heads its row.
fn table<Row>(columns: &[&str], rows: impl IntoIterator<Item = Row>) -> Html
where
    Row: IntoIterator<Item: ToHtml>,
{
    html! {
        table {
            thead { tr { @for column in columns { th scope="col" { (column) } } } }
            tbody {
                @for row in rows {
                    tr {
                        @for (column, cell) in row.into_iter().enumerate() {
                            @if column == 0 { th scope="row" { (cell) } } @else { td { (cell) } }
                        }
                    }
                }
            }
        }
    }
}

fn entry_cells(entry: &Entry) -> [Html; 8] {
    let what = &entry.what;
    [
        format_timestamp(what.at_unix_ms).to_html(),
        what.kind.to_html(),
        what.outcome.to_html(),
        measurement(entry.rto),
        measurement(entry.rpo),
        verdict(entry.verdict),
        what.by.to_html(),
        what.detail.to_html(),
    ]
}

fn measurement(measurement: Measurement) -> Html {
    html! {
        (format_estimate(measurement.value))
        @if let Some(limit) = measurement.objective_ms {
            small { (format_duration(limit)) ": " (verdict(measurement.verdict)) }
        }
    }
}

fn verdict(verdict: Verdict) -> Html {
    let name = verdict.as_str();
    match verdict {
        Verdict::NoObjective => name.to_html(),
        Verdict::Met | Verdict::Unknown | Verdict::Missed => html! { span class=(name) { (name) } },
    }
}
