//! Formats a role-change section of `docs/internals/benchmarks.md`, and its chart.

use std::time::Duration;

use cluster_tests::measure::benchmarks;
use cluster_tests::measure::chart::{self, Group};
use cluster_tests::measure::commits::{RECOVERED_PERCENT, median};

use super::event::Event;
use super::method::{
    PATRONI_VERSION, PAUSE, PGBENCH_CLIENTS, POOLED_PAUSE, RETRY_DELAY, SCALE, Size, System,
    WRITERS,
};
use super::trial::Trial;

const NOT_MEASURED: &str = "not measured";
/// Throughput did not recover within the limit.
const NOT_REACHED: &str = "not reached";

/// Selects one figure of a trial.
type Figure = fn(&Trial) -> Option<Duration>;

const OUTAGE: Figure = |trial| Some(trial.outage);
const RECOVERY: Figure = |trial| trial.recovery;
const REJOIN: Figure = |trial| Some(trial.rejoin);

/// What was run, and its results.
pub struct Report {
    /// The database size.
    pub size: Size,
    /// The number of rounds that were attempted.
    pub rounds: u32,
    /// The events, in table order.
    pub events: Vec<Event>,
    /// The systems, in table order.
    pub systems: Vec<System>,
    /// The completed trials.
    pub trials: Vec<Trial>,
}

impl Report {
    /// The heading of the section, with its newline.
    pub fn heading(&self) -> String {
        format!("## Role changes, {}\n", self.size.as_str())
    }

    /// The name of the chart's file, next to the page.
    pub fn chart_file(&self) -> String {
        format!("role-changes-{}.svg", self.size.as_str())
    }

    /// Renders the section.
    pub fn section(&self) -> String {
        let size = self.size.as_str();
        let machine = benchmarks::machine("one cluster at a time and its clients", None);
        let parts = [
            self.heading(),
            format!(
                "    cargo xtask bench roles --size {size} --rounds {}\n",
                self.rounds
            ),
            self.method(),
            format!("![Median write outage]({})\n", self.chart_file()),
            "Times are milliseconds, and medians unless the column is a maximum.\n".to_owned(),
            self.results(),
            "Ratios of the medians:\n".to_owned(),
            self.ratios(),
            format!("Machine: {machine}.\n"),
        ];
        parts.join("\n")
    }

    /// Renders the chart of the median outages.
    pub fn chart(&self) -> String {
        let mut groups = Vec::new();
        for &event in &self.events {
            let bar = |system: &System| (system.title(), self.median(*system, event, OUTAGE));
            groups.push(Group {
                title: event.title(),
                bars: self.systems.iter().map(bar).collect(),
            });
        }
        let size = self.size.as_str();
        let title = format!("Median write outage, {size} database. Each event has its own scale.");
        chart::svg(&title, &groups)
    }

    fn method(&self) -> String {
        let load = match self.size {
            Size::Small => "The database is otherwise empty and idle.".to_owned(),
            Size::Hundred | Size::Thousand => format!(
                "Another {} sessions insert a row, or reconnect, every {} s.",
                self.size.pooled_sessions(),
                POOLED_PAUSE.as_secs()
            ),
            Size::Large => format!(
                "Another {PGBENCH_CLIENTS} clients run pgbench's default transaction at scale {SCALE} and \
                 reconnect in the same way; throughput is theirs. `shared_buffers` is 2 GB and \
                 `max_wal_size` 8 GB."
            ),
        };
        format!(
            "Matriarch has its default configuration (`sync`, `lan`), with data on disk and without huge pages. \
             {WRITERS} libpq writers with a multi-host connection string and `trust` authentication insert a \
             row, pause for {pause} ms, and retry {retry} ms after an error. {load} \
             Each event follows a checkpoint and {warm_up} s of load. The [method](testing.md#role-change-benchmark) \
             defines the columns and the two comparisons: Patroni {PATRONI_VERSION}, and an unmanaged script as \
             the floor.\n",
            pause = PAUSE.as_millis(),
            retry = RETRY_DELAY.as_millis(),
            warm_up = self.size.warm_up().as_secs(),
        )
    }

