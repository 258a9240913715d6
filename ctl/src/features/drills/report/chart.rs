//! Draws recovery times or data losses over time, as inline SVG.
//!
//! The scale is logarithmic, because values range from milliseconds to hours. Zero and unknown
//! values have their own rows below and above it.

use cluster_core::Estimate;
use maud::{Html, html};

use super::model::{Entry, Measurement, RecoveryReport, Verdict};
use crate::units::{format_duration, format_estimate, format_timestamp};

const LEFT: f64 = 76.0;
const RIGHT: f64 = 860.0;
/// The points keep this distance from the ends of the time axis.
const PADDING: f64 = 14.0;
const UNKNOWN_ROW: f64 = 16.0;
const TOP: f64 = 46.0;
const BOTTOM: f64 = 216.0;
const ZERO_ROW: f64 = 246.0;
const TIME_LABELS: f64 = 274.0;

/// The possible grid lines, in milliseconds.
const GRID: [(u64, &str); 12] = [
    (1, "1 ms"),
    (10, "10 ms"),
    (100, "100 ms"),
    (1000, "1 s"),
    (10_000, "10 s"),
    (60_000, "1 min"),
    (600_000, "10 min"),
    (3_600_000, "1 h"),
    (21_600_000, "6 h"),
    (86_400_000, "1 d"),
    (604_800_000, "7 d"),
    (31_536_000_000, "365 d"),
];

/// The marker of each section, as a path that starts at the marker's center.
const MARKERS: [&str; 4] = [
    "m-5 0a5 5 0 1 0 10 0a5 5 0 1 0-10 0z",
    "m0-6l6 10h-12z",
    "m-4.5-4.5h9v9h-9z",
    "m0-6l6 6l-6 6l-6-6z",
];

/// One of the two charts.
pub(super) struct Chart {
    /// Unique within the page.
    pub id: &'static str,
    pub title: &'static str,
    pub objective_ms: Option<u64>,
    pub measurement: fn(&Entry) -> Measurement,
}

/// The values at the bottom and the top of the vertical axis.
struct Scale {
    low: u64,
    high: u64,
}

impl Scale {
    /// Spans at least two grid lines.
    fn around(values: &[u64]) -> Scale {
        let positive = || values.iter().copied().filter(|ms| *ms > 0);
        let (min, max) = (positive().min(), positive().max());
        let (min, max) = (min.unwrap_or(1000), max.unwrap_or(1000));
        let grid = || GRID.iter().map(|(ms, _)| *ms);
        Scale {
            low: grid().rfind(|ms| *ms <= min).unwrap_or(1),
            high: grid().find(|ms| *ms > max).unwrap_or(max.saturating_mul(2)),
        }
    }

    fn y(&self, ms: Option<u64>) -> f64 {
        let log = |ms: u64| (ms as f64).ln();
        match ms {
            None => UNKNOWN_ROW,
            Some(0) => ZERO_ROW,
            Some(ms) => {
                let share = (log(ms) - log(self.low)) / (log(self.high) - log(self.low));
                BOTTOM - share * (BOTTOM - TOP)
            }
        }
    }
}

fn x(report: &RecoveryReport, at_unix_ms: u64) -> f64 {
    let share = match report.until_unix_ms.saturating_sub(report.since_unix_ms) {
        0 => 0.5,
        length => at_unix_ms.saturating_sub(report.since_unix_ms) as f64 / length as f64,
    };
    LEFT + PADDING + share * (RIGHT - LEFT - 2.0 * PADDING)
}

