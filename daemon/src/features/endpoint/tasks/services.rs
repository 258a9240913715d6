//! Sends the requests that start and stop the endpoint's units, and repeats those that failed.

use std::time::Duration;

use cluster_pooler::services::Request;
use tokio::time::Instant;

const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The last request for the units.
#[derive(Default)]
pub(super) struct Services {
    sent: Option<(Request, Instant)>,
    failure: Option<String>,
}

impl Services {
    /// Sends a request that is new, or that is older than `repeat_after` or has failed.
    pub async fn request(&mut self, request: Request, repeat_after: Option<Duration>) {
        let repeat_after = self.failure.as_ref().map(|_| RETRY_DELAY).or(repeat_after);
        let is_due = |at: &Instant| repeat_after.is_some_and(|delay| at.elapsed() > delay);
        if self
            .sent
            .as_ref()
            .is_none_or(|(sent, at)| *sent != request || is_due(at))
        {
            self.failure = request.send().await.err();
            self.sent = Some((request, Instant::now()));
        }
    }

    /// The result of the last request.
    pub fn outcome(&self) -> Result<(), String> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}
