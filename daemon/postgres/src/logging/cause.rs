//! Finds the error that ended a server among those that only ended a session.

use cluster_core::model::settings::secrets::mask_message;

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
        return Some(last.message.clone());
    };
    let fatal = &entries[at];
    let cause = format!("{}:  {}", fatal.severity, fatal.message);
    let mut detail = &fatal.detail;
    if SUMMARIES.iter().any(|part| fatal.message.contains(part))
        && let Some(reason) = entries[..at].iter().rfind(|entry| entry.severity == "LOG")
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
