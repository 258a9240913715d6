//! Waits for an operation to end, and repeats a change whose outcome is unknown.
//!
//! The loss of a member never ends a wait, because the operation continues without it. Once a
//! change may have been made, no wait ends with an exit code that stands for "nothing changed".

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::exit::{CliError, ExitKind};

/// The pause after a failure, and the longest one between polls.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
/// The time for the first poll, even if the deadline has passed.
const FIRST_POLL: Duration = Duration::from_secs(1);
/// A longer timeout could overflow the clock.
const LONGEST: Duration = Duration::from_secs(365 * 24 * 3600);

/// The result of one poll.
pub enum Progress<T> {
    /// The wait is over.
    Done(T),
    /// What is awaited. It is shown only at the deadline.
    Waiting(String),
    /// The current stage. It is also printed on stderr when it changes.
    Stage(String),
    /// The member lags behind the one that accepted the change.
    Stale,
}

/// The time at which a command stops waiting. Several waits can share it.
#[derive(Clone, Copy)]
pub struct Deadline(Instant);

impl Deadline {
    /// The deadline that is `timeout` from now.
    pub fn after(timeout: Duration) -> Self {
        Self(Instant::now() + timeout.min(LONGEST))
    }

    /// The time that is left.
    pub fn remaining(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    /// Sleeps after a failed attempt, and returns whether there is time for another.
    pub async fn pause(self) -> bool {
        self.sleep(RETRY_INTERVAL).await
    }

    /// Sleeps until the next poll of a wait that `began` then, and returns whether there is time for it.
    pub async fn next_poll(self, began: Instant) -> bool {
        self.sleep(poll_interval(began.elapsed())).await
    }

    async fn sleep(self, time: Duration) -> bool {
        sleep(time.min(self.remaining())).await;
        !self.remaining().is_zero()
    }
}

/// Grows with the wait, so that polling prolongs a short one little and a long one costs little.
pub fn poll_interval(waited: Duration) -> Duration {
    (waited / 5).clamp(SHORTEST_PAUSE, RETRY_INTERVAL)
}

/// Polls until the operation is done. `unfinished` words the timeout from the last progress.
///
/// # Errors
/// The operation has failed, or its outcome is unknown (`TimedOut`).
pub async fn follow<T>(
    deadline: Deadline,
    mut poll: impl AsyncFnMut() -> Result<Progress<T>, CliError>,
    unfinished: impl FnOnce(&str) -> String,
) -> Result<T, CliError> {
    let began = Instant::now();
    let limit = deadline.0.max(began + FIRST_POLL);
    let mut last = "no progress was reported".to_owned();
    let mut failure = None;
    while let Ok(result) = timeout_at(limit, Box::pin(poll())).await {
        failure = result.as_ref().err().map(|error| error.message.clone());
        match result {
            Ok(Progress::Done(value)) => return Ok(value),
            Ok(Progress::Stage(text)) if text != last => {
                eprintln!("{text}");
                last = text;
            }
            Ok(Progress::Waiting(text)) => last = text,
            Ok(Progress::Stage(_) | Progress::Stale) => {}
            Err(error) => match error.kind {
                ExitKind::Unreachable | ExitKind::TimedOut => {}
                // Only the poll was refused. The operation continues.
                ExitKind::Usage | ExitKind::Refused | ExitKind::NotAllowed => break,
                ExitKind::Unexpected | ExitKind::Failed | ExitKind::NotReady => return Err(error),
            },
        }
        let has_time = match failure {
            Some(_) => deadline.pause().await,
            None => deadline.next_poll(began).await,
        };
        if !has_time {
            break;
        }
    }
    if let Some(cause) = failure {
        last = format!("{last}; the last poll failed: {cause}");
    }
    Err(CliError::new(ExitKind::TimedOut, unfinished(&last)))
}

/// Sends an idempotent change until it is answered. Counted from the first failure, it is repeated
/// for `if_unsent` while no member can propose it, and for `if_unknown` once one may have.
///
/// # Errors
/// The last error, as `TimedOut` if any attempt had an unknown outcome.
pub async fn resend<T>(
    if_unsent: Duration,
    if_unknown: Duration,
    mut send: impl AsyncFnMut() -> Result<T, CliError>,
) -> Result<T, CliError> {
    let (mut is_unknown, mut first_failure) = (false, None);
    loop {
        let error = match Box::pin(send()).await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        is_unknown |= error.kind == ExitKind::TimedOut;
        let (limit, kind) = if is_unknown {
            (if_unknown, ExitKind::TimedOut)
        } else {
            (if_unsent, error.kind)
        };
        let is_transient = matches!(error.kind, ExitKind::Unreachable | ExitKind::TimedOut);
        if !is_transient || first_failure.get_or_insert_with(Instant::now).elapsed() >= limit {
            return Err(CliError::new(kind, error.message));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ExitKind::*;

    /// Fails in these ways, and then succeeds.
    fn failing(kinds: &[ExitKind]) -> impl FnMut() -> Result<(), CliError> {
        let mut kinds = kinds.iter();
        move || {
            kinds
                .next()
                .map_or(Ok(()), |kind| Err(CliError::new(*kind, "cause")))
        }
    }

    #[tokio::test]
    async fn a_wait_survives_lost_members_and_never_claims_that_nothing_changed() {
        for (failures, timeout, expected) in [
            (&[Unreachable, TimedOut][..], Duration::MAX, None),
            (&[], Duration::ZERO, None),
            (&[Unreachable], Duration::ZERO, Some(TimedOut)),
            (&[NotAllowed], Duration::MAX, Some(TimedOut)),
            (&[Failed], Duration::MAX, Some(Failed)),
        ] {
            let mut next = failing(failures);
            let poll = async || next().map(Progress::Done);
            let error = follow(Deadline::after(timeout), poll, str::to_owned)
                .await
                .err();
            assert!(error.iter().all(|error| error.message.contains("cause")));
            assert_eq!(error.map(|error| error.kind), expected, "{failures:?}");
        }
    }

    #[test]
    fn a_wait_ends_soon_after_its_condition_holds_and_a_long_one_polls_rarely() {
        for (needed_ms, latest_ms, most_polls) in
            [(5, 20, 1), (510, 612, 15), (60_010, 60_260, 260)]
        {
            let (mut waited, mut polls) = (Duration::ZERO, 0);
            while waited.as_millis() < needed_ms {
                waited += poll_interval(waited);
                polls += 1;
            }
            assert!(waited.as_millis() <= latest_ms, "{waited:?}");
            assert!(polls <= most_polls, "{polls} polls in {waited:?}");
        }
    }

    #[tokio::test]
    async fn the_deadline_ends_a_poll_that_hangs() {
        let poll = async || std::future::pending().await;
        let result = follow::<()>(Deadline::after(Duration::ZERO), poll, str::to_owned).await;
        assert_eq!(result.map_err(|error| error.kind), Err(TimedOut));
    }

    #[tokio::test]
    async fn an_unknown_outcome_is_resent_and_stays_unknown_until_it_is_accepted() {
        for (failures, expected) in [
            (&[TimedOut, Unreachable][..], None),
            (&[Unreachable], Some(Unreachable)),
            (&[Refused], Some(Refused)),
            (&[TimedOut, Refused], Some(TimedOut)),
        ] {
            let mut next = failing(failures);
            let result = resend(Duration::ZERO, Duration::MAX, async || next()).await;
            assert_eq!(result.err().map(|it| it.kind), expected, "{failures:?}");
        }
    }
}
