//! Draws recovery times or data losses over time, as inline SVG.
//!
//! The scale is logarithmic, because values range from milliseconds to hours. Zero and unknown
//! values have their own rows below and above it.

use std::fmt::Write as _;

use cluster_core::Estimate;

use super::escape::escape;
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
    pub(super) fn render(&self, report: &RecoveryReport) -> String {
        let mut points: Vec<(&str, &Entry)> = Vec::new();
        for ((_, entries), marker) in report.sections().into_iter().zip(MARKERS) {
            let entries = entries.iter();
            let drawn = entries.filter(|entry| entry.what.outcome != "skipped");
            points.extend(drawn.map(|entry| (marker, entry)));
        }
        let (id, title) = (self.id, self.title);
        if points.is_empty() {
            return format!("<h3>{title}</h3>\n<p>Nothing was measured in this period.</p>\n");
        }
        // A miss is drawn last, so that no other point hides it.
        points.sort_by_key(|(_, entry)| (self.measurement)(entry).verdict);
        let measured = points.iter().map(|(_, entry)| (self.measurement)(entry));
        let measured: Vec<Measurement> = measured.collect();
        let values = measured.iter().filter_map(|it| it.value.ms());
        let values: Vec<u64> = values.chain(self.objective_ms).collect();
        let scale = Scale::around(&values);
        let missed = measured.iter().filter(|it| it.verdict == Verdict::Missed);
        let mut svg = format!(
            "<figure>\n<h3>{title}</h3>\n<svg viewBox=\"0 0 870 284\" role=\"img\" \
             aria-labelledby=\"{id}-title {id}-desc\">\n<title id=\"{id}-title\">{title} over \
             time</title>\n<desc id=\"{id}-desc\">Logarithmic scale. Values: {}. Above the \
             objective: {}. The tables below list every value.</desc>\n",
            points.len(),
            missed.count()
        );
        axes(&mut svg, report, &scale);
        self.objective(&mut svg, &scale);
        for ((marker, entry), measurement) in points.into_iter().zip(measured) {
            let (x, y) = (
                x(report, entry.what.at_unix_ms),
                scale.y(measurement.value.ms()),
            );
            let _ = writeln!(
                svg,
                "<path class=\"point{}\" d=\"M{x:.1} {y:.1}{marker}\"><title>{}, {}: {} \
                 ({})</title></path>",
                classes(measurement),
                escape(&entry.what.kind),
                format_timestamp(entry.what.at_unix_ms),
                format_estimate(measurement.value),
                measurement.verdict.as_str()
            );
        }
        format!("{svg}</svg>\n{}</figure>\n", legend(report))
    }

    fn objective(&self, svg: &mut String, scale: &Scale) {
        let Some(ms) = self.objective_ms else {
            return;
        };
        let y = scale.y(Some(ms));
        let _ = writeln!(
            svg,
            "<path class=\"objective\" d=\"M{LEFT} {y:.1}H{RIGHT}\"/><text class=\"limit\" \
             x=\"{:.1}\" y=\"{:.1}\">Objective: {}</text>",
            LEFT + 4.0,
            y - 6.0,
            format_duration(ms)
        );
    }
}

fn classes(measurement: Measurement) -> String {
    let missed = match measurement.verdict {
        Verdict::Missed => " missed",
        Verdict::Met | Verdict::Unknown | Verdict::NoObjective => "",
    };
    let hollow = match measurement.value {
        Estimate::Measured(_) => "",
        Estimate::AtLeast(_) | Estimate::AtMost(_) | Estimate::Unknown => " hollow",
    };
    format!("{missed}{hollow}")
}

fn axes(svg: &mut String, report: &RecoveryReport, scale: &Scale) {
    let grid = GRID.iter();
    let grid = grid.filter(|(ms, _)| (scale.low..=scale.high).contains(ms));
    let grid = grid.map(|(ms, label)| (scale.y(Some(*ms)), *label));
    for (y, label) in grid.chain([(UNKNOWN_ROW, "unknown"), (ZERO_ROW, "0")]) {
        let _ = writeln!(
            svg,
            "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{RIGHT}\"/><text x=\"{:.1}\" y=\"{:.1}\" \
             text-anchor=\"end\">{label}</text>",
            LEFT - 8.0,
            y + 4.0
        );
    }
    let (since, until) = (report.since_unix_ms, report.until_unix_ms);
    let middle = since + until.saturating_sub(since) / 2;
    for (at, anchor) in [(since, "start"), (middle, "middle"), (until, "end")] {
        if since < until || anchor == "middle" {
            let _ = writeln!(
                svg,
                "<path class=\"grid\" d=\"M{x:.1} {UNKNOWN_ROW}V{:.1}\"/><text x=\"{x:.1}\" \
                 y=\"{TIME_LABELS}\" text-anchor=\"{anchor}\">{}</text>",
                ZERO_ROW + 12.0,
                format_timestamp(at),
                x = x(report, at)
            );
        }
    }
}

fn legend(report: &RecoveryReport) -> String {
    let sections = report.sections().into_iter().zip(MARKERS);
    let items = sections.map(|((title, _), marker)| (title, marker, ""));
    let others = [
        ("Objective missed", MARKERS[0], " missed"),
        ("Bound or unknown", MARKERS[0], " hollow"),
    ];
    let mut html = "<figcaption>".to_owned();
    for (title, marker, class) in items.chain(others) {
        let _ = write!(
            html,
            "<span><svg viewBox=\"0 0 16 16\" aria-hidden=\"true\"><path class=\"key{class}\" \
             d=\"M8 8{marker}\"/></svg> {title}</span> "
        );
    }
    html + "</figcaption>\n"
}
