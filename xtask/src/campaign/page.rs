//! Renders all recorded runs as a self-contained HTML page: data loss, outages per fault, profiles
//! and the command of each run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde_json::Value;

/// The style sheet shared with the report of a single run.
const STYLE: &str = include_str!("../../../jepsen/src/page/page.css");
/// Dimensions of the outage chart, in SVG units.
const WIDTH: f64 = 1060.0;
const LEFT: f64 = 190.0;
const LINE: f64 = 17.0;
/// Grid lines of the logarithmic time axis, in seconds.
const MARKS: [f64; 7] = [0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0];

/// Renders the page.
pub fn html(runs: &[Value]) -> String {
    let all = Totals::of(runs);
    let (label, class) = match all.lost + all.overlap {
        0 => ("No guarantee was violated", "good"),
        _ => ("A guarantee was violated", "bad"),
    };
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>Campaigns: {label}</title>\n<style>\n{STYLE}</style></head><body>\n\
         <h1 class=\"{class}\">{label}</h1>\n<p>{all}</p>\n\
         <h2>Write outages</h2>\n{outages}\n\
         <h2>Profiles</h2>\n{profiles}\n<h2>All runs</h2>\n{every}\n\
         <h2>Versions</h2>\n{versions}\n</body></html>\n",
        outages = outages(runs),
        profiles = profiles(runs),
        every = all_runs(runs),
        versions = versions(runs),
    )
}

/// Whether the run's mode guarantees that acknowledged rows survive a failover.
fn is_lossless_mode(run: &Value) -> bool {
    !text(run, "repeat").contains("--mode async")
}

struct Totals {
    runs: usize,
    hours: f64,
    faults: u64,
    kinds: usize,
    changes: u64,
    rows: u64,
    /// Rows lost in `sync` and `strict` mode.
    lost: u64,
    /// Milliseconds with two primaries.
    overlap: u64,
    /// Rows lost in `async` mode.
    estimated: u64,
    bad: usize,
}

impl Totals {
    fn of(runs: &[Value]) -> Self {
        let sum = |key: &str| runs.iter().map(|run| number(run, key)).sum::<u64>();
        let missing = |lossless: bool| {
            let some = runs.iter().filter(|run| is_lossless_mode(run) == lossless);
            some.map(|run| number(run, "missing")).sum::<u64>()
        };
        let kinds: BTreeSet<&str> = runs.iter().flat_map(|run| strings(run, "kinds")).collect();
        Self {
            runs: runs.len(),
            hours: sum("seconds") as f64 / 3600.0,
            faults: sum("faults"),
            kinds: kinds.len(),
            changes: sum("changes_of_primary"),
            rows: sum("rows"),
            lost: missing(true),
            overlap: sum("two_primaries_ms"),
            estimated: missing(false),
            bad: runs.iter().filter(|run| run["good"] != true).count(),
        }
    }
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} runs, {:.1} hours of faults · {} faults of {} kinds · {} primary changes · \
             {} acknowledged rows · {} missing in sync and strict · {} ms with two primaries \
             · {} missing in async, which only estimates the loss · {} runs failed (see \
             below)",
            self.runs,
            self.hours,
            self.faults,
            self.kinds,
            self.changes,
            self.rows,
            self.lost,
            self.overlap,
            self.estimated,
            self.bad
        )
    }
}

/// Draws one row per kind of fault, with a dot for each outage and a bar at the median.
fn outages(runs: &[Value]) -> String {
    let mut kinds: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for (kind, times) in runs
        .iter()
        .filter_map(|run| run["outages_s"].as_object())
        .flatten()
    {
        let times = times.as_array().into_iter().flatten();
        let seconds = times.filter_map(Value::as_f64);
        kinds.entry(kind).or_default().extend(seconds);
    }
    let mut kinds: Vec<(&str, Vec<f64>)> = kinds.into_iter().collect();
    for (_, times) in &mut kinds {
        times.sort_by(f64::total_cmp);
    }
    kinds.sort_by(|(_, one), (_, other)| median(other).total_cmp(&median(one)));
    let height = LINE * (kinds.len() + 1) as f64 + 8.0;
    let mut markup = format!(
        "<div class=\"wide\"><svg viewBox=\"0 0 {WIDTH} {height:.0}\" role=\"img\" \
         aria-label=\"Write outage after each fault\">\n"
    );
    for mark in MARKS {
        let x = x_position(mark);
        let _ = writeln!(
            markup,
            "<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"0\" y2=\"{:.0}\"/>\
             <text class=\"dim\" x=\"{x:.1}\" y=\"{:.0}\">{mark} s</text>",
            height - LINE,
            height - 4.0
        );
    }
    for (line, (kind, times)) in kinds.iter().enumerate() {
        let y = LINE * (line as f64 + 0.7);
        let _ = write!(
            markup,
            "<text x=\"0\" y=\"{y:.0}\">{kind}</text><text class=\"dim\" x=\"{:.0}\" y=\"{y:.0}\">{} times</text>",
            LEFT - 52.0,
            times.len()
        );
        for seconds in times {
            let _ = write!(
                markup,
                "<circle class=\"even\" opacity=\".35\" r=\"3\" cx=\"{:.1}\" cy=\"{:.1}\"><title>{seconds} s</title></circle>",
                x_position(*seconds),
                y - 4.0
            );
        }
        let _ = writeln!(
            markup,
            "<rect class=\"fault\" x=\"{:.1}\" y=\"{:.1}\" width=\"2.5\" height=\"13\"/>",
            x_position(median(times)) - 1.2,
            y - 10.5
        );
    }
    markup
        + "</svg></div>\n<p>Each dot is the longest write outage between one fault and the next. The bar \
           is the median. Faults with the longest outages come first.</p>"
}