    fn trials_of(&self, system: System, event: Event) -> Vec<&Trial> {
        let all = self.trials.iter();
        all.filter(|trial| trial.system == system && trial.event == event)
            .collect()
    }

    fn median(&self, system: System, event: Event, figure: Figure) -> Option<Duration> {
        median(self.trials_of(system, event).into_iter().map(figure))
    }

    fn results(&self) -> String {
        let mut text = format!(
            "| Event | System | Rounds | Outage | Outage, max | Throughput at {RECOVERED_PERCENT} % \
             | Rejoin | Restarts in place | Missing rows |\n|---|---|--:|--:|--:|--:|--:|--:|--:|\n"
        );
        for &event in &self.events {
            for &system in &self.systems {
                let trials = self.trials_of(system, event);
                let restarts = trials.iter().filter(|trial| trial.is_restart).count();
                let missing: usize = trials.iter().map(|trial| trial.missing).sum();
                let mut cells = [
                    millis(self.median(system, event, OUTAGE), NOT_MEASURED),
                    millis(trials.iter().map(|trial| trial.outage).max(), NOT_MEASURED),
                    millis(self.median(system, event, RECOVERY), NOT_REACHED),
                    millis(self.median(system, event, REJOIN), NOT_MEASURED),
                    restarts.to_string(),
                    missing.to_string(),
                ];
                if trials.is_empty() {
                    cells.fill(NOT_MEASURED.to_owned());
                }
                let label = format!("{} | {} | {}", event.title(), system.title(), trials.len());
                text.push_str(&row(&label, &cells));
            }
        }
        text
    }

    fn ratios(&self) -> String {
        let mut text = format!(
            "| Event | Ratio | Outage | Throughput at {RECOVERED_PERCENT} % | Rejoin |\n\
             |---|---|--:|--:|--:|\n"
        );
        for &event in &self.events {
            for (above, below) in [
                (System::Patroni, System::Matriarch),
                (System::Matriarch, System::Floor),
                (System::PatroniDefaults, System::Matriarch),
                (System::Matriarch, System::Other),
            ] {
                if !self.systems.contains(&above) || !self.systems.contains(&below) {
                    continue;
                }
                let cells = [OUTAGE, RECOVERY, REJOIN].map(|figure| {
                    ratio(
                        self.median(above, event, figure),
                        self.median(below, event, figure),
                    )
                });
                let label = format!("{} | {} / {}", event.title(), above.title(), below.title());
                text.push_str(&row(&label, &cells));
            }
        }
        text
    }
}

/// One line about a trial, printed as soon as it has ended.
pub fn progress(trial: &Trial) -> String {
    let mut text = format!(
        "{:.0} commits/s before; in ms: outage {}, throughput {}, rejoin {}",
        trial.rate_before,
        trial.outage.as_millis(),
        millis(trial.recovery, NOT_REACHED),
        trial.rejoin.as_millis()
    );
    if !trial.phases.is_empty() {
        let lengths = trial.phases.iter();
        let lengths: Vec<String> = lengths.map(|time| millis(*time, NOT_MEASURED)).collect();
        text.push_str(&format!(", phases {}", lengths.join(" + ")));
    }
    if trial.is_restart {
        text.push_str("; restarted in place");
    }
    text
}

fn row(label: &str, cells: &[String]) -> String {
    format!("| {label} | {} |\n", cells.join(" | "))
}

fn millis(time: Option<Duration>, otherwise: &str) -> String {
    time.map_or_else(|| otherwise.to_owned(), |time| time.as_millis().to_string())
}

fn ratio(above: Option<Duration>, below: Option<Duration>) -> String {
    match above.zip(below) {
        Some((above, below)) => format!("{:.2}", above.as_secs_f64() / below.as_secs_f64()),
        None => NOT_MEASURED.to_owned(),
    }
}
