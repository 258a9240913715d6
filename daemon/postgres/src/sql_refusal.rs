//! Distinguishes a server that refuses SQL from one that has failed.
//!
//! Exhausted connection slots, catalog locks, privileges and the wraparound limit all follow the
//! data or the clients to the next primary, so a failover would not help.

use std::io;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};

use tokio_postgres::error::SqlState;

use crate::server::processes;
use crate::{Error, Postgres, Sessions};

/// Whether an SQLSTATE points at this host's storage, memory or processes.
/// Source: the manual's appendix on error codes.
fn is_host_fault(state: &SqlState) -> bool {
    match state.code().get(..2) {
        Some("53") => ![
            SqlState::TOO_MANY_CONNECTIONS,
            SqlState::CONFIGURATION_LIMIT_EXCEEDED,
        ]
        .contains(state),
        Some("57") => *state == SqlState::CRASH_SHUTDOWN,
        Some("58" | "F0" | "XX") | None => true,
        Some(_) => false,
    }
}

impl Error {
    /// The SQLSTATE, if the server sent this error.
    pub(crate) fn sql_state(&self) -> Option<&SqlState> {
        match self {
            Error::Sql { source } => source.code(),
            _ => None,
        }
    }

    /// Whether a working server refused a connection or a statement.
    pub fn is_refusal(&self) -> bool {
        match self {
            Error::LoginBlocked => true,
            Error::Sql { source } => source.as_db_error().is_some_and(|error| {
                // A full lock table shares its SQLSTATE with a failed malloc.
                let is_lock_table = error
                    .hint()
                    .is_some_and(|hint| hint.contains("max_locks_per"));
                is_lock_table || !is_host_fault(error.code())
            }),
            _ => false,
        }
    }

    /// Whether a session could not be used because something is broken or missing, so that a client's
    /// would fail too. Clients do not depend on the daemon's role, socket or descriptors.
    pub(crate) fn fails_clients(&self) -> bool {
        let Error::Sql { source } = self else {
            return false;
        };
        let cause = std::error::Error::source(source).and_then(|it| it.downcast_ref::<io::Error>());
        let is_unreachable = cause.is_some_and(|it| {
            it.raw_os_error().is_some() && !matches!(it.kind(), ConnectionReset | BrokenPipe)
        });
        // The host lacks the database's locale or encoding conversion.
        let lacks_locale = matches!(
            source.code(),
            Some(&SqlState::INVALID_PARAMETER_VALUE | &SqlState::FEATURE_NOT_SUPPORTED)
        );
        // A superuser lacks only the right to a file. A role that is no longer one fails at its options.
        let is_unreadable = source.as_db_error().is_some_and(|it| {
            *it.code() == SqlState::INSUFFICIENT_PRIVILEGE && it.file() != Some("guc.c")
        });
        lacks_locale || is_unreadable || !self.is_refusal() && !is_unreachable
    }

    /// Whether the server gave no answer in time, which says nothing about its state.
    pub fn is_timeout(&self) -> bool {
        matches!(self, Error::SqlTimedOut { .. })
    }

    /// Whether the session was terminated, so that a new one may succeed.
    pub(crate) fn is_disconnect(&self) -> bool {
        self.sql_state() == Some(&SqlState::ADMIN_SHUTDOWN)
            || matches!(self, Error::Sql { source } if source.is_closed())
    }

    /// The error as PostgreSQL would log it, with its SQLSTATE.
    pub fn server_message(&self) -> String {
        match self {
            Error::Sql { source } => source.server_message(),
            other => other.to_string(),
        }
    }
}

impl Postgres {
    /// Why the latest observation had to be made without SQL; `None` if it was not.
    pub fn sql_refusal(&self) -> Option<String> {
        self.inner.sql_refusal.lock().clone()
    }
}

impl Sessions {
    /// Recognizes a timeout that is caused by a lock. `lock_timeout` does not apply during login.
    pub(crate) fn explain_timeout(&self, postmaster: i32, error: Error) -> Error {
        let is_blocked = error.is_timeout()
            && !processes::blocked_logins(postmaster, &self.options.superuser).is_empty();
        if !is_blocked {
            return error;
        }
        self.databases.choice.lock().blocked_postmaster = Some(postmaster);
        self.login_blocked.notify_waiters();
        Error::LoginBlocked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_faults_of_the_host_justify_a_failover() {
        for code in [
            "53100", "53200", "53000", "58030", "58P01", "XX001", "57P02",
        ] {
            assert!(is_host_fault(&SqlState::from_code(code)), "{code}");
        }
        for code in [
            "53300", "54000", "55P03", "57P01", "57014", "3D000", "28000", "42501",
        ] {
            assert!(!is_host_fault(&SqlState::from_code(code)), "{code}");
        }
    }
}
