//! Reports the mutation test results on the console and in target/verification.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::known::KNOWN;
use super::list::{Component, ROWS, Row};
use crate::run::repository;

/// The generated page.
const PAGE: &str = "target/verification/mutants.md";

/// The outcome of testing a mutant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The test detected the mutant.
    Killed,
    /// The test did not detect the mutant: either coverage is missing or another rule masks it.
    Survived,
    /// The test failed for another reason, or also fails without the mutant.
    Unclear,
}

/// The result for one mutant.
pub struct MutantResult {
    /// The mutant and its test.
    pub row: Row,
    /// The outcome.
    pub outcome: Outcome,
    /// The seed that exposed the mutant, for randomized tests.
    pub seed: Option<u64>,
    /// The elapsed time, including the control run.
    pub elapsed: Duration,
    /// The path of the test's log.
    pub log: PathBuf,
}

impl MutantResult {
    /// Saves the result next to the log, for the generated page.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self) -> Result<()> {
        let seed = self
            .seed
            .map_or_else(|| "-".to_owned(), |seed| seed.to_string());
        let text = format!(
            "{:?} {seed} {:.0}",
            self.outcome,
            self.elapsed.as_secs_f64().ceil()
        );
        std::fs::write(self.log.with_extension("result"), text)
            .context("could not save the mutant's result")
    }

    /// The command that reproduces the result.
    fn repeat_command(&self) -> String {
        let seed = self
            .seed
            .map_or_else(String::new, |seed| format!(" --seed {seed}"));
        format!("cargo xtask mutants --only {}{seed}", self.row.mutant)
    }
}

/// The test's name without its module path.
fn test_name(row: &Row) -> &'static str {
    row.test.rsplit("::").next().unwrap_or_default()
}

impl fmt::Display for MutantResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mutant, component) = (self.row.mutant, self.row.component.as_str());
        let seconds = self.elapsed.as_secs_f64();
        write!(
            f,
            "{:?} {mutant} ({component}): {} {seconds:.1} s",
            self.outcome,
            test_name(&self.row)
        )?;
        match self.outcome {
            Outcome::Killed => write!(f, "; repeat: {}", self.repeat_command()),
            Outcome::Survived | Outcome::Unclear => write!(f, "; see {}", self.log.display()),
        }
    }
}

/// Parses the seed from a line such as "X is caught by seed 12 of sync".
pub fn seed_of(line: &str) -> Option<u64> {
    let (_, rest) = line.split_once(" by seed ")?;
    rest.split(' ').next()?.parse().ok()
}

/// Formats the totals.
pub fn summary(lines: &[MutantResult]) -> String {
    let count = |outcome: Outcome| lines.iter().filter(|line| line.outcome == outcome).count();
    format!(
        "{} mutants killed, {} survived, {} unclear",
        count(Outcome::Killed),
        count(Outcome::Survived),
        count(Outcome::Unclear)
    )
}

/// Writes the page from the latest saved result of each mutant.
///
/// # Errors
/// A result is invalid, or the page cannot be written.
pub fn write(logs: &Path) -> Result<()> {
    let mut text = String::from(
        "# Mutants\n\n\
         Each mutant disables one safety rule, and a test must detect it. `cargo xtask mutants --write` runs all mutants,\n\
         writes this page, and fails if one survives. `cargo xtask mutants --only NAME` runs one mutant; add `--seed N` to\n\
         start at that seed. See docs/internals/testing.md for details. Times were measured on a busy machine\n\
         and include the control run.\n",
    );
    for component in Component::ALL {
        text += &section(component, logs)?;
    }
    text += "\n## Known bugs\n\nBugs of other cluster managers, and plausible misreadings of the \
     design.\n\n| bug | mutants |\n|---|---|\n";
    for (mistake, mutants) in KNOWN {
        let names: Vec<String> = mutants.iter().map(|name| format!("`{name}`")).collect();
        text += &format!("| {mistake} | {} |\n", names.join(", "));
    }
    let page = repository().join(PAGE);
    std::fs::create_dir_all(page.with_file_name("")).context(PAGE)?;
    std::fs::write(page, text).context(PAGE)
}

fn section(component: Component, logs: &Path) -> Result<String> {
    let title = match component {
        Component::Programs => "Daemon and guard binaries",
        Component::Schedules => "Core, in simulated clusters",
        Component::Lease => "Lease model, exhaustive search",
        Component::Durability => "Durability model, exhaustive search",
    };
    let mut text = format!(
        "\n## {title}\n\n| mutant | bug | result | caught by | seed | seconds \
         |\n|---|---|---|---|---|---|\n"
    );
    for (name, description) in component.mutants()? {
        let is_match = |row: &&Row| row.component == component && row.mutant == name;
        let row = ROWS.iter().find(is_match);
        let row = row.with_context(|| format!("no test for {name}"))?;
        let saved = std::fs::read_to_string(row.log(logs).with_extension("result"));
        let saved = saved.unwrap_or_else(|_| "not-run - -".to_owned());
        let [outcome, seed, seconds] = saved.split(' ').collect::<Vec<_>>()[..] else {
            bail!("invalid saved result for {name}: {saved}");
        };
        let (outcome, test) = (outcome.to_lowercase(), test_name(row));
        text +=
            &format!("| `{name}` | {description} | {outcome} | `{test}` | {seed} | {seconds} |\n");
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::seed_of;

    #[test]
    fn seed_is_parsed_from_simulation_output() {
        let line = "DiskLies is caught by seed 17 of sync: S5: a write is lost";
        assert_eq!(seed_of(line), Some(17));
        assert_eq!(seed_of("GrantReused is caught in 9 steps: not so: x"), None);
    }
}
