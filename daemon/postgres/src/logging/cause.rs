//! Finds the error that ended a server among those that only ended a session.

use cluster_core::features::settings::secrets::{mask_line, mask_message};

use super::entry::{Entry, Format};

/// Parts of FATAL messages of clients and the WAL receiver, which the server survives.
const SESSION_ERRORS: &[&str] = &[
    "the database system is ",
    "terminating ",
    "pg_hba.conf entry",
    "pg_hba.conf rejects",
    "authentication failed",
    "too many clients",
    "connection to client lost",
    "could not connect to the primary",
    "WAL stream",
];

/// FATAL messages that only summarize the LOG messages before them.
const SUMMARIES: &[&str] = &["contains errors", "could not create any ", "pg_hba.conf"];

/// Parts of the WAL receiver's error messages.
const RECEIVER_ERRORS: &[&str] = &[
    "the primary",
    "WAL stream",
    "walreceiver due to timeout",
    "timeline",
    "pg_wal/",
    "log segment",
    "WAL segment",
];

/// Parts of early errors about what clusterd or the host provides, whatever the user's parameters.
const HOST_ERRORS: &[&str] = &[
    "could not create any ",
    "lock file",
    "pre-existing shared memory",
    "data directory",
    "pg_hba.conf",
    "error while loading shared libraries",
    "could not fork",
];

/// Parts of the startup process's errors about parameters that do not suit the stored slots,
/// replication origins and prepared transactions.
const STORED_STATE_ERRORS: &[&str] = &[
    "wal_level",
    "too many replication slots",
    "free replication state",
    "maximum number of prepared transactions",
];

/// The error that ended a start, if the user's parameters may have caused it.
pub(super) fn of_parameters(entries: &[Entry]) -> Option<String> {
    let cause = find(entries)?;
    let is_among = |parts: &[&str]| parts.iter().any(|part| cause.contains(part));
    let began_recovery = |entry: &Entry| entry.message.starts_with("database system was ");
    let is_suspect = if entries.iter().any(began_recovery) {
        is_among(STORED_STATE_ERRORS)
    } else {
        !is_among(HOST_ERRORS)
    };
    is_suspect.then_some(cause)
}

pub(super) fn of_receiver(entries: &[Entry]) -> Option<String> {
    entries
        .iter()
        .rev()
        .take_while(|entry| !entry.message.contains("started streaming WAL"))
        .filter(|entry| entry.severity == "FATAL")
        .find(|entry| {
            RECEIVER_ERRORS
                .iter()
                .any(|part| entry.message.contains(part))
        })
        .map(|entry| format!("{}:  {}", entry.severity, entry.message))
}

/// The cause of a failure in the stderr output of one `postgres` process.
pub(crate) fn cause_in_stderr(text: &str) -> Option<String> {
    find(&Format::Stderr.entries(text))
}

pub(super) fn find(entries: &[Entry]) -> Option<String> {
    let Some(at) = fatal_position(entries) else {
        // Early checks and the dynamic linker write plain text and exit.
        let last = entries.last().filter(|entry| entry.severity.is_empty())?;
        return Some(mask_line(&last.message).to_owned());
    };
    let fatal = &entries[at];
    let cause = format!("{}:  {}", fatal.severity, fatal.message);
    let mut detail = &fatal.detail;
    // A `hostssl` rule on a server without TLS is logged, but is no error.
    let is_reason =
        |entry: &&Entry| entry.severity == "LOG" && !entry.message.contains("cannot match because");
    if SUMMARIES.iter().any(|part| fatal.message.contains(part))
        && let Some(reason) = entries[..at].iter().rfind(is_reason)
    {
        detail = &reason.message;
    }
    Some(mask_message(&if detail.is_empty() {
        cause
    } else {
        format!("{cause} ({detail})")
    }))
}

fn fatal_position(entries: &[Entry]) -> Option<usize> {
    if let Some(at) = entries.iter().position(|entry| entry.severity == "PANIC") {
        return Some(at);
    }
    let position = |part: &str| {
        entries
            .iter()
            .position(|entry| entry.message.contains(part))
    };
    // Once clients can connect, a FATAL is theirs unless the startup process exited after it.
    let end = match position("startup process (PID") {
        Some(at) if entries[at].message.contains("exited with") => at,
        _ if position("is ready to accept").is_some() => return None,
        _ => entries.len(),
    };
    entries[..end].iter().rposition(|entry| {
        entry.severity == "FATAL"
            && !SESSION_ERRORS
                .iter()
                .any(|part| entry.message.contains(part))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_sessions_are_not_the_cause() {
        let log = "[1] FATAL:  22023: recovery aborted\n[1] DETAIL:  too low\n\
                   [2] FATAL:  the database system is starting up\n\
                   [3] LOG:  statement: SELECT 'PANIC:  a\n\tPANIC:  b'\n";
        assert_eq!(
            cause_in_stderr(log).as_deref(),
            Some("FATAL:  recovery aborted (too low)")
        );
        let killed = "LOG:  database system is ready to accept connections\n\
                      FATAL:  role \"x\" does not exist\n";
        assert_eq!(cause_in_stderr(killed), None);
    }

    #[test]
    fn parameters_are_suspected_only_of_errors_that_they_can_cause() {
        let recovery = "LOG:  database system was shut down in recovery\n";
        for (before, error, expected) in [
            ("", "could not map anonymous shared memory", true),
            ("", "could not create any TCP/IP sockets", false),
            ("", "lock file \"postmaster.pid\" already exists", false),
            (recovery, "slot \"s\" exists, but wal_level < logical", true),
            (recovery, "requested timeline 3 is not a child", false),
        ] {
            let entries = Format::Stderr.entries(&format!("{before}FATAL:  {error}\n"));
            assert_eq!(of_parameters(&entries).is_some(), expected, "{error}");
        }
    }

    #[test]
    fn a_receiver_error_lasts_until_streaming_begins() {
        let error = "FATAL:  could not connect to the primary server: refused";
        let find = |after| of_receiver(&Format::Stderr.entries(&format!("{error}\n{after}")));
        assert_eq!(find("FATAL:  too many clients").as_deref(), Some(error));
        assert_eq!(find("LOG:  started streaming WAL from primary"), None);
        let full = "FATAL:  could not write to file \"pg_wal/xlogtemp.9\": No space left on device";
        assert_eq!(find(full).as_deref(), Some(full));
    }

    #[test]
    fn plain_output_is_the_cause_if_nothing_follows_it() {
        assert_eq!(
            cause_in_stderr("postgres: no\n").as_deref(),
            Some("postgres: no")
        );
        assert_eq!(cause_in_stderr("cp: no\nLOG:  redo starts\n"), None);
    }
}
