//! Draws a run as an SVG timeline. Each member has a lane with its epochs, acknowledged rows and
//! faults. Write outages are shaded across all lanes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use super::{Page, escaped};

/// Dimensions in SVG units.
const WIDTH: f64 = 1060.0;
const LEFT: f64 = 50.0;
const LANE: f64 = 74.0;
const TOP: f64 = 22.0;
/// Number of histogram buckets for acknowledged rows.
const COLUMNS: usize = 300;
/// Number of text lines for fault labels. Labels that do not fit appear only as tooltips.
const LINES: usize = 2;
/// Approximate width of a character.
const CHAR_WIDTH: f64 = 5.6;
/// The shortest outage that is drawn.
const MIN_OUTAGE: Duration = Duration::from_millis(500);

/// The time axis, from the first acknowledged row to the last.
struct Scale {
    from: Duration,
    to: Duration,
}

impl Scale {
    fn x(&self, at: Duration) -> f64 {
        let whole = self.to.saturating_sub(self.from).as_secs_f64().max(0.001);
        let part = at.clamp(self.from, self.to).saturating_sub(self.from);
        LEFT + (WIDTH - LEFT) * part.as_secs_f64() / whole
    }

    fn column(&self, at: Duration) -> usize {
        let whole = self.to.saturating_sub(self.from).as_nanos().max(1);
        let part = at.saturating_sub(self.from).as_nanos() * COLUMNS as u128 / whole;
        usize::try_from(part).map_or(COLUMNS - 1, |index| index.min(COLUMNS - 1))
    }
}

/// Renders the timeline.
pub fn svg(page: &Page) -> String {
    let rows = &page.set.rows;
    let (Some(first), Some(last)) = (rows.first(), rows.last()) else {
        return "<p>No writes were acknowledged.</p>".to_owned();
    };
    let scale = Scale {
        from: first.acknowledged,
        to: last.acknowledged,
    };
    let height = TOP + LANE * page.members.len() as f64 + 26.0;
    let mut markup = format!(
        "<div class=\"wide\"><svg viewBox=\"0 0 {WIDTH} {height:.0}\" role=\"img\" aria-label=\"Epochs, acknowledged rows and \
         faults of each member over time\">\n"
    );
    markup += &outages(page, &scale, height);
    for (index, (name, address)) in page.members.iter().enumerate() {
        let top = TOP + LANE * index as f64;
        let base = top + LANE - 8.0;
        let _ = writeln!(
            markup,
            "<g><text x=\"0\" y=\"{base:.0}\">{}</text>\
             <line class=\"grid\" x1=\"{LEFT}\" x2=\"{WIDTH}\" y1=\"{base:.0}\" y2=\"{base:.0}\"/>",
            escaped(name)
        );
        markup += &epochs(page, &scale, address, top);
        markup += &faults(page, &scale, name, top);
        markup += "</g>\n";
    }
    markup += &seconds(&scale, height);
    markup
        + "</svg></div>\n<p>Each block is an epoch, labeled with its timeline. The bars inside it show \
           acknowledged rows, and the thin bars above it show that member's faults. Shaded areas are \
           write outages of half a second or longer.</p>"
}

fn outages(page: &Page, scale: &Scale, height: f64) -> String {
    let (mut markup, mut labels) = (String::new(), Lines::<1>::default());
    for pair in page.set.rows.windows(2) {
        let (from, to) = (pair[0].acknowledged, pair[1].acknowledged);
        if to.saturating_sub(from) < MIN_OUTAGE {
            continue;
        }
        let (x, width) = (scale.x(from), scale.x(to) - scale.x(from));
        let text = format!("{:.1} s", to.saturating_sub(from).as_secs_f64());
        let _ = writeln!(
            markup,
            "<rect class=\"outage\" x=\"{x:.1}\" y=\"0\" width=\"{width:.1}\" height=\"{:.0}\">\
             <title>{text}</title></rect>",
            height - 20.0,
        );
        if labels.line(x, &text).is_some() {
            let _ = writeln!(
                markup,
                "<text class=\"dim\" x=\"{x:.1}\" y=\"10\">{text}</text>"
            );
        }
    }
    markup
}

