//! The totals of a campaign, as named counters that can be saved and resumed.

use crate::runner::coverage::Coverage;
use crate::runner::kinds::Kind;
use crate::runner::schedules::Outcome;
use crate::world::network::SECOND;

/// Totals over many schedules.
#[derive(Default)]
pub struct Totals {
    /// Also holds the plain counters, under the kind `sum`.
    pub coverage: Coverage,
    pub failures: Vec<String>,
}

impl Totals {
    pub fn add(&mut self, kind: &'static str, name: &'static str, number: u64) {
        self.coverage.add_number((kind, name, ""), number);
    }

    pub fn get(&self, kind: &'static str, name: &'static str) -> u64 {
        self.coverage.get((kind, name, ""))
    }

    pub fn schedules(&self) -> u64 {
        self.get("sum", "schedules")
    }

    /// Adds the outcome of one schedule.
    pub fn record(&mut self, kind: Kind, outcome: &Outcome) {
        self.coverage.add(&outcome.coverage);
        self.add("mode", kind.as_str(), 1);
        for (name, number) in [
            ("schedules", 1),
            (
                "on openraft",
                u64::from(outcome.script.header.setup.on_openraft),
            ),
            ("simulated seconds", outcome.simulated / SECOND),
            ("events", outcome.events),
            ("faults", u64::from(outcome.faults)),
            ("clock faults", u64::from(outcome.jumps)),
            ("changes of primary", outcome.changes as u64),
            ("with a change of primary", u64::from(outcome.changes > 0)),
            ("acknowledgements", outcome.acknowledgements),
            ("digest", outcome.digest),
        ] {
            self.add("sum", name, number);
        }
    }

    pub fn merge(&mut self, other: Totals) {
        self.coverage.merge(&other.coverage);
        self.failures.extend(other.failures);
    }

    /// Returns a progress line.
    pub fn line(&self) -> String {
        let seconds = self.get("sum", "milliseconds") as f64 / 1000.0;
        format!(
            "{} schedules, {} of them on openraft, in {seconds:.0} s ({:.1} per second), {} \
             violations, digest {:016x}",
            self.schedules(),
            self.get("sum", "on openraft"),
            self.schedules() as f64 / seconds,
            self.failures.len(),
            self.get("sum", "digest")
        )
    }

    pub fn print(&self) {
        self.coverage.print();
        println!("{}", self.line());
    }

    /// Saves the totals atomically, one counter per line.
    pub fn write(&self, path: &str) {
        let failures = self
            .failures
            .iter()
            .map(|text| format!("failure\t{}\n", text.replace('\n', " ")));
        let text: String = self.coverage.lines().chain(failures).collect();
        let new = format!("{path}.new");
        let done = std::fs::write(&new, text).and_then(|()| std::fs::rename(&new, path));
        done.unwrap_or_else(|error| panic!("{path}: {error}"));
    }

    /// Loads saved totals. A missing file yields empty totals.
    pub fn read(path: &str) -> Totals {
        let mut totals = Totals::default();
        let text = std::fs::read_to_string(path).unwrap_or_default();
        for line in text.lines() {
            let fields: Vec<&'static str> = line.to_owned().leak().split('\t').collect();
            match fields[..] {
                ["failure", text] => totals.failures.push(text.to_owned()),
                [kind, name, to, number] => {
                    let number = number
                        .parse()
                        .unwrap_or_else(|_| panic!("{path}: `{line}`"));
                    totals.coverage.add_number((kind, name, to), number);
                }
                _ => panic!("{path}: `{line}`"),
            }
        }
        totals
    }
}
