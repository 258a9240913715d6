//! Recorded cases in `cases/*.txt`: commands, then `----`, then the expected output.
//! `UPDATE_CASES=1` rewrites the output, and finds another seed for a case that no longer meets its
//! [`expectations`]; review the diff.
//!
//! A case runs in the same world as the random schedules, with a fixed seed and no other faults.

use std::path::{Path, PathBuf};

use cluster_core::{Command, Lsn};

use crate::runner::expectations;
use crate::runner::schedules::heal;
use crate::runner::syntax::{Header, read_fault, read_plan, time};
use crate::world::World;
use crate::world::network::{MS, SECOND};
use crate::world::postgres::Process;

/// Number of seeds that are tried for a case that no longer meets its expectations.
const SEEDS: u64 = 2000;

/// A running case.
struct Case {
    world: World,
    shown: usize,
}

impl Case {
    fn new(words: &[&str]) -> Case {
        let header = Header::read(words);
        let header = header.unwrap_or_else(|| panic!("invalid cluster line: {words:?}"));
        let world = header.world(true);
        Case { world, shown: 0 }
    }

    fn node(&self, name: &str) -> usize {
        self.world
            .names
            .iter()
            .position(|known| known.as_str() == name)
            .unwrap_or_else(|| panic!("there is no member {name} in this case"))
    }

    fn run(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let Some(fault) = read_fault(&words, &self.world.names) {
            self.world.inject_fault(&fault);
            return;
        }
        let member = || words.get(1).map(|name| self.node(name)).unwrap_or_default();
        match words[0] {
            "advance" => {
                let length = time(words[1]).expect("seconds");
                self.world.run_until(self.world.now + length);
            }
            "until-well" => {
                self.world.must_become_healthy();
                self.world.run_until(self.world.now + SECOND);
                self.shown = self.trace().len();
            }
            "well" => {
                self.world.must_become_healthy();
                self.shown = self.trace().len();
            }
            "heals" => heal(&mut self.world),
            "conditions" => {
                read_plan(&mut self.world.plan, &words[1..]).expect("conditions");
            }
            "host-back" => self.world.start_host(member()),
            "host-thawed" => self.world.thaw(member(), true),
            "daemon-back" => self.world.start_daemon(member()),
            "lower" => {
                let node = member();
                self.world.wants_lower(node);
            }
            "heal" => self.world.network.heal(),
            "resume" => {
                let by = "operator".to_owned();
                self.world.operator(Command::Resume { by });
            }
            "writes" => self.world.plan.writes = words[1].parse().expect("a number"),
            "ahead" => {
                let bytes: u64 = words[2].parse().expect("bytes");
                let node = member();
                if let Some(data) = &mut self.world.nodes[node].postgres.data {
                    data.end = Lsn(data.end.0 + bytes);
                }
            }
            "promoted-by-hand" => self.promote_manually(member()),
            "promoted-unseen" => self.promote_unseen(member()),
            other => panic!("unknown transcript command `{other}`"),
        }
    }

    /// Shows the daemon's verdict after a `pg_ctl promote` without a grant, which no schedule does.
    fn promote_manually(&mut self, node: usize) {
        let observation = self.world.observe(node);
        let mut postgres = self.world.nodes[node].postgres.clone();
        if let Some(data) = &mut postgres.data {
            let timeline = data.timeline().next();
            data.history.push((timeline, data.end));
        }
        postgres.process = Process::Writable(crate::world::postgres::Writable {
            fork: Lsn::ZERO,
            is_open: false,
        });
        let status = postgres.status(self.world.now, &self.world.names);
        let observation = crate::world::member::Observation {
            postgres: status,
            ..observation
        };
        let verdict = cluster_core::decide_member(&self.world.view(node, &observation));
        let text = crate::world::actions::describe_action(&verdict.action);
        self.world.trace_member(node, || {
            format!("would do: {text} [{}]", verdict.reason.code())
        });
    }

    /// Simulates a manual promotion while the daemon was down, followed by a host crash.
    fn promote_unseen(&mut self, node: usize) {
        let host = &mut self.world.nodes[node].postgres;
        assert!(
            !host.runs(),
            "the host must be down before `promoted-unseen`"
        );
        if let Some(data) = &mut host.data {
            data.history.push((data.timeline().next(), data.end));
            data.redo = data.end;
            data.end = Lsn(data.end.0 + 5000);
            data.was_in_recovery = false;
            data.ended_clean = false;
            data.has_signal = false;
        }
    }

    fn trace(&self) -> &[String] {
        self.world.trace.as_deref().unwrap_or_default()
    }

    /// Returns the new trace lines and the cluster's status.
    fn take_output(&mut self) -> String {
        let mut output = String::new();
        for line in &self.trace()[self.shown..] {
            // Drop the timestamp, and the lines of members that are only waiting.
            let text = line.get(9..).unwrap_or_default();
            if text.contains(": waits [") {
                continue;
            }
            output.push_str(text);
            output.push('\n');
        }
        output.push_str(&format!("= {}\n", self.status()));
        self.shown = self.trace().len();
        output
    }

    fn status(&self) -> String {
        let state = self.world.log.newest();
        let primary = match self.world.open_primary() {
            Some(node) => format!(
                "{} is primary in epoch {}",
                self.world.names[node],
                state.epoch()
            ),
            None => format!("no primary, epoch {}", state.epoch()),
        };
        let problems = self.world.health_problems();
        let problems: Vec<&str> = problems
            .iter()
            .filter_map(|text| text.split_once(": ").map(|(_, text)| text))
            .collect();
        if problems.is_empty() {
            format!("{primary}, healthy")
        } else {
            format!("{primary}; {}", problems.join("; "))
        }
    }
}

