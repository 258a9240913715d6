//! The report of a run: statistics, verdicts and overall result.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use cluster_tests::History;
use serde_json::{Value, json};

use crate::checker::Verdict;
use crate::coverage::Minimums;
use crate::nemesis::Injection;

/// The results of a run.
#[derive(Debug)]
pub struct Report {
    repeat: String,
    injections: Vec<Injection>,
    /// The outage after each fault; see [`outages`].
    outages: Vec<Duration>,
    rows: usize,
    unknown: usize,
    cancelled: u64,
    epochs: usize,
    changes: usize,
    minimums: Minimums,
    recovery: Duration,
    longest_outage: Duration,
    /// The number of acknowledged rows that were lost.
    pub missing: usize,
    /// The longest time during which two primaries acknowledged writes.
    pub overlap: Duration,
    /// The duration of the fault injection phase.
    pub fault_time: Duration,
    /// A summary of the daemons' peak resource usage.
    pub usage: String,
    /// The successful operations of the least active workload other than `set`, if there is one.
    pub operations: Option<usize>,
    /// Whether a control system is being tested that must show lost rows and split-brain.
    pub must_fail: bool,
    verdicts: Vec<Verdict>,
    violations: Vec<String>,
    notes: Vec<String>,
}

impl Report {
    /// Creates the report of a finished run.
    pub fn new(
        repeat: String,
        injections: Vec<Injection>,
        history: &History,
        recovery: Duration,
        minimums: Minimums,
    ) -> Self {
        let ends = history.rows.first().zip(history.rows.last());
        let outage =
            ends.map(|(first, last)| history.outage(first.acknowledged, last.acknowledged));
        Self {
            repeat,
            outages: outages(&injections, history),
            injections,
            rows: history.rows.len(),
            unknown: history.unknown.len(),
            cancelled: history.cancelled,
            epochs: history.timelines().len(),
            changes: history.changes_of_primary(),
            minimums,
            recovery,
            longest_outage: outage.unwrap_or_default(),
            missing: 0,
            overlap: Duration::ZERO,
            fault_time: Duration::ZERO,
            usage: String::new(),
            operations: None,
            must_fail: false,
            verdicts: Vec::new(),
            violations: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Adds the verdict on a property.
    pub fn add(&mut self, verdict: Verdict) {
        self.verdicts.push(verdict);
    }

    /// The injected faults.
    pub fn injections(&self) -> &[Injection] {
        &self.injections
    }

    /// The injected faults, each with the longest write outage that followed it.
    pub fn outages(&self) -> impl Iterator<Item = (&Injection, Duration)> {
        self.injections.iter().zip(self.outages.iter().copied())
    }

    /// The number of faults on a primary, and the median and the worst of their outages.
    fn primary_outages(&self) -> Option<(usize, Duration, Duration)> {
        let on_primary = self
            .outages()
            .filter(|(fault, _)| fault.was_primary && fault.took_effect());
        let mut outages: Vec<Duration> = on_primary.map(|(_, outage)| outage).collect();
        outages.sort();
        let (count, worst) = (outages.len(), *outages.last()?);
        Some((
            count,
            (outages[(count - 1) / 2] + outages[count / 2]) / 2,
            worst,
        ))
    }

    /// Violations and notes that belong to no single property.
    pub fn remarks(&self) -> Vec<(&'static str, String)> {
        let violations = self
            .violations
            .iter()
            .map(|text| ("violation", text.clone()));
        let notes = self.notes.iter().map(|text| ("note", text.clone()));
        let coverage = (!self.is_covered()).then(|| ("coverage", self.coverage_message()));
        violations.chain(coverage).chain(notes).collect()
    }

    /// The overall result as text.
    pub fn outcome(&self) -> &'static str {
        match (self.must_fail, self.is_good()) {
            (false, true) => "good",
            (false, false) => "BAD",
            (true, true) => "good: the control's expected data loss was detected",
            (true, false) => {
                "BAD: the control's expected data loss and split-brain were not detected"
            }
        }
    }

    /// The main statistics as text.
    pub fn summary(&self) -> Vec<String> {
        let on_primary = self
            .injections
            .iter()
            .filter(|injection| injection.was_primary)
            .count();
        vec![
            format!(
                "{} faults, {on_primary} of them on a primary",
                self.injections.len()
            ),
            format!("{} primary changes", self.changes),
            format!("{} acknowledged rows, {} missing", self.rows, self.missing),
            format!("{} ms with two primaries", self.overlap.as_millis()),
            format!(
                "longest write outage {:.2} s",
                self.longest_outage.as_secs_f64()
            ),
        ]
    }

    /// The statistics as JSON.
    pub fn statistics(&self) -> Value {
        let hit: Vec<(&Injection, Duration)> = self
            .outages()
            .filter(|(entry, _)| entry.took_effect())
            .collect();
        let mut outages: BTreeMap<String, Vec<f64>> = BTreeMap::new();
        for (injection, outage) in &hit {
            let of_kind = outages.entry(format!("{:?}", injection.fault)).or_default();
            of_kind.push(in_hundredths(*outage));
        }
        let kinds: BTreeSet<&String> = outages.keys().collect();
        json!({
            "seconds": self.fault_time.as_secs(),
            "faults": hit.len(),
            "kinds": kinds,
            "changes_of_primary": self.changes,
            "rows": self.rows,
            "missing": self.missing,
            "two_primaries_ms": u64::try_from(self.overlap.as_millis()).unwrap_or(u64::MAX),
            "longest_outage_s": in_hundredths(self.longest_outage),
            "outages_s": outages,
            "held": self.usage,
        })
    }

    fn coverage_message(&self) -> String {
        let minimums = &self.minimums;
        let missing = match &self.never_injected()[..] {
            [] => String::new(),
            faults => format!("; never injected: {}", faults.join(", ")),
        };
        format!(
            "insufficient coverage: expected at least {} faults, {} rows, {} primary changes \
             and {} operations per workload ({:?} in the least active){missing}",
            minimums.faults, minimums.rows, minimums.changes, minimums.operations, self.operations
        )
    }

    /// The command that reproduces the run.
    pub fn repeat(&self) -> &str {
        &self.repeat
    }

    /// The verdicts added so far.
    pub fn verdicts(&self) -> &[Verdict] {
        &self.verdicts
    }

    /// Records a violation that belongs to no single property.
    pub fn violation(&mut self, text: String) {
        self.violations.push(text);
    }

    /// Records a note that does not affect the result.
    pub fn note(&mut self, text: String) {
        self.notes.push(text);
    }

    /// One line per kind of fault, with its count, targets and misses.
    fn coverage(&self) -> Vec<String> {
        let mut kinds: BTreeMap<String, Vec<&Injection>> = BTreeMap::new();
        for injection in &self.injections {
            let kind = format!("{:?}", injection.fault);
            kinds.entry(kind).or_default().push(injection);
        }
        let line = |(kind, injections): (String, Vec<&Injection>)| {
            let count = |predicate: fn(&Injection) -> bool| {
                injections.iter().filter(|entry| predicate(entry)).count()
            };
            format!(
                "{kind:<20} {:>3} times, {} on the primary, {} on the leader, {} held, {} \
                 overlapping, {} missed",
                count(Injection::took_effect),
                count(|entry| entry.was_primary),
                count(|entry| entry.was_leader),
                count(|entry| entry.was_held),
                count(|entry| entry.was_second),
                count(|entry| !entry.took_effect())
            )
        };
        kinds.into_iter().map(line).collect()
    }

    /// The requested faults that did not occur.
    pub fn never_injected(&self) -> Vec<String> {
        self.minimums.requested.missing(&self.injections)
    }

    fn is_covered(&self) -> bool {
        let minimums = &self.minimums;
        let is_busy = self
            .operations
            .is_none_or(|count| count >= minimums.operations);
        let has_enough_faults =
            self.injections.len() >= minimums.faults && self.changes >= minimums.changes;
        is_busy
            && has_enough_faults
            && self.rows >= minimums.rows
            && self.never_injected().is_empty()
    }

    /// Whether the run passed: no violations, no inconclusive checks and sufficient coverage. A
    /// control that must fail passes if its failures were detected.
    pub fn is_good(&self) -> bool {
        if self.must_fail {
            return self.missing > 0 && !self.overlap.is_zero() && self.is_covered();
        }
        let all_hold = self.verdicts.iter().all(Verdict::is_good);
        self.violations.is_empty() && all_hold && self.is_covered()
    }
}

/// For each fault, the longest gap between acknowledged rows from its start until the next fault.
fn outages(injections: &[Injection], history: &History) -> Vec<Duration> {
    let outage_after = |injection: &Injection| {
        let later = injections.iter().map(|entry| entry.at);
        let next = later.filter(|at| *at > injection.at).min();
        let last = history.rows.last().map(|row| row.acknowledged);
        let healed = injection.at + injection.lasted;
        let end = next.unwrap_or(last.unwrap_or_default().max(healed));
        history.outage(injection.at, end.max(injection.at))
    };
    injections.iter().map(outage_after).collect()
}

fn in_hundredths(time: Duration) -> f64 {
    (time.as_secs_f64() * 100.0).round() / 100.0
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let on_primary = self
            .injections
            .iter()
            .filter(|injection| injection.was_primary)
            .count();
        let held = self
            .injections
            .iter()
            .filter(|injection| injection.was_held)
            .count();
        writeln!(
            f,
            "faults: {} ({on_primary} on a primary, {held} held until writes resumed), \
             epochs: {}, primary changes: {}",
            self.injections.len(),
            self.epochs,
            self.changes
        )?;
        writeln!(
            f,
            "rows acknowledged: {}, with an unknown outcome: {} ({} of them with a cancelled \
             wait)",
            self.rows, self.unknown, self.cancelled
        )?;
        writeln!(f, "acknowledged rows missing: {}", self.missing)?;
        writeln!(
            f,
            "two primaries acknowledged for: {} ms",
            self.overlap.as_millis()
        )?;
        writeln!(
            f,
            "longest write outage: {:.2} s",
            self.longest_outage.as_secs_f64()
        )?;
        writeln!(
            f,
            "recovery time after the last fault: {:.2} s",
            self.recovery.as_secs_f64()
        )?;
        if let Some((count, median, worst)) = self.primary_outages() {
            let (median, worst) = (median.as_secs_f64(), worst.as_secs_f64());
            writeln!(
                f,
                "outage after {count} faults on a primary: median {median:.2} s, worst {worst:.2} s"
            )?;
        }
        for line in self.coverage() {
            writeln!(f, "  {line}")?;
        }
        for verdict in &self.verdicts {
            writeln!(f, "{verdict}")?;
        }
        for note in &self.notes {
            writeln!(f, "note: {note}")?;
        }
        for violation in &self.violations {
            writeln!(f, "VIOLATION: {violation}")?;
        }
        if !self.is_covered() {
            writeln!(
                f,
                "{}",
                self.coverage_message().replacen(
                    "insufficient coverage",
                    "INSUFFICIENT COVERAGE",
                    1
                )
            )?;
        }
        write!(f, "{}; repeat: {}", self.outcome(), self.repeat)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Finding;

    #[test]
    fn expected_failure_that_does_not_occur_fails_the_report() {
        let history = History::default();
        let minimums = Minimums::for_rounds(0);
        let mut report = Report::new(
            String::new(),
            Vec::new(),
            &history,
            Duration::ZERO,
            minimums,
        );
        report.must_fail = true;
        assert!(!report.is_good());
        report.missing = 1;
        assert!(!report.is_good(), "split-brain was not detected");
        report.overlap = Duration::from_millis(1);
        assert!(report.is_good());
    }

    #[test]
    fn campaign_without_primary_changes_fails() {
        let history = History::default();
        let report = |minimums| {
            Report::new(
                String::new(),
                Vec::new(),
                &history,
                Duration::ZERO,
                minimums,
            )
        };
        assert!(report(Minimums::for_rounds(0)).is_good());
        let minimums = Minimums {
            changes: 1,
            ..Minimums::for_rounds(0)
        };
        let report = report(minimums);
        assert!(!report.is_good() && report.to_string().contains("INSUFFICIENT COVERAGE"));
    }

    #[test]
    fn violated_or_unknown_property_fails_the_report() {
        let history = History::default();
        let report_with = |verdict| {
            let minimums = Minimums::for_rounds(0);
            let mut report = Report::new(
                String::new(),
                Vec::new(),
                &history,
                Duration::ZERO,
                minimums,
            );
            report.add(verdict);
            report
        };
        assert!(report_with(Verdict::new("bank", String::new())).is_good());
        let mut violated = Verdict::new("bank", String::new());
        violated.violations.push(Finding::new("wrong-total", []));
        assert!(report_with(violated.clone().allow_all()).is_good());
        let report = report_with(violated);
        assert!(!report.is_good() && report.to_string().contains("bank: VIOLATED"));
        let mut unknown = Verdict::new("register", String::new());
        unknown.unknown.push("too long".to_owned());
        assert!(!report_with(unknown.clone()).is_good());
        assert!(
            report_with(unknown.allow_all()).is_good(),
            "the property is not guaranteed"
        );
    }
}
