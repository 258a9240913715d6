//! Limits how often the leader repeats a request of its own.

use std::time::Duration;

use crate::base::RequestId;
use crate::cluster::view::ClusterView;

/// How many times a request is tried before it is left to an operator.
const ATTEMPTS: usize = 3;
/// Long enough for a restart or a failover to end.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Why there is no further attempt now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoAttempt {
    TooSoon,
    Exhausted,
}

/// The ids of all attempts. They are derived from `purpose`, so a new leader continues the count.
pub(crate) fn ids(purpose: &str) -> impl Iterator<Item = RequestId> {
    (1..=ATTEMPTS).map(move |attempt| RequestId(format!("{purpose}-{attempt}")))
}

/// The id of the next attempt.
pub(crate) fn next(view: &ClusterView, purpose: &str) -> Result<RequestId, NoAttempt> {
    for id in ids(purpose) {
        let Some(earlier) = view.state.requests.get(&id) else {
            return Ok(id);
        };
        let age = |now: u64| Duration::from_millis(now.abs_diff(earlier.at_unix_ms));
        if view.wall_unix_ms.is_some_and(|now| age(now) < RETRY_AFTER) {
            return Err(NoAttempt::TooSoon);
        }
    }
    Err(NoAttempt::Exhausted)
}