/// Runs a case. Returns the transcript with the current output, and the violations.
pub fn replay(text: &str) -> (String, Vec<String>) {
    let mut case: Option<Case> = None;
    let mut out = String::new();
    let mut in_output = false;
    for line in text.lines() {
        if line == "----" {
            let output = case.as_mut().map(Case::take_output).unwrap_or_default();
            out.push_str("----\n");
            out.push_str(&output);
            in_output = true;
            continue;
        }
        if line.trim().is_empty() {
            in_output = false;
        }
        if in_output {
            continue;
        }
        out.push_str(line);
        out.push('\n');
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.first() {
            None | Some(&"#") => {}
            Some(command) if expectations::is_expectation(command) => {}
            Some(&"cluster") => case = Some(Case::new(&words[1..])),
            Some(_) => case
                .as_mut()
                .expect("a case begins with `cluster`")
                .run(line),
        }
    }
    (
        out,
        case.map(|case| case.world.violations).unwrap_or_default(),
    )
}

fn cases() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("sim/cases");
    let mut found: Vec<PathBuf> = std::fs::read_dir(directory)
        .expect("the cases directory exists")
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .filter(|path| path.extension().is_some_and(|ending| ending == "txt"))
        .collect();
    found.sort();
    found
}

/// Returns the case with another seed.
fn with_seed(text: &str, seed: u64) -> String {
    let mut out = String::new();
    for line in text.lines() {
        if line.starts_with("cluster ") {
            let (setup, seeds): (Vec<&str>, Vec<&str>) = line
                .split_whitespace()
                .partition(|word| !word.starts_with("seed="));
            let implies_quiet = seeds.is_empty() && !setup.contains(&"quiet");
            let quiet = if implies_quiet { " quiet" } else { "" };
            out.push_str(&format!("{}{quiet} seed={seed}", setup.join(" ")));
        } else {
            out.push_str(line);
        }
        out.push('\n');
    }
    out
}

/// Returns the current transcript of the case, with the first seed that meets its expectations: its
/// own, or one from 1 to `seeds`. A violation under any seed that is tried is an error.
fn regenerate(written: &str, seeds: u64) -> Result<String, String> {
    if !expectations::are_stated(written) {
        return Err("the case has no `expect` line".to_owned());
    }
    let others = (1..=seeds).map(|seed| with_seed(written, seed));
    for text in std::iter::once(written.to_owned()).chain(others) {
        let (actual, violations) = replay(&text);
        if !violations.is_empty() {
            let cluster = text.lines().find(|line| line.starts_with("cluster "));
            return Err(format!("{}: {violations:?}", cluster.unwrap_or_default()));
        }
        if expectations::are_met(&actual) {
            return Ok(actual);
        }
    }
    Err(format!(
        "the `expect` and `forbid` lines are not met ({seeds} other seeds tried)"
    ))
}

#[test]
fn every_case_matches_its_transcript() {
    let is_update = std::env::var("UPDATE_CASES").is_ok();
    let cases = cases();
    assert!(cases.len() >= 12, "only {} cases were found", cases.len());
    let mut problems = Vec::new();
    for path in cases {
        let written = std::fs::read_to_string(&path).expect("the case is readable");
        match regenerate(&written, if is_update { SEEDS } else { 0 }) {
            Err(problem) => problems.push(format!("{}: {problem}", path.display())),
            Ok(actual) if actual == written => {}
            Ok(actual) if is_update => std::fs::write(&path, actual).expect("the case is writable"),
            Ok(actual) => {
                let first = actual
                    .lines()
                    .zip(written.lines())
                    .find(|(actual, expected)| actual != expected);
                problems.push(format!("{}: first difference {first:?}", path.display()));
            }
        }
    }
    assert!(
        problems.is_empty(),
        "{}\nafter an intended change, run: UPDATE_CASES=1 cargo test --workspace --test sim case",
        problems.join("\n")
    );
}

#[test]
fn a_case_that_misses_its_situation_is_not_regenerated() {
    let case = "cluster a b c\nuntil-well\nhost-lost a\nadvance 5s\n----\n";
    assert!(regenerate(&format!("expect a: host dies\n{case}"), 0).is_ok());
    assert!(regenerate(&format!("expect b: host dies\n{case}"), 3).is_err());
    assert!(regenerate(case, 0).is_err());
}

#[test]
fn another_seed_keeps_the_background_conditions() {
    let quiet = with_seed("cluster a b\nwell\n", 7);
    assert_eq!(quiet, "cluster a b quiet seed=7\nwell\n");
    assert_eq!(with_seed(&quiet, 8), "cluster a b quiet seed=8\nwell\n");
    assert_eq!(with_seed("cluster a seed=5\n", 7), "cluster a seed=7\n");
    let header = Header::read(&["a", "b", "quiet", "seed=7"]).expect("a valid line");
    assert_eq!((header.is_quiet, header.seed), (true, Some(7)));
    assert_eq!(header.setup.databases, 2);
}

/// A wrong expected output must be detected.
#[test]
fn transcript_mismatch_is_detected() {
    let text = "cluster a b c\nuntil-well\nhost-lost a\nadvance 5s\n----\n= nothing\n";
    assert_ne!(replay(text).0, text);
}

/// The time units are consistent.
const _: () = assert!(SECOND == 1000 * MS);
