//! The results of this member's checks, and which of them are missing or out of date.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use tokio::time::Instant;

/// How long a run may take before its task counts as hung. Longer than the timeout of a statement.
const RUN_LIMIT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(crate) struct Evidence {
    results: BTreeMap<String, CheckResult>,
    required: BTreeMap<&'static str, Schedule>,
    /// What the previous process found in order, until the check runs again or the time is up.
    carried: Carried,
    carried_until: Option<Instant>,
}

/// The required checks that have passed, or did not apply.
pub(super) type Carried = BTreeMap<String, Option<CheckResult>>;

struct Schedule {
    interval: Duration,
    ran_at: Option<Instant>,
}

impl Schedule {
    fn is_current(&self, now: Instant) -> bool {
        self.ran_at
            .is_some_and(|at| now - at <= self.interval + RUN_LIMIT)
    }
}

impl Evidence {
    pub fn require(&mut self, name: &'static str, interval: Duration) {
        let ran_at = None;
        self.required.insert(name, Schedule { interval, ran_at });
    }

    /// The evidence for the next process. It excludes what this one has only inherited.
    pub fn to_carry(&self, now: Instant) -> Carried {
        let recent = self.required.iter().filter(|(_, it)| it.is_current(now));
        let results = recent.map(|(&name, _)| (name.to_owned(), self.results.get(name).cloned()));
        results
            .filter(|(_, it)| it.as_ref().and_then(CheckResult::problem).is_none())
            .collect()
    }

    pub fn inherit(&mut self, carried: Carried, now: Instant) {
        (self.carried, self.carried_until) = (carried, Some(now + RUN_LIMIT));
    }

    pub fn withdraw(&mut self, name: &str) {
        self.required.remove(name);
        self.carried.remove(name);
        self.results.remove(name);
    }

    /// Replaces the result. `ran_at` is `None` if the check could not run.
    pub fn record(
        &mut self,
        name: &str,
        result: Option<CheckResult>,
        ran_at: Option<Instant>,
    ) -> Option<CheckResult> {
        if ran_at.is_some() {
            self.carried.remove(name);
        }
        if let Some(schedule) = self.required.get_mut(name) {
            schedule.ran_at = ran_at;
        }
        match result {
            Some(result) => self.results.insert(name.to_owned(), result),
            None => self.results.remove(name),
        }
    }

    /// The valid results, and the required checks that have none. A failure does not expire.
    pub fn at(&self, now: Instant) -> (BTreeMap<String, CheckResult>, BTreeSet<String>) {
        let (mut results, mut unknown) = (self.results.clone(), BTreeSet::new());
        for (&name, schedule) in &self.required {
            let has_failed = results.get(name).and_then(CheckResult::problem).is_some();
            if !has_failed && !schedule.is_current(now) {
                results.remove(name);
                unknown.insert(name.to_owned());
            }
        }
        for (name, result) in self
            .carried
            .iter()
            .filter(|_| Some(now) <= self.carried_until)
        {
            results.extend(result.clone().map(|it| (name.clone(), it)));
            if unknown.remove(name) {
                unknown.insert(Code::Rechecks.name().to_owned());
            }
        }
        (results, unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_survives_one_restart_for_a_short_time_and_a_failure_never_becomes_one() {
        let (mut old, mut new, now) = (Evidence::default(), Evidence::default(), Instant::now());
        for (name, result) in [
            ("a", CheckResult::Passed),
            ("b", CheckResult::failed("", "")),
        ] {
            old.require(name, Duration::ZERO);
            new.require(name, Duration::ZERO);
            old.record(name, Some(result), Some(now));
        }
        new.inherit(old.to_carry(now), now);
        assert_eq!(new.at(now).0["a"], CheckResult::Passed);
        assert_eq!(Vec::from_iter(new.at(now).1), ["b", "rechecks"]);
        assert_eq!(Vec::from_iter(new.at(now + RUN_LIMIT * 2).1), ["a", "b"]);
        assert!(new.to_carry(now).is_empty());
    }

    #[test]
    fn a_required_check_is_unknown_until_it_runs_and_after_it_stops() {
        let (mut evidence, start) = (Evidence::default(), Instant::now());
        let counts = |evidence: &Evidence, seconds| {
            let (results, unknown) = evidence.at(start + Duration::from_secs(seconds));
            (results.len(), unknown.len())
        };
        evidence.require("a", Duration::from_secs(5));
        assert_eq!(counts(&evidence, 0), (0, 1));
        for (result, recent, later) in [
            (Some(CheckResult::Passed), (1, 0), (0, 1)),
            (None, (0, 0), (0, 1)),
            (Some(CheckResult::failed("cause", "remedy")), (1, 0), (1, 0)),
        ] {
            evidence.record("a", result, Some(start));
            assert_eq!(counts(&evidence, 20), recent);
            assert_eq!(counts(&evidence, 21), later);
        }
        evidence.record("a", None, None);
        assert_eq!(counts(&evidence, 0), (0, 1));
    }
}
