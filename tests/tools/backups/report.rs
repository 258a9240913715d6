//! Prints each measurement as it arrives, and a Markdown table of all at the end.

use std::collections::BTreeMap;
use std::time::Duration;

use super::meter::Cost;
use super::{Operation, Store, Tool};

const MEGABYTE: f64 = (1 << 20) as f64;

/// The heading, the number of decimals and the value.
type Column = (&'static str, usize, fn(&Cost) -> f64);

const COLUMNS: [Column; 7] = [
    ("Seconds", 2, |cost| cost.seconds),
    ("CPU seconds", 1, |cost| cost.cpu_seconds),
    ("Stored MB", 1, |cost| cost.stored as f64 / MEGABYTE),
    ("Requests", 0, |cost| cost.requests as f64),
    ("Workers MiB", 0, |cost| {
        cost.worker_memory as f64 / MEGABYTE
    }),
    ("Daemon MiB", 0, |cost| cost.daemon_memory as f64 / MEGABYTE),
    ("Scratch MB", 0, |cost| cost.scratch as f64 / MEGABYTE),
];

/// The measurements at one size.
#[derive(Default)]
pub struct Report {
    /// The WAL that is pushed and fetched in each round.
    pub wal_megabytes: u64,
    rows: BTreeMap<(Store, Operation), BTreeMap<Tool, Vec<Cost>>>,
    floors: BTreeMap<(Store, Operation), Vec<Duration>>,
}

impl Report {
    pub fn add(&mut self, store: Store, operation: Operation, tool: Tool, cost: Cost) {
        let row = self.rows.entry((store, operation)).or_default();
        row.entry(tool).or_default().push(cost);
        let cells = COLUMNS
            .map(|(heading, decimals, value)| format!("{heading} {:.decimals$}", value(&cost)));
        println!(
            "{store:?} {operation:?} {tool:?}: {}, Speedup {}",
            cells.join(", "),
            speedup(row)
        );
    }

    pub fn add_floor(&mut self, store: Store, operation: Operation, time: Duration) {
        self.floors
            .entry((store, operation))
            .or_default()
            .push(time);
        println!(
            "{store:?} {operation:?} floor: Seconds {:.2}",
            time.as_secs_f64()
        );
    }

    /// The floor's seconds, and Matriarch's time divided by them.
    fn floor(&self, key: (Store, Operation)) -> String {
        let Some(times) = self.floors.get(&key) else {
            return "–".to_owned();
        };
        let floor = median(times, Duration::as_secs_f64);
        match self.rows[&key].get(&Tool::Matriarch) {
            Some(ours) => format!("{floor:.2} ({:.2})", median(ours, |it| it.seconds) / floor),
            None => format!("{floor:.2}"),
        }
    }

    pub fn print(&self) {
        println!(
            "\nMedians, as Matriarch / pgBackRest. The speedup is pgBackRest's time divided by Matriarch's, with the worst round in parentheses. \
             The floor is in seconds, with Matriarch's time divided by it in parentheses.\n"
        );
        let headings = COLUMNS.map(|(heading, ..)| heading).join(" | ");
        println!("| Store | Operation | Speedup | Floor | {headings} | WAL MB/s |");
        println!("|---|---|{}", "--:|".repeat(COLUMNS.len() + 3));
        for ((store, operation), row) in &self.rows {
            let cell = |decimals: usize, value: &dyn Fn(&Cost) -> f64| {
                let medians = row
                    .values()
                    .map(|costs| format!("{:.decimals$}", median(costs, value)));
                medians.collect::<Vec<_>>().join(" / ")
            };
            let cells = COLUMNS
                .map(|(_, decimals, value)| cell(decimals, &value))
                .join(" | ");
            let rate = match operation {
                Operation::Push | Operation::Fetch => {
                    cell(0, &|cost| self.wal_megabytes as f64 / cost.seconds)
                }
                _ => String::new(),
            };
            println!(
                "| {store:?} | {operation:?} | {} | {} | {cells} | {rate} |",
                speedup(row),
                self.floor((*store, *operation))
            );
        }
        println!();
    }
}

fn speedup(row: &BTreeMap<Tool, Vec<Cost>>) -> String {
    let seconds = |tool| {
        row.get(&tool)
            .map(|costs| median(costs, |cost| cost.seconds))
    };
    match (seconds(Tool::Matriarch), seconds(Tool::PgBackRest)) {
        (Some(ours), Some(theirs)) => {
            let rounds = row[&Tool::Matriarch].iter().zip(&row[&Tool::PgBackRest]);
            let ratios = rounds.map(|(ours, theirs)| theirs.seconds / ours.seconds);
            let worst = ratios.fold(f64::INFINITY, f64::min);
            format!("{:.2} ({worst:.2})", theirs / ours)
        }
        _ => "–".to_owned(),
    }
}

fn median<T>(costs: &[T], value: impl Fn(&T) -> f64) -> f64 {
    let mut values: Vec<f64> = costs.iter().map(value).collect();
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}
