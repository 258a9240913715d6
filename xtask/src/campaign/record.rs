//! The record of all campaign runs, and the pages generated from it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use super::page;
use super::profiles::PROFILES;
use crate::run::repository;

/// One JSON object per run.
const RECORD: &str = "target/verification/campaigns.jsonl";
/// The generated Markdown summary.
const PAGE: &str = "target/verification/campaigns.md";
/// The generated HTML summary, with charts.
const HTML: &str = "target/verification/campaigns.html";

/// The recorded runs, oldest first.
#[derive(Debug, Default)]
pub struct Record {
    runs: Vec<Value>,
}

impl Record {
    /// Reads the record.
    ///
    /// # Errors
    /// A line is not valid JSON.
    pub fn read() -> Result<Self> {
        let text = std::fs::read_to_string(repository().join(RECORD)).unwrap_or_default();
        let runs: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
        let runs = runs.context(RECORD)?;
        Ok(Self { runs })
    }

    /// Adds a run, and writes the record and the pages.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn add(&mut self, run: Value) -> Result<()> {
        self.runs.push(run);
        let lines: Vec<String> = self.runs.iter().map(Value::to_string).collect();
        write(RECORD, &(lines.join("\n") + "\n"))?;
        write(PAGE, &self.page())?;
        write(HTML, &page::html(&self.runs))
    }

    /// The highest seed of a profile, or 0 if it has not run.
    pub fn last_seed(&self, profile: &str) -> u64 {
        let runs = self.runs.iter().filter(|run| run["profile"] == profile);
        let seeds = runs.filter_map(|run| run["seed"].as_u64());
        seeds.max().unwrap_or(0)
    }

    fn page(&self) -> String {
        let mut text = String::from(
            "# Campaigns\n\n\
             This page summarizes the runs of `cargo xtask campaign`, which injects faults into real clusters under load.\n\
             Each run uses a new seed, and adds a line to\n\
             [campaigns.jsonl](campaigns.jsonl). `cargo xtask campaign --only NAME` runs one profile. Each run's report ends\n\
             with the command that reproduces it. For the faults and checks, see jepsen/README.md.\n\
             campaigns.html shows these results with charts, and one-run.html shows one run in full. Both work offline.\n",
        );
        text += &self.table();
        text += &self.coverage();
        text += &self.failures();
        text
    }

    fn table(&self) -> String {
        let mut text = String::from(
            "\n| profile | runs | minutes | faults | primary changes | acknowledged rows | \
             missing | two primaries (ms) | longest write outage (s) | result |\n|---|---|---|---|---|---|---|---|---|---|\n",
        );
        let mut all = Totals::default();
        for name in PROFILES.iter().map(|profile| profile.name) {
            let runs = self.runs.iter().filter(|run| run["profile"] == name);
            let sums = runs.fold(Totals::default(), Totals::with);
            if sums.runs > 0 {
                let _ = writeln!(text, "| `{name}` | {sums} |");
                all = all.and(sums);
            }
        }
        let _ = writeln!(text, "| all | {all} |");
        text
    }

    /// Lists each kind of fault with the number of runs in which it occurred.
    fn coverage(&self) -> String {
        let mut kinds: BTreeMap<&str, u32> = BTreeMap::new();
        let all = self.runs.iter().flat_map(|run| run["kinds"].as_array());
        for kind in all.flatten().filter_map(Value::as_str) {
            *kinds.entry(kind).or_default() += 1;
        }
        let items: Vec<String> = kinds
            .iter()
            .map(|(kind, runs)| format!("{kind} {runs}"))
            .collect();
        format!(
            "\n## Fault coverage\n\n{} kinds of fault, each with the number of runs in which \
             it occurred: {}.\n",
            kinds.len(),
            items.join(", ")
        )
    }

    /// Lists the failed runs with their commands.
    fn failures(&self) -> String {
        let bad: Vec<&Value> = self
            .runs
            .iter()
            .filter(|entry| entry["good"] != true)
            .collect();
        if bad.is_empty() {
            return "\nNo run failed.\n".to_owned();
        }
        let mut text = String::from("\n## Failed runs\n\n");
        for run in bad {
            let field = |key: &str| run[key].as_str().unwrap_or_default().to_owned();
            let _ = writeln!(
                text,
                "* `{}`, on {}: {}",
                field("repeat"),
                field("commit"),
                field("why")
            );
        }
        text
    }
}

/// Totals over several runs.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    runs: u64,
    seconds: u64,
    faults: u64,
    changes: u64,
    rows: u64,
    missing: u64,
    overlap: u64,
    outage: f64,
    bad: u64,
}

impl Totals {
    fn with(self, run: &Value) -> Self {
        let number = |key: &str| run[key].as_u64().unwrap_or_default();
        self.and(Self {
            runs: 1,
            seconds: number("seconds"),
            faults: number("faults"),
            changes: number("changes_of_primary"),
            rows: number("rows"),
            missing: number("missing"),
            overlap: number("two_primaries_ms"),
            outage: run["longest_outage_s"].as_f64().unwrap_or_default(),
            bad: u64::from(run["good"] != true),
        })
    }

    fn and(self, other: Self) -> Self {
        Self {
            runs: self.runs + other.runs,
            seconds: self.seconds + other.seconds,
            faults: self.faults + other.faults,
            changes: self.changes + other.changes,
            rows: self.rows + other.rows,
            missing: self.missing + other.missing,
            overlap: self.overlap.max(other.overlap),
            outage: self.outage.max(other.outage),
            bad: self.bad + other.bad,
        }
    }
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            runs,
            faults,
            changes,
            rows,
            missing,
            overlap,
            outage,
            ..
        } = self;
        let minutes = self.seconds / 60;
        let verdict = match self.bad {
            0 => "good".to_owned(),
            bad => format!("**{bad} failed**"),
        };
        write!(
            f,
            "{runs} | {minutes} | {faults} | {changes} | {rows} | {missing} | {overlap} | {outage:.1} | {verdict}"
        )
    }
}

fn write(file: &str, text: &str) -> Result<()> {
    let path = repository().join(file);
    std::fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))
        .context("could not create target/verification")?;
    std::fs::write(path, text).with_context(|| format!("could not write {file}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn failed_run_is_counted_and_listed_with_its_command() {
        let run = |good: bool, seed: u64| {
            json!({"profile": "sync", "seed": seed, "seconds": 120, "rows": 5, "good": good,
                   "repeat": "cargo xtask chaos --seed 9", "commit": "abc", "why": "set"})
        };
        let record = Record {
            runs: vec![run(true, 8), run(false, 9)],
        };
        assert_eq!(record.last_seed("sync"), 9);
        let page = record.page();
        assert!(page.contains("| `sync` | 2 | 4 |"), "{page}");
        assert!(page.contains("**1 failed**") && page.contains("--seed 9`, on abc: set"));
    }
}
