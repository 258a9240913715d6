//! The lease thread's connection to the guard, used to set the kill deadline and stop PostgreSQL.
//!
//! Calls block with a timeout and reconnect as needed. Nothing is shared with the async runtime.

use std::path::PathBuf;
use std::time::Duration;

use cluster_core::Epoch;
use cluster_core::base::lease::{BootTime, LeaseTimes};
use cluster_host::error_chain;
use clusterd_guard::clock::nanoseconds;
use clusterd_guard::protocol::{Arm, RefusalCode, Request, Status, StopMode, Suspension};

use super::guard_client::{ConnectionError, GuardConnection};

/// Timeout for a guard call; short, so that renewals continue while the guard is slow.
const CALL_TIMEOUT: Duration = Duration::from_millis(100);

/// Why the guard was not armed or did not stop PostgreSQL.
#[derive(Debug, thiserror::Error)]
pub enum DeadlineError {
    /// The running process set could not be determined, so the request was not sent.
    #[error("{}", error_chain(.0))]
    Status(ConnectionError),
    /// The request failed.
    #[error("{}", error_chain(.0))]
    Request(ConnectionError),
}

/// The deadline of the running process set.
#[derive(Clone, Copy, Debug)]
pub struct Armed {
    /// Its epoch.
    pub epoch: Epoch,
    /// The lease expiry.
    pub valid_until: BootTime,
    /// Whether the guard then suspends the set instead of killing it.
    pub suspends: bool,
}

/// The guard operations used by the lease thread. Every call is bounded by the connection's
/// timeout.
pub trait DeadlineGuard: Send {
    /// Sets or extends the deadline of the running process set; does nothing if none is running.
    ///
    /// # Errors
    /// The guard was not armed. The lease remains valid, but the guard will refuse a promotion.
    fn arm(
        &mut self,
        epoch: Epoch,
        valid_until: BootTime,
        times: &LeaseTimes,
    ) -> Result<(), DeadlineError>;
    /// Requests an immediate shutdown of the postmaster.
    fn stop_now(&mut self) -> Result<(), DeadlineError>;
    /// The epoch and lease expiry that the running process set is armed with.
    fn armed(&mut self) -> Option<Armed>;
}

/// A lazily opened connection to the guard.
pub struct GuardDeadline {
    socket: PathBuf,
    connection: Option<GuardConnection>,
    /// The process set that was last armed.
    set_id: Option<u64>,
    /// Whether the guard can suspend that set.
    can_suspend: bool,
}

impl GuardDeadline {
    /// Creates the client; it connects on first use.
    pub fn new(socket: PathBuf) -> GuardDeadline {
        GuardDeadline {
            socket,
            connection: None,
            set_id: None,
            can_suspend: false,
        }
    }

    fn with_connection<T>(
        &mut self,
        call: impl FnOnce(&mut GuardConnection) -> Result<T, ConnectionError>,
    ) -> Result<T, ConnectionError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => GuardConnection::connect(&self.socket, CALL_TIMEOUT)?,
        };
        let answer = call(&mut connection);
        // After any other error, requests and answers may be out of step: drop the connection.
        if matches!(answer, Ok(_) | Err(ConnectionError::Refused(_))) {
            self.connection = Some(connection);
        }
        answer
    }

    fn status(&mut self) -> Result<Status, ConnectionError> {
        self.with_connection(GuardConnection::status)
    }

    fn running_set(&mut self) -> Result<Option<u64>, DeadlineError> {
        let status = self.status().map_err(DeadlineError::Status)?;
        self.can_suspend = status.set.as_ref().is_some_and(|set| set.can_suspend);
        Ok(status
            .set
            .filter(|set| set.postmaster.is_some())
            .map(|set| set.set_id))
    }
}

impl DeadlineGuard for GuardDeadline {
    fn arm(
        &mut self,
        epoch: Epoch,
        valid_until: BootTime,
        times: &LeaseTimes,
    ) -> Result<(), DeadlineError> {
        let mut is_retry = false;
        loop {
            let set_id = match self.set_id {
                Some(set_id) => set_id,
                None => match self.running_set()? {
                    Some(set_id) => *self.set_id.insert(set_id),
                    // PostgreSQL is not running, so there is nothing to kill.
                    None => return Ok(()),
                },
            };
            let arm = Arm {
                set_id,
                epoch: epoch.0,
                valid_until_ns: nanoseconds(valid_until.0),
                kill_at_ns: nanoseconds(valid_until.before(times.stop_hard).0),
            };
            let suspension = Suspension {
                lead_ns: nanoseconds(times.stop_soft.saturating_sub(times.stop_hard)),
                limit_ns: nanoseconds(times.suspension_limit()),
            };
            let request = if self.can_suspend {
                Request::ArmSuspending(arm, suspension)
            } else {
                Request::Arm(arm)
            };
            match self.with_connection(|connection| connection.call(request)) {
                Ok(_) => return Ok(()),
                Err(ConnectionError::Refused(refusal))
                    if !is_retry
                        && matches!(
                            refusal.code,
                            RefusalCode::NoSuchSet | RefusalCode::NoPostmaster
                        ) =>
                {
                    self.set_id = None;
                    is_retry = true;
                }
                Err(error) => {
                    self.set_id = None;
                    return Err(DeadlineError::Request(error));
                }
            }
        }
    }

    fn stop_now(&mut self) -> Result<(), DeadlineError> {
        let Some(set_id) = self.running_set()? else {
            return Ok(());
        };
        let stop = Request::Stop {
            set_id,
            mode: StopMode::Immediate,
        };
        self.with_connection(|connection| connection.call(stop))
            .map(|_| ())
            .map_err(DeadlineError::Request)
    }

    fn armed(&mut self) -> Option<Armed> {
        let set = self.status().ok()?.set?;
        let armed = set.armed?;
        let valid_until = BootTime(Duration::from_nanos(armed.valid_until_ns));
        Some(Armed {
            epoch: Epoch(armed.epoch),
            valid_until,
            suspends: set.suspends,
        })
    }
}
