//! Postpones the commands that would interrupt a server login: PAUSE, RELOAD and RECONNECT.
//!
//! PgBouncer counts an interrupted login as failed. It then disconnects every client that begins a
//! transaction, until the next login has succeeded.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::console::{Error, ServerConnection, Session};

const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// How long one step of the driver waits. The next step may have another plan.
const STEP_WAIT: Duration = Duration::from_millis(400);

/// What has become of the logins that were in progress when the primary stopped serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stalled {
    /// None has failed, and some are still in progress.
    Waiting,
    /// One has failed, so only a pause keeps PgBouncer from disconnecting clients.
    Failed,
    /// All have succeeded, or there were none.
    Finished,
}

/// A wait for server logins, which can span several steps of the driver.
#[derive(Default)]
pub(crate) struct LoginWait {
    since: Option<Instant>,
    has_postponed: bool,
    /// The logins that [`Self::follow_stalled`] still waits for.
    stalled: Option<Vec<String>>,
}

impl LoginWait {
    /// Whether a command may be sent now: no login is in progress, or the wait has lasted for `patience`.
    pub async fn permits(&mut self, session: &Session, patience: Duration) -> Result<bool, Error> {
        let since = *self.since.get_or_insert_with(Instant::now);
        let is_permitted = finish(session).await? || since.elapsed() > patience;
        self.has_postponed |= !is_permitted;
        Ok(is_permitted)
    }

    /// Follows the logins that were in progress at the first call of this wait. They finish when a
    /// network blip ends, and their pools queue clients until then. `server_connect_timeout` limits them.
    pub fn follow_stalled(&mut self, servers: &[ServerConnection]) -> Stalled {
        let logins = || {
            servers
                .iter()
                .filter(|it| it.is_logging_in)
                .map(|it| &it.id)
        };
        let stalled = self
            .stalled
            .get_or_insert_with(|| logins().cloned().collect());
        if stalled
            .iter()
            .any(|id| servers.iter().all(|it| it.id != *id))
        {
            return Stalled::Failed;
        }
        stalled.retain(|id| logins().any(|it| it == id));
        if stalled.is_empty() {
            return Stalled::Finished;
        }
        (self.since, self.has_postponed) = (None, true);
        Stalled::Waiting
    }

    /// Returns whether the step has postponed a command.
    pub fn end_step(&mut self) -> bool {
        if !self.has_postponed {
            *self = LoginWait::default();
        }
        std::mem::take(&mut self.has_postponed)
    }
}

/// Waits until no server login is in progress. Returns false after [`STEP_WAIT`].
pub(crate) async fn finish(session: &Session) -> Result<bool, Error> {
    let deadline = Instant::now() + STEP_WAIT;
    while session.logins().await? > 0 {
        if Instant::now() > deadline {
            return Ok(false);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::Stalled::{Failed, Finished, Waiting};
    use super::*;

    /// Each letter of a step is a server connection, in upper case once it has logged in.
    fn follow<const N: usize>(steps: [&str; N]) -> [Stalled; N] {
        let mut wait = LoginWait::default();
        steps.map(|letters| {
            let servers = letters.chars().map(|letter| ServerConnection {
                id: letter.to_lowercase().to_string(),
                is_logging_in: letter.is_lowercase(),
            });
            let stalled = wait.follow_stalled(&Vec::from_iter(servers));
            assert_eq!(wait.end_step(), stalled == Waiting);
            stalled
        })
    }

    #[test]
    fn a_pause_waits_for_stalled_logins_until_all_succeed_or_one_fails() {
        assert_eq!(follow(["", "A"]), [Finished, Finished]);
        // Neither a later login nor the end of an established connection counts.
        assert_eq!(
            follow(["ab", "Ab", "b", "Bc"]),
            [Waiting, Waiting, Waiting, Finished]
        );
        // PgBouncer replaces a failed login at once. The next wait follows other logins.
        assert_eq!(follow(["ab", "bc", "d"]), [Waiting, Failed, Waiting]);
    }
}
