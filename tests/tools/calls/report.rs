//! Collects the times of the calls, and renders their table.

use std::collections::BTreeMap;
use std::time::Duration;

/// The times of each call at each scale. `None` is a failure.
#[derive(Default)]
pub struct Samples<'a> {
    /// In the order of the script.
    calls: Vec<&'a str>,
    times: BTreeMap<(&'a str, u32), Vec<Option<Duration>>>,
}

impl<'a> Samples<'a> {
    pub fn add(&mut self, call: &'a str, scale: u32, time: Option<Duration>) {
        if !self.calls.contains(&call) {
            self.calls.push(call);
        }
        self.times.entry((call, scale)).or_default().push(time);
    }

    /// In milliseconds. A call that has failed once has none.
    fn median(&self, call: &str, scale: u32) -> Option<f64> {
        let times = self.times.get(&(call, scale))?.iter().copied();
        let mut times: Vec<Duration> = times.collect::<Option<_>>()?;
        times.sort();
        let middle = times[(times.len() - 1) / 2] + times[times.len() / 2];
        Some(middle.as_secs_f64() * 500.0)
    }

    /// One row for each wanted call. The ratio compares the last scale with the first.
    pub fn table(&self, scales: &[u32], is_wanted: impl Fn(&str) -> bool) -> String {
        let header: String = scales.iter().map(|it| format!(" {it}× (ms) |")).collect();
        let rule = "---:|".repeat(scales.len() + 1);
        let mut table = format!("| Call |{header} Ratio |\n|---|{rule}\n");
        for call in self.calls.iter().filter(|call| is_wanted(call)) {
            let medians: Vec<_> = scales.iter().map(|it| self.median(call, *it)).collect();
            table += &format!("| `{call}` |");
            for median in &medians {
                table += &match median {
                    Some(ms) if *ms < 10.0 => format!(" {ms:.1} |"),
                    Some(ms) => format!(" {ms:.0} |"),
                    None => " failed |".to_owned(),
                };
            }
            table += &match medians[..] {
                [Some(first), .., Some(last)] => format!(" {:.1} |\n", last / first),
                _ => " |\n".to_owned(),
            };
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_failed_once_has_no_time() {
        let mut samples = Samples::default();
        for (scale, ms) in [(1, 2), (1, 90), (1, 4), (10, 10), (10, 30)] {
            samples.add("good", scale, Some(Duration::from_millis(ms)));
            samples.add("bad", scale, (ms != 30).then(|| Duration::from_millis(ms)));
        }
        let table = samples.table(&[1, 10], |_| true);
        let rows = "| `good` | 4.0 | 20 | 5.0 |\n| `bad` | 4.0 | failed | |\n";
        assert!(table.ends_with(rows), "{table}");
    }
}
