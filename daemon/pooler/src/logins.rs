//! Postpones the commands that would interrupt a server login: PAUSE, RELOAD and RECONNECT.
//!
//! PgBouncer counts an interrupted login as failed. It then disconnects every client that begins a
//! transaction, until the next login has succeeded.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::console::{Error, Session};

const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// How long one step of the driver waits. The next step may have another plan.
const STEP_WAIT: Duration = Duration::from_millis(400);

/// A wait for server logins, which can span several steps of the driver.
#[derive(Default)]
pub(crate) struct LoginWait {
    since: Option<Instant>,
    has_postponed: bool,
}

impl LoginWait {
    /// Whether a command may be sent now: no login is in progress, or the wait has lasted for `patience`.
    pub async fn permits(&mut self, session: &Session, patience: Duration) -> Result<bool, Error> {
        let since = *self.since.get_or_insert_with(Instant::now);
        let is_permitted = finish(session).await? || since.elapsed() > patience;
        self.has_postponed |= !is_permitted;
        Ok(is_permitted)
    }

    /// Returns whether the step has postponed a command.
    pub fn end_step(&mut self) -> bool {
        self.since = self.since.filter(|_| self.has_postponed);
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
