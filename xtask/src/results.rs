//! The record of which tests have passed on which sources: a file of JSON lines outside the repository.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::nextest::Outcome;
use crate::run::{capture_stdout, repository};
use crate::{dist, tools};

/// No cluster test reads these pages, and some hold the results of such tests.
const PROSE: [&str; 4] = [
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "docs/internals/",
];

/// Digests of the working tree, committed or not, and of any other binaries under test.
#[derive(Debug, PartialEq)]
pub struct Sources {
    /// For the linters and the unprivileged tests.
    pub all: String,
    /// For everything else: without [`PROSE`].
    pub code: String,
}

impl Sources {
    /// Reads the repository.
    pub fn read() -> Result<Sources> {
        Sources::of(&repository(), dist::other_binaries().as_deref())
    }

    /// Like [`Self::read`], for a long run, which builds its own binaries.
    pub fn of_long_run() -> Result<Sources> {
        Sources::of(&repository(), None)
    }

    fn of(tree: &Path, binaries: Option<&Path>) -> Result<Sources> {
        let listed = git(tree, "ls-files -z --cached --others --exclude-standard")?;
        let names = listed.split_terminator('\0');
        let mut files: BTreeMap<_, _> = names.map(|name| (name, tree.join(name))).collect();
        if let Some(folder) = binaries {
            files.extend(
                tools::PROGRAMS
                    .iter()
                    .map(|name| (*name, folder.join(name))),
            );
        }
        let (mut all, mut code) = (DefaultHasher::new(), DefaultHasher::new());
        for (name, path) in files.into_iter().filter(|(_, path)| path.is_file()) {
            let content =
                fs::read(&path).with_context(|| format!("could not read {}", path.display()))?;
            let is_prose = PROSE.iter().any(|page| name.starts_with(page));
            (name, content).hash(if is_prose { &mut all } else { &mut code });
        }
        code.finish().hash(&mut all);
        let [all, code] = [all, code].map(|hasher| format!("{:016x}", hasher.finish()));
        Ok(Sources { all, code })
    }
}

fn git(tree: &Path, arguments: &str) -> Result<String> {
    let mut git = Command::new("git");
    git.args(arguments.split(' ')).current_dir(tree);
    capture_stdout(git)
}

/// What is known of a test, from the most urgent to run to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// Its latest run failed.
    Failed,
    /// It has never run.
    New,
    /// It passed on other sources, in this batch of the record.
    Outdated(usize),
    /// Its latest run on the current sources passed.
    Passed,
}

impl State {
    /// The word for it in a report.
    pub fn label(self) -> &'static str {
        match self {
            State::Failed => "failed",
            State::New => "never run",
            State::Outdated(_) => "outdated",
            State::Passed => "passed",
        }
    }
}

struct Run {
    batch: usize,
    sources: String,
    has_passed: bool,
    seconds: f64,
}

/// Every recorded run of each test, oldest first.
#[derive(Default)]
pub struct Results(BTreeMap<String, Vec<Run>>);

/// The record's file.
pub fn file() -> Result<PathBuf> {
    let variable = |name| {
        std::env::var_os(name)
            .filter(|it| !it.is_empty())
            .map(PathBuf::from)
    };
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    let default = state.map(|folder| folder.join("matriarch/test-results.jsonl"));
    let file = variable("MATRIARCH_RESULTS").or(default);
    file.context("set HOME or MATRIARCH_RESULTS")
}

impl Results {
    /// Reads a record. The tests of a damaged line count as not run.
    pub fn read(file: &Path) -> Result<Results> {
        let bytes = match fs::read(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            other => other.with_context(|| format!("could not read {}", file.display()))?,
        };
        let (mut results, mut batch) = (Results::default(), 0);
        for (number, line) in (1..).zip(String::from_utf8_lossy(&bytes).lines()) {
            if line.is_empty() {
                batch += 1;
            } else if results.add(batch, line).is_none() {
                eprintln!("xtask: ignoring line {number} of {}", file.display());
            }
        }
        Ok(results)
    }

    fn add(&mut self, batch: usize, line: &str) -> Option<()> {
        let line: Value = serde_json::from_str(line).ok()?;
        let run = Run {
            batch,
            sources: line["sources"].as_str()?.to_owned(),
            has_passed: line["passed"].as_bool()?,
            seconds: line["seconds"].as_f64()?,
        };
        let test = line["test"].as_str()?.to_owned();
        self.0.entry(test).or_default().push(run);
        Some(())
    }

