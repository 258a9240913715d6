//! How often a repository is tested. Object stores charge for each request, so there real work
//! counts as a test, and tests are frequent only while something is wrong.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Longer than the minute after which even an idle cluster archives a segment and copies it.
const WRITER_VALIDITY: Duration = Duration::from_secs(90);
/// The other members look only for faults of their own host.
const BYSTANDER_VALIDITY: Duration = Duration::from_secs(600);

/// Whether requests to this location may cost money.
pub(super) fn is_metered(location: &str) -> bool {
    !location.starts_with('/') && location.contains("://")
}

/// How long a success makes a test unnecessary, or `None` if tests must be frequent. `is_writer` is
/// whether this member is the one that writes there.
pub(super) fn validity(location: &str, is_writer: bool, is_suspect: bool) -> Option<Duration> {
    let validity = if is_writer {
        WRITER_VALIDITY
    } else {
        BYSTANDER_VALIDITY
    };
    (is_metered(location) && !is_suspect).then_some(validity)
}

/// When a test or real work last succeeded.
#[derive(Default)]
pub(super) struct LastSuccess(Mutex<Option<Instant>>);

impl LastSuccess {
    /// Records the outcome of a test.
    pub(crate) fn record(&self, has_passed: bool) {
        *self.0.lock() = has_passed.then(Instant::now);
    }

    /// Records real work. Only a test ends the failure of a test.
    pub(super) fn renew(&self) {
        if let Some(at) = self.0.lock().as_mut() {
            *at = Instant::now();
        }
    }

    pub(super) fn is_within(&self, validity: Duration) -> bool {
        self.0.lock().is_some_and(|at| at.elapsed() < validity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_healthy_object_store_is_tested_rarely() {
        assert_eq!(validity("s3://a/b", true, false), Some(WRITER_VALIDITY));
        assert_eq!(validity("s3://a/b", false, false), Some(BYSTANDER_VALIDITY));
        assert_eq!(validity("s3://a/b", false, true), None);
        assert_eq!(validity("/srv/a", false, false), None);
    }

    #[test]
    fn work_does_not_end_a_failed_test() {
        let last = LastSuccess::default();
        for has_passed in [true, false] {
            last.record(has_passed);
            last.renew();
            assert_eq!(last.is_within(WRITER_VALIDITY), has_passed);
        }
    }
}
