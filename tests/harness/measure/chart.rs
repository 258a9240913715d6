//! Draws grouped horizontal bars as SVG.

use std::time::Duration;

const WIDTH: usize = 640;
const ROW_HEIGHT: usize = 22;
/// The distance from the top of a row to the baseline of its text.
const BASELINE: usize = 16;
const MARGIN: usize = 12;
const BAR_LEFT: usize = 110;
const LONGEST_BAR: f64 = 420.0;
/// The colors of a group's bars, in order.
const COLORS: [&str; 3] = ["#0969da", "#bc4c00", "#6e7781"];

/// Bars that share a linear scale.
#[derive(Clone, Debug)]
pub struct Group {
    /// The text above the bars.
    pub title: &'static str,
    /// The label and value of each bar; `None` if it was not measured.
    pub bars: Vec<(&'static str, Option<Duration>)>,
}

/// Renders the chart. Each group is scaled to its longest bar.
pub fn svg(title: &str, groups: &[Group]) -> String {
    let mut rows = vec![text(MARGIN, title)];
    for group in groups {
        let heading = text(MARGIN, group.title);
        rows.push(format!("<g font-weight=\"bold\">{heading}</g>"));
        let longest = group.bars.iter().filter_map(|(_, value)| *value).max();
        for (&(label, value), color) in group.bars.iter().zip(COLORS.iter().cycle()) {
            let bar = match value.zip(longest) {
                Some((value, longest)) => bar(value, longest, color),
                None => text(BAR_LEFT, "not measured"),
            };
            rows.push(format!("{}{bar}", text(MARGIN, label)));
        }
    }
    let height = rows.len() * ROW_HEIGHT + 2 * MARGIN;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
         font-family=\"sans-serif\" font-size=\"13\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    for (index, row) in rows.iter().enumerate() {
        let top = MARGIN + index * ROW_HEIGHT;
        svg.push_str(&format!("<g transform=\"translate(0 {top})\">{row}</g>\n"));
    }
    svg.push_str("</svg>\n");
    svg
}

fn bar(value: Duration, longest: Duration, color: &str) -> String {
    let share = value.as_secs_f64() / longest.as_secs_f64();
    let width = ((share * LONGEST_BAR).round() as usize).max(1);
    let figure = text(BAR_LEFT + width + 6, &format!("{} ms", value.as_millis()));
    format!(
        "<rect x=\"{BAR_LEFT}\" y=\"4\" width=\"{width}\" height=\"15\" fill=\"{color}\"/>{figure}"
    )
}

fn text(left: usize, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x=\"{left}\" y=\"{BASELINE}\">{content}</text>")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(millis: &[Option<u64>]) -> Group {
        let bar = |value: &Option<u64>| ("system", value.map(Duration::from_millis));
        Group {
            title: "event",
            bars: millis.iter().map(bar).collect(),
        }
    }

    fn bar_widths(chart: &str) -> Vec<&str> {
        let bars = chart.split("y=\"4\" width=\"").skip(1);
        bars.filter_map(|rest| rest.split('"').next()).collect()
    }

    #[test]
    fn bars_are_proportional_within_their_group_and_never_vanish() {
        let first = group(&[Some(500), Some(2000)]);
        let chart = svg("outage", &[first, group(&[Some(1), Some(20_000)])]);
        assert_eq!(bar_widths(&chart), ["105", "420", "1", "420"]);
        assert!(chart.contains(">500 ms<"), "{chart}");
    }

    #[test]
    fn unmeasured_value_has_no_bar_and_text_is_escaped() {
        let chart = svg("a < b & c", &[group(&[None])]);
        assert!(bar_widths(&chart).is_empty(), "{chart}");
        assert!(chart.contains(">not measured<"), "{chart}");
        assert!(chart.contains(">a &lt; b &amp; c<"), "{chart}");
    }
}