    fn newest_first(&self, test: &str) -> impl Iterator<Item = &Run> {
        self.0.get(test).into_iter().flatten().rev()
    }

    /// The state of a test, given the digest of the current sources.
    pub fn state(&self, test: &str, sources: &str) -> State {
        let current = self.newest_first(test).find(|run| run.sources == sources);
        match current.or_else(|| self.newest_first(test).next()) {
            None => State::New,
            Some(run) if !run.has_passed => State::Failed,
            Some(run) if run.sources == sources => State::Passed,
            Some(run) => State::Outdated(run.batch),
        }
    }

    /// The duration of a test's latest pass.
    pub fn seconds(&self, test: &str) -> Option<f64> {
        let passed = self.newest_first(test).find(|run| run.has_passed);
        passed.map(|run| run.seconds)
    }
}

/// Adds a batch of outcomes, each with the digest of its sources.
pub fn append(file: &Path, outcomes: &[(&Outcome, &str)]) -> Result<()> {
    let commit = git(&repository(), "describe --always --dirty").ok();
    // The empty line separates batches, and ends a line that a crash has cut short.
    let mut text = "\n".to_owned();
    for (outcome, sources) in outcomes {
        let line = json!({
            "test": outcome.test,
            "passed": outcome.has_passed,
            "seconds": outcome.seconds,
            "sources": sources,
            "commit": commit.as_deref().map(str::trim),
        });
        text += &format!("{line}\n");
    }
    let write = || {
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut file = File::options().create(true).append(true).open(file)?;
        file.write_all(text.as_bytes())
    };
    write().with_context(|| format!("could not write {}", file.display()))
}

/// Records the long runs that are due before a release.
pub struct LongRun {
    sources: Sources,
    began: Instant,
}

impl LongRun {
    /// Call this before the code is compiled.
    pub fn begin() -> Result<LongRun> {
        let (sources, began) = (Sources::of_long_run()?, Instant::now());
        Ok(LongRun { sources, began })
    }

    /// Records the result of `cargo xtask COMMAND`.
    pub fn record(&mut self, command: &str, has_passed: bool) -> Result<()> {
        if Sources::of_long_run()?.code != self.sources.code {
            eprintln!("xtask: the sources have changed, so this run does not count for a release");
            return Ok(());
        }
        let began = std::mem::replace(&mut self.began, Instant::now());
        let outcome = Outcome {
            test: command.to_owned(),
            has_passed,
            seconds: began.elapsed().as_secs_f64(),
        };
        append(&file()?, &[(&outcome, &self.sources.code)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_run_on_the_same_sources_counts_also_after_a_torn_write() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("new/results");
        let state = |sources| Results::read(&file).unwrap().state("t", sources);
        let add = |has_passed, sources| {
            let (test, seconds) = ("t".to_owned(), 1.0);
            append(
                &file,
                &[(
                    &Outcome {
                        test,
                        has_passed,
                        seconds,
                    },
                    sources,
                )],
            )
            .unwrap();
        };
        assert_eq!(state("a"), State::New);
        add(true, "a");
        assert_eq!(["a", "b"].map(state), [State::Passed, State::Outdated(1)]);
        add(false, "b");
        assert_eq!(
            ["a", "b", "c"].map(state),
            [State::Passed, State::Failed, State::Failed]
        );
        fs::write(&file, fs::read_to_string(&file).unwrap() + "{\"test").unwrap();
        add(false, "a");
        assert_eq!(state("a"), State::Failed);
    }

    #[test]
    fn the_digests_follow_the_content_and_not_its_state_in_git() {
        let (folder, binaries) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let tree = folder.path();
        git(tree, "init").unwrap();
        let after = |name, text| {
            fs::write(tree.join(name), text).unwrap();
            Sources::of(tree, None).unwrap()
        };
        let first = after("lib.rs", "1");
        git(tree, "add .").unwrap();
        let edited = after("lib.rs", "2");
        assert!(edited.code != first.code && edited.all != first.all);
        assert_eq!(after("lib.rs", "1"), first);
        let prose = after("CHANGELOG.md", "new");
        assert!(prose.code == first.code && prose.all != first.all);
        fs::write(binaries.path().join("clusterd"), "other").unwrap();
        assert_ne!(
            Sources::of(tree, Some(binaries.path())).unwrap().code,
            first.code
        );
    }
}