/// Draws the rows that a member acknowledged, grouped by timeline.
fn epochs(page: &Page, scale: &Scale, address: &str, top: f64) -> String {
    let mut spans: BTreeMap<u32, (Duration, Duration)> = BTreeMap::new();
    let mut columns: BTreeMap<(u32, usize), f64> = BTreeMap::new();
    for row in page.set.rows.iter().filter(|row| row.server == address) {
        let at = row.acknowledged;
        spans.entry(row.timeline).or_insert((at, at)).1 = at;
        *columns.entry((row.timeline, scale.column(at))).or_default() += 1.0;
    }
    let max_count = columns.values().copied().fold(1.0, f64::max);
    let (base, block_height) = (top + LANE - 8.0, LANE - 38.0);
    let mut markup = String::new();
    for (timeline, (from, to)) in spans {
        let colour = if timeline % 2 == 0 { "even" } else { "odd" };
        let (x, width) = (scale.x(from), (scale.x(to) - scale.x(from)).max(1.0));
        let _ = writeln!(
            markup,
            "<rect class=\"epoch {colour}\" opacity=\".18\" x=\"{x:.1}\" y=\"{:.0}\" \
             width=\"{width:.1}\" height=\"{block_height:.0}\"/>\
             <text class=\"dim\" x=\"{:.1}\" y=\"{:.0}\">{timeline}</text>",
            base - block_height,
            x + 3.0,
            base - block_height + 12.0
        );
        let step = (WIDTH - LEFT) / COLUMNS as f64;
        let own = columns.iter().filter(|((of, _), _)| *of == timeline);
        for ((_, column), count) in own {
            let bar_height = (block_height - 14.0) * count / max_count;
            let _ = write!(
                markup,
                "<rect class=\"{colour}\" x=\"{:.1}\" y=\"{:.1}\" width=\"{:.1}\" height=\"{bar_height:.1}\"/>",
                LEFT + step * *column as f64,
                base - bar_height,
                step * 0.8
            );
        }
    }
    markup
}

fn faults(page: &Page, scale: &Scale, member: &str, top: f64) -> String {
    let (mut markup, mut labels) = (String::new(), Lines::<LINES>::default());
    for injection in page
        .report
        .injections()
        .iter()
        .filter(|fault| fault.member == member)
    {
        let (x, end) = (
            scale.x(injection.at),
            scale.x(injection.at + injection.lasted),
        );
        let name = format!("{:?}", injection.fault);
        let _ = writeln!(
            markup,
            "<rect class=\"fault\" x=\"{x:.1}\" y=\"{:.0}\" width=\"{:.1}\" height=\"4\">\
             <title>{name}, {:.1} s</title></rect>",
            top + 23.0,
            (end - x).max(2.0),
            injection.lasted.as_secs_f64()
        );
        if let Some(line) = labels.line(x, &name) {
            let y = top + 20.0 - 10.0 * line as f64;
            let _ = writeln!(markup, "<text x=\"{x:.1}\" y=\"{y:.0}\">{name}</text>");
        }
    }
    markup
}

/// The x coordinate at which the last label on each line ends.
struct Lines<const N: usize>([f64; N]);

impl<const N: usize> Default for Lines<N> {
    fn default() -> Self {
        Self([0.0; N])
    }
}

impl<const N: usize> Lines<N> {
    /// Reserves space for a label at `x` and returns its line, or `None` if the label would overlap
    /// another or leave the picture.
    fn line(&mut self, x: f64, text: &str) -> Option<usize> {
        let end = x + CHAR_WIDTH * (text.len() + 1) as f64;
        let line = self.0.iter().position(|used| *used <= x)?;
        if end > WIDTH + CHAR_WIDTH {
            return None;
        }
        self.0[line] = end;
        Some(line)
    }
}

fn seconds(scale: &Scale, height: f64) -> String {
    let whole = scale.to.saturating_sub(scale.from).as_secs();
    let step = [1, 5, 10, 30, 60, 300, 600, 1800];
    let step = step
        .into_iter()
        .find(|size| whole / size <= 12)
        .unwrap_or(3600);
    let mut markup = String::new();
    for second in (0..=whole).step_by(usize::try_from(step).unwrap_or(1)) {
        let x = scale.x(scale.from + Duration::from_secs(second));
        let y = height - 6.0;
        let _ = write!(
            markup,
            "<text class=\"dim\" x=\"{x:.1}\" y=\"{y:.0}\">{second} s</text>"
        );
    }
    markup
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_placed_without_overlap() {
        let mut lines = Lines::<2>::default();
        assert_eq!(lines.line(10.0, "KillHost"), Some(0));
        assert_eq!(lines.line(20.0, "Flap"), Some(1));
        assert_eq!(lines.line(30.0, "Mute"), None, "both lines are taken");
        assert_eq!(lines.line(200.0, "Mute"), Some(0));
        assert_eq!(
            lines.line(WIDTH - 9.0, "Isolate"),
            None,
            "the label does not fit in the picture"
        );
    }
}
