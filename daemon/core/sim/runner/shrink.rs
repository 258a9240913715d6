//! Minimizes a failing schedule while it still violates the same property, and writes it as a
//! transcript.
//!
//! Removing a fault changes all later random draws, so each candidate is tried with several seeds.
//! The faults matter, not the delays of individual messages.

use std::path::{Path, PathBuf};

use crate::faults::CALM;
use crate::faults::mutant::Mutant;
use crate::runner::kinds::Kind;
use crate::runner::schedules::{Script, run};
use crate::runner::transcripts::replay;
use crate::world::network::{MS, Micros, SECOND};

/// Number of seeds per candidate.
const SEEDS: u64 = 6;

/// Maximum number of runs, which takes a few seconds.
const MAX_RUNS: u32 = 3000;

/// Extracts the property code from a violation such as `at 12.3 s: S5: …`.
pub fn property(violation: &str) -> &str {
    let text = violation
        .split_once(" s: ")
        .map_or(violation, |parts| parts.1);
    text.split_once(':').map_or(text, |parts| parts.0)
}

struct Shrinker {
    /// The smallest failing script so far.
    best: Script,
    property: String,
    played: u32,
}

impl Shrinker {
    /// Keeps `smaller` as the best script if it violates the same property.
    fn try_candidate(&mut self, smaller: Script) -> bool {
        if smaller == self.best {
            return false;
        }
        let own = smaller.header.seed;
        let others = (1..SEEDS).map(Some);
        for seed in [own].into_iter().chain(others) {
            if self.played >= MAX_RUNS {
                return false;
            }
            self.played += 1;
            let mut tried = smaller.clone();
            tried.header.seed = seed;
            if self.is_broken_by(&mut tried) {
                self.best = tried;
                return true;
            }
        }
        false
    }

    /// Plays the script and truncates it after the violation.
    fn is_broken_by(&self, script: &mut Script) -> bool {
        let outcome = script.play(false);
        let first = outcome.violations.first();
        if first.is_none_or(|first| property(first) != self.property) {
            return false;
        }
        // A violation during recovery needs the whole script.
        if let Some(ended) = outcome.broken_after {
            script.faults.retain(|(at, _)| *at <= ended);
            script.ends = Some(ended);
        }
        true
    }

    /// Removes halves, then quarters, then single faults.
    fn fewer_faults(&mut self) {
        let mut size = self.best.faults.len().div_ceil(2);
        while size > 0 {
            let mut from = 0;
            while from < self.best.faults.len() {
                let mut smaller = self.best.clone();
                let until = (from + size).min(smaller.faults.len());
                smaller.faults.drain(from..until);
                if !self.try_candidate(smaller) {
                    from += size;
                }
            }
            size = if size == 1 { 0 } else { size.div_ceil(2) };
        }
    }

    /// Shortens the intervals between faults, then rounds them.
    fn shorter(&mut self) {
        for index in 0..self.best.faults.len() {
            for divisor in [8, 2] {
                let before = index
                    .checked_sub(1)
                    .map_or(0, |previous| self.best.faults[previous].0);
                let Some(gap) = self.best.faults.get(index).map(|(at, _)| at - before) else {
                    break;
                };
                self.move_earlier(index, gap - gap / divisor);
            }
        }
        let mut round = self.best.clone();
        let to = |time: Micros| time.div_ceil(100 * MS) * 100 * MS;
        for (at, fault) in &mut round.faults {
            *at = to(*at);
            fault.lasts = fault.lasts.map(to);
        }
        round.ends = round.ends.map(|end| to(end) + SECOND);
        self.try_candidate(round);
    }

    /// Moves this fault and all later ones earlier.
    fn move_earlier(&mut self, index: usize, by: Micros) {
        let mut smaller = self.best.clone();
        for (at, _) in &mut smaller.faults[index..] {
            *at -= by;
        }
        self.try_candidate(smaller);
    }

    /// Removes background conditions and simplifies the cluster.
    fn simplify(&mut self) {
        let changes: [fn(&mut Script); 8] = [
            |script| script.plan = CALM,
            |script| script.plan.apply_lag = 0,
            |script| script.plan.damage = 0,
            |script| script.header.setup.with_data = 0,
            |script| script.header.setup.zones.clear(),
            |script| script.header.setup.tags.clear(),
            |script| script.starts_healthy = true,
            |script| {
                script
                    .faults
                    .iter_mut()
                    .for_each(|(_, fault)| fault.lasts = None)
            },
        ];
        for change in changes {
            let mut smaller = self.best.clone();
            change(&mut smaller);
            self.try_candidate(smaller);
        }
    }
}

/// Returns the smallest script found that violates the same property as `script`.
pub fn shrink(script: &Script, violation: &str) -> Script {
    let mut shrinker = Shrinker {
        best: script.clone(),
        property: property(violation).to_owned(),
        played: 0,
    };
    let mut whole = script.clone();
    if shrinker.is_broken_by(&mut whole) {
        shrinker.best = whole;
    }
    loop {
        let before = shrinker.best.clone();
        shrinker.fewer_faults();
        shrinker.simplify();
        shrinker.shorter();
        if shrinker.best == before || shrinker.played >= MAX_RUNS {
            return shrinker.best;
        }
    }
}

/// Returns the script as a transcript, with its output.
pub fn transcript(script: &Script) -> String {
    let violations = script.play(false).violations;
    let violation = violations.first().map_or("no violation", String::as_str);
    replay(&format!("# {violation}\n{}\n----\n", script.text())).0
}

/// Minimizes a schedule, writes it to a temporary directory and returns the path.
pub fn write_transcript(script: &Script, violation: &str, name: &str) -> std::io::Result<PathBuf> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("schedules");
    std::fs::create_dir_all(&directory)?;
    let path = directory.join(format!("{name}.txt"));
    std::fs::write(&path, transcript(&shrink(script, violation)))?;
    Ok(path)
}

/// A failing schedule shrinks to a few lines that fail in the same way on replay.
#[test]
fn failing_schedule_shrinks_and_still_fails_on_replay() {
    let mutant = Mutant::GuardNeverKills;
    let mut failing = (1..).map(|seed| run(Kind::ASYNC, seed, mutant, false));
    let failing = failing.find(|outcome| !outcome.violations.is_empty());
    let failing = failing.expect("some seed fails");
    let small = shrink(&failing.script, &failing.violations[0]);
    let text = transcript(&small);
    let (output, violations) = replay(&text);
    println!(
        "{} faults reduced to {}\n{text}",
        failing.script.faults.len(),
        small.faults.len()
    );
    assert_eq!(output, text, "the replay must match the transcript");
    assert_eq!(
        violations.first().map(|violation| property(violation)),
        Some(property(&failing.violations[0]))
    );
    assert!(small.faults.len() <= 3, "{text}");
}

/// Every schedule can be recorded and replays identically.
#[test]
fn recorded_schedule_replays_identically() {
    for seed in 1..=40 {
        for kind in Kind::read("all") {
            let original = run(kind, seed, Mutant::None, false);
            assert_eq!(
                original.script.play(false).digest,
                original.digest,
                "{seed}"
            );
            let (_, violations) = replay(&original.script.text());
            assert_eq!(
                violations,
                original.violations,
                "{}",
                original.script.text()
            );
        }
    }
}