impl Chart {
    /// Returns a `figure` element, or a paragraph if there is nothing to draw.
    pub(super) fn render(&self, report: &RecoveryReport) -> Html {
        let mut points: Vec<(&str, &Entry)> = Vec::new();
        for ((_, entries), marker) in report.sections().into_iter().zip(MARKERS) {
            let entries = entries.iter();
            let drawn = entries.filter(|entry| entry.what.outcome != "skipped");
            points.extend(drawn.map(|entry| (marker, entry)));
        }
        let (id, title) = (self.id, self.title);
        if points.is_empty() {
            return html! { h3 { (title) } p { "Nothing was measured in this period." } };
        }
        // A miss is drawn last, so that no other point hides it.
        points.sort_by_key(|(_, entry)| (self.measurement)(entry).verdict);
        let measured = points.iter().map(|(_, entry)| (self.measurement)(entry));
        let measured: Vec<Measurement> = measured.collect();
        let values = measured.iter().filter_map(|it| it.value.ms());
        let values: Vec<u64> = values.chain(self.objective_ms).collect();
        let scale = Scale::around(&values);
        let missed = measured.iter().filter(|it| it.verdict == Verdict::Missed);
        html! {
            figure {
                h3 { (title) }
                svg viewBox="0 0 870 284" role="img" aria-labelledby={ (id) "-title " (id) "-desc" } {
                    title id={ (id) "-title" } { (title) " over time" }
                    desc id={ (id) "-desc" } {
                        "Logarithmic scale. Values: " (points.len()) ". Above the objective: "
                        (missed.count()) ". The tables below list every value."
                    }
                    (axes(report, &scale))
                    @if let Some(ms) = self.objective_ms { (objective(ms, &scale)) }
                    @for (marker, entry) in points { (self.point(report, &scale, marker, entry)) }
                }
                (legend(report))
            }
        }
    }

    fn point(&self, report: &RecoveryReport, scale: &Scale, marker: &str, entry: &Entry) -> Html {
        let Measurement { value, verdict, .. } = (self.measurement)(entry);
        let (x, y) = (x(report, entry.what.at_unix_ms), scale.y(value.ms()));
        let is_measured = matches!(value, Estimate::Measured(_));
        html! {
            path.point.missed[verdict == Verdict::Missed].hollow[!is_measured]
                d=(format!("M{x:.1} {y:.1}{marker}")) {
                title {
                    (entry.what.kind) ", " (format_timestamp(entry.what.at_unix_ms)) ": "
                    (format_estimate(value)) " (" (verdict.as_str()) ")"
                }
            }
        }
    }
}

fn objective(ms: u64, scale: &Scale) -> Html {
    let y = scale.y(Some(ms));
    html! {
        path.objective d=(format!("M{LEFT} {y:.1}H{RIGHT}")) {}
        text.limit x=(LEFT + 4.0) y=(y.round() - 6.0) { "Objective: " (format_duration(ms)) }
    }
}

fn axes(report: &RecoveryReport, scale: &Scale) -> Html {
    let grid = GRID.iter();
    let grid = grid.filter(|(ms, _)| (scale.low..=scale.high).contains(ms));
    let grid = grid.map(|(ms, label)| (scale.y(Some(*ms)), *label));
    let (since, until) = (report.since_unix_ms, report.until_unix_ms);
    let middle = since + until.saturating_sub(since) / 2;
    html! {
        @for (y, label) in grid.chain([(UNKNOWN_ROW, "unknown"), (ZERO_ROW, "0")]) {
            path.grid d=(format!("M{LEFT} {y:.1}H{RIGHT}")) {}
            text x=(LEFT - 8.0) y=(y.round() + 4.0) text-anchor="end" { (label) }
        }
        @for (at, anchor) in [(since, "start"), (middle, "middle"), (until, "end")] {
            @if since < until || anchor == "middle" {
                @let x = format!("{:.1}", x(report, at));
                path.grid d=(format!("M{x} {UNKNOWN_ROW}V{}", ZERO_ROW + 12.0)) {}
                text x=(x) y=(TIME_LABELS) text-anchor=(anchor) { (format_timestamp(at)) }
            }
        }
    }
}

fn legend(report: &RecoveryReport) -> Html {
    let sections = report.sections().into_iter().zip(MARKERS);
    let items = sections.map(|((title, _), marker)| (title, marker, "key"));
    let others = [
        ("Objective missed", MARKERS[0], "key missed"),
        ("Bound or unknown", MARKERS[0], "key hollow"),
    ];
    html! {
        figcaption {
            @for (title, marker, class) in items.chain(others) {
                span {
                    svg viewBox="0 0 16 16" aria-hidden="true" {
                        path class=(class) d={ "M8 8" (marker) } {}
                    }
                    " " (title)
                }
                " "
            }
        }
    }
}
