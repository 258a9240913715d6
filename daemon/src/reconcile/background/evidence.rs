//! The results of this member's checks, and which of them are missing or out of date.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_core::model::cluster::check::CheckResult;
use tokio::time::Instant;

/// How long a run may take before its task counts as hung. Longer than the timeout of a statement.
const RUN_LIMIT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Evidence {
    results: BTreeMap<String, CheckResult>,
    required: BTreeMap<&'static str, Schedule>,
}

struct Schedule {
    interval: Duration,
    ran_at: Option<Instant>,
}

impl Evidence {
    pub fn require(&mut self, name: &'static str, interval: Duration) {
        let ran_at = None;
        self.required.insert(name, Schedule { interval, ran_at });
    }

    pub fn withdraw(&mut self, name: &str) {
        self.required.remove(name);
        self.results.remove(name);
    }

    /// Replaces the result. `ran_at` is `None` if the check could not run.
    pub fn record(
        &mut self,
        name: &str,
        result: Option<CheckResult>,
        ran_at: Option<Instant>,
    ) -> Option<CheckResult> {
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
            let is_recent = |at: Instant| now - at <= schedule.interval + RUN_LIMIT;
            let has_failed = results.get(name).and_then(CheckResult::problem).is_some();
            if !has_failed && !schedule.ran_at.is_some_and(is_recent) {
                results.remove(name);
                unknown.insert(name.to_owned());
            }
        }
        (results, unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