/// Maps a duration to its x coordinate, clamped to the axis.
fn x_position(seconds: f64) -> f64 {
    let [first, .., last] = MARKS;
    let part = (seconds.clamp(first, last) / first).ln() / (last / first).ln();
    LEFT + 12.0 + (WIDTH - LEFT - 50.0) * part
}

fn median(sorted: &[f64]) -> f64 {
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

fn profiles(runs: &[Value]) -> String {
    let mut profiles: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for run in runs {
        profiles.entry(text(run, "profile")).or_default().push(run);
    }
    let mut rows =
        "<tr><th>profile</th><th>runs</th><th>minutes</th><th>faults</th><th>primary changes</th>\
                    <th>rows</th><th>missing</th><th>two primaries</th><th></th></tr>\n"
            .to_owned();
    for (name, runs) in profiles {
        let sum = |key: &str| runs.iter().map(|run| number(run, key)).sum::<u64>();
        let bad = runs.iter().filter(|run| run["good"] != true).count();
        let verdict = match bad {
            0 => "<td class=\"good\">good</td>".to_owned(),
            bad => format!("<td class=\"bad\">{bad} failed</td>"),
        };
        let _ = writeln!(
            rows,
            "<tr><th>{}</th><td>{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td><td>{} ms</td>{verdict}</tr>",
            escaped(&name),
            runs.len(),
            sum("seconds") / 60,
            sum("faults"),
            sum("changes_of_primary"),
            sum("rows"),
            sum("missing"),
            sum("two_primaries_ms")
        );
    }
    format!("<div class=\"wide\"><table>{rows}</table></div>")
}

/// Lists all runs, with failed runs and their reasons first.
fn all_runs(runs: &[Value]) -> String {
    let mut sorted: Vec<&Value> = runs.iter().collect();
    sorted.sort_by_key(|run| run["good"] == true);
    let line = |run: &&Value| {
        let reason = escaped(&text(run, "why"));
        let (label, class) = if run["good"] == true {
            ("good", "good")
        } else {
            ("failed", "bad")
        };
        format!(
            "<tr><td class=\"{class}\">{label}</td><td>{}</td><td><code>{}</code> {reason}</td></tr>\n",
            escaped(&text(run, "commit")),
            escaped(&text(run, "repeat"))
        )
    };
    let rows: String = sorted.iter().map(line).collect();
    format!(
        "<details><summary>{} commands, with the tested commits</summary><table>{rows}</table></details>",
        sorted.len()
    )
}

fn versions(runs: &[Value]) -> String {
    let names = runs.iter().filter_map(|run| run["versions"].as_object());
    let names = names.flatten().filter_map(|(_, version)| version.as_str());
    let names: BTreeSet<&str> = names.collect();
    let lines = names
        .iter()
        .map(|version| format!("<li>{}</li>", escaped(version)));
    format!("<ul>{}</ul>", lines.collect::<String>())
}

fn number(run: &Value, key: &str) -> u64 {
    run[key].as_u64().unwrap_or_default()
}

fn text(run: &Value, key: &str) -> String {
    run[key].as_str().unwrap_or_default().to_owned()
}

fn strings<'a>(run: &'a Value, key: &str) -> impl Iterator<Item = &'a str> {
    let all = run[key].as_array().into_iter().flatten();
    all.filter_map(Value::as_str)
}

/// Escapes text for HTML.
fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn run(mode: &str, missing: u64) -> Value {
        json!({"profile": "p", "good": missing == 0, "seconds": 60, "missing": missing, "commit": "abc",
               "repeat": format!("cargo xtask chaos --mode {mode}"), "why": "a <lost> row",
               "kinds": ["KillHost"], "outages_s": {"KillHost": [3.0, 0.2, 4.0]}})
    }

    #[test]
    fn lost_rows_fail_the_page_except_in_async_mode() {
        let kept = html(&[run("sync", 0), run("async", 7)]);
        assert!(kept.contains("<h1 class=\"good\">"), "{kept}");
        let broken = html(&[run("sync", 1)]);
        assert!(broken.contains("<h1 class=\"bad\">") && broken.contains("a &lt;lost&gt; row"));
        assert!(!broken.contains("http://") && !broken.contains("https://"));
    }

    #[test]
    fn each_timing_is_plotted_on_a_bounded_scale() {
        assert_eq!(html(&[run("sync", 0)]).matches("<circle").count(), 3);
        assert!(x_position(0.0) < x_position(0.5) && x_position(0.5) < x_position(50.0));
        assert!(x_position(5000.0) < WIDTH);
    }
}
