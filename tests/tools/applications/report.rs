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
        match self.stall {
            Stall::Ended(time) => write!(f, "{} / {:.1} s", self.errors, time.as_secs_f64()),
            Stall::Hang => write!(f, "{} / **hangs**", self.errors),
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
    rows: BTreeMap<(Event, Route, Option<bool>), Row>,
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
        entry.and_modify(|worst| worst.merge(&row)).or_insert(row);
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
                "\nA driver's cell is its errors / its longest stall. Each figure is the worst of {} round(s). A driver hangs if it has not\n\
                 recovered {} s after the servers. The ratios use the longest stall of all drivers.\n\n\
                 {} Stall, Patroni ÷ Matriarch | Outage, Patroni ÷ Matriarch |\n|---|---|---|{}\n",
                arguments.rounds,
                arguments.hang_after,
                event_columns(),
                "--:|".repeat(DRIVERS.len() + 4),
            );
            for row in self.rows.values() {
                text += &format!("{row} {} |\n", self.compare(row));
            }
        }
        if !self.costs.is_empty() {
            text += &format!(
                "\nThe pooler's cost: medians of {} pairs of {} s runs at scale {SCALE}, with the range of the ratios.\n\n{COST_HEADER}\n{}\n",
                arguments.pairs,
                arguments.seconds,
                self.costs.join("\n"),
            );
        }
        text
    }

    /// The two cells that compare a row of Matriarch with Patroni's.
    fn compare(&self, row: &Row) -> String {
        match self.rows.get(&(row.event, Route::Haproxy, None)) {
            Some(patroni) if row.route != Route::Haproxy => format!(
                "{} | {:.1}",
                ratio(patroni.longest_stall(), row.longest_stall()),
                patroni.outage.div_duration_f64(row.outage)
            ),
            _ => "|".to_owned(),
        }
    }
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
