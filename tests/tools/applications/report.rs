//! Prints each result when it is measured, and the section of the benchmarks page at the end.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::Result;
use cluster_tests::applications::{DRIVERS, Observed};
use cluster_tests::measure::benchmarks;

use super::Arguments;
use super::cost::SCALE;
use super::deployment::Route;
use super::event::Event;

const HEADING: &str = "## Applications\n";
const COST_HEADER: &str = "| pgbench | Measure | VIP on the primary's host | Direct | Endpoint | Endpoint ÷ direct |\n\
    |---|---|---|--:|--:|--:|";

/// A driver's longest stall. A hang is longer than any that ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stall {
    Ended(Duration),
    Hang,
}

/// One driver's result.
#[derive(Clone, Copy, Debug)]
pub struct Cell {
    errors: usize,
    stall: Stall,
}

impl Cell {
    /// `hung` lists the drivers that did not recover.
    pub fn new(observed: &Observed, hung: &[&str]) -> Self {
        let stall = if hung.contains(&observed.driver) {
            Stall::Hang
        } else {
            Stall::Ended(observed.longest_stall)
        };
        let errors = observed.errors.len();
        Self { errors, stall }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} / {}", self.errors, self.stall)
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Stall::Ended(time) => write!(f, "{:.1} s", time.as_secs_f64()),
            Stall::Hang => f.write_str("**hangs**"),
        }
    }
}

/// The result of one event on one route.
#[derive(Clone, Debug)]
pub struct Row {
    pub event: Event,
    /// Whether the primary's host held the VIP; `None` without a VIP.
    pub has_vip: Option<bool>,
    pub route: Route,
    pub outage: Duration,
    pub cells: Vec<Cell>,
}

impl Row {
    fn longest_stall(&self) -> Stall {
        let stalls = self.cells.iter().map(|cell| cell.stall);
        stalls.max().unwrap_or(Stall::Hang)
    }

    /// Keeps the worse of each figure.
    fn merge(&mut self, other: &Row) {
        self.outage = self.outage.max(other.outage);
        for (cell, other) in self.cells.iter_mut().zip(&other.cells) {
            cell.errors = cell.errors.max(other.errors);
            cell.stall = cell.stall.max(other.stall);
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_vip = self.has_vip.map_or("", |it| if it { "yes" } else { "no" });
        let (event, route) = (self.event.name(), self.route.name());
        write!(
            f,
            "| {event} | {route} | {has_vip} | {:.2} s |",
            self.outage.as_secs_f64()
        )?;
        for cell in &self.cells {
            write!(f, " {cell} |")?;
        }
        write!(
            f,
            " {} |",
            ratio(self.longest_stall(), Stall::Ended(self.outage))
        )
    }
}

fn ratio(dividend: Stall, divisor: Stall) -> String {
    match (dividend, divisor) {
        (Stall::Ended(a), Stall::Ended(b)) => format!("{:.1}", a.div_duration_f64(b)),
        _ => "hang".to_owned(),
    }
}

/// The results so far.
#[derive(Default)]
pub struct Report {
    /// PostgreSQL's version.
    pub server: String,
    /// The result of each round.
    rows: BTreeMap<(Event, Route, Option<bool>), Vec<Row>>,
    costs: Vec<String>,
}

impl Report {
    pub fn add_row(&mut self, row: Row, observed: &[Observed]) {
        if self.rows.is_empty() {
            println!("{}", event_columns());
        }
        println!("{row}");
        print_errors(observed);
        let entry = self.rows.entry((row.event, row.route, row.has_vip));
        entry.or_default().push(row);
    }

    pub fn add_cost(&mut self, line: String) {
        if self.costs.is_empty() {
            println!("{COST_HEADER}");
        }
        println!("{line}");
        self.costs.push(line);
    }

    pub fn text(&self, arguments: &Arguments) -> String {
        let machine = benchmarks::machine_with_server("four Debian 13 hosts", &self.server);
        let mut text = format!(
            "{HEADING}\n`cargo xtask bench applications`, by [this method](testing.md#application-benchmark). {machine}.\n"
        );
        if !self.rows.is_empty() {
            text += &format!(
                "\nThe paths \"VIP\" and \"application host\" use transaction pooling. A row covers those of the {} rounds in which the VIP was placed as shown. The outage and a driver's cell, its errors / its longest stall, are\n\
                 the worst of these rounds, and \"Stall ÷ outage\" divides the worst by the worst. The last two columns use the median of each round's longest\n\
                 stall; of two rounds, the longer. A driver hangs if it has not recovered {} s after the servers.\n\n\
                 {} Median stall | Patroni ÷ Matriarch |\n|---|---|---|{}\n",
                arguments.rounds,
                arguments.hang_after,
                event_columns(),
                "--:|".repeat(DRIVERS.len() + 4),
            );
            for rounds in self.rows.values() {
                let mut worst = rounds[0].clone();
                rounds.iter().for_each(|round| worst.merge(round));
                text += &format!("{worst} {} |\n", self.compare(rounds));
            }
        }
        if !self.costs.is_empty() {
            text += &format!(
                "\nThe cost of transaction pooling: medians of {} pairs of {} s runs at scale {SCALE}, with the range of the ratios.\n\n{COST_HEADER}\n{}\n",
                arguments.pairs,
                arguments.seconds,
                self.costs.join("\n"),
            );
        }
        text
    }

    /// The median stall, and for Matriarch its ratio to Patroni's.
    fn compare(&self, rounds: &[Row]) -> String {
        let (row, stall) = (&rounds[0], median_stall(rounds));
        let patroni = self.rows.get(&(row.event, Route::Haproxy, None));
        let patroni = patroni.filter(|_| row.route != Route::Haproxy);
        let ratio = patroni.map(|patroni| ratio(median_stall(patroni), stall));
        format!("{stall} | {}", ratio.unwrap_or_default())
    }
}

/// With an even number of rounds, the longer of the middle two.
fn median_stall(rounds: &[Row]) -> Stall {
    let mut stalls: Vec<Stall> = rounds.iter().map(Row::longest_stall).collect();
    stalls.sort();
    stalls[stalls.len() / 2]
}

fn event_columns() -> String {
    let drivers = DRIVERS.join(" | ");
    format!(
        "| Event | Path | VIP on the primary's host | Server's outage | {drivers} | Stall ÷ outage |"
    )
}

/// Prints each distinct error of each driver, with its count.
pub fn print_errors(observed: &[Observed]) {
    for Observed { driver, errors, .. } in observed {
        let mut counts = BTreeMap::new();
        for error in errors {
            *counts.entry(error).or_insert(0) += 1;
        }
        for (error, count) in counts {
            println!("    {driver}, {count} × {error:.200}");
        }
    }
}

/// Replaces the section of the benchmarks page.
pub fn write(text: &str) -> Result<()> {
    benchmarks::write_section(HEADING, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hang_in_any_round_never_becomes_a_number() {
        let row = |stall| Row {
            event: Event::Silent,
            has_vip: Some(true),
            route: Route::Vip,
            outage: Duration::from_secs(4),
            cells: vec![Cell { errors: 1, stall }],
        };
        let mut worst = row(Stall::Hang);
        worst.merge(&row(Stall::Ended(Duration::from_secs(90))));
        assert!(worst.to_string().ends_with("| 1 / **hangs** | hang |"));
    }
}
