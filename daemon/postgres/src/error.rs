//! Errors of operations on this member's PostgreSQL server.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_core::{Lsn, TimelineId};

use crate::marker::Marker;
use crate::sql_error::SqlError;
use crate::supervisor::{SupervisorError, ToolExit};

/// A failed operation on the server. The variant tells the caller how it can recover.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The daemon cannot act as the configured operating system user.
    #[error(transparent)]
    User(#[from] cluster_host::user::Error),
    /// A volume could not be measured.
    #[error(transparent)]
    UnknownSpace(std::io::Error),
    /// The binaries are too old, or are not PostgreSQL's.
    #[error("unsupported PostgreSQL version `{found}` (13 or newer is required)")]
    UnsupportedVersion {
        /// The output of `postgres --version`.
        found: String,
    },
    /// A file operation failed.
    #[error("could not {verb} {path}")]
    File {
        /// The operation.
        verb: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The control file is incomplete or unreadable.
    #[error("could not read the control file: missing or invalid: {label}")]
    ControlData {
        /// The field's label, or the error output of `pg_controldata`.
        label: String,
    },
    /// A tool could not be started.
    #[error("could not run {tool}")]
    RunTool {
        /// The tool's name.
        tool: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A tool exited with an error.
    #[error("{tool} failed ({exit}): {output}")]
    ToolFailed {
        /// The tool's name.
        tool: String,
        /// Its exit status.
        exit: ToolExit,
        /// The last lines of its output.
        output: String,
    },
    /// A tool did not finish in time.
    #[error("{tool} did not finish within {limit:?}")]
    ToolTimedOut {
        /// The tool's name.
        tool: String,
        /// The timeout.
        limit: Duration,
    },
    /// The guard rejected a request or is unreachable.
    #[error("request to clusterd-guard failed: {0}")]
    Supervisor(#[from] SupervisorError),
    /// A connection attempt or an SQL statement failed.
    #[error("could not run an SQL statement")]
    Sql {
        /// The cause.
        #[source]
        source: SqlError,
    },
    /// A connection attempt or an SQL statement timed out.
    #[error("the server did not respond within {limit:?}")]
    SqlTimedOut {
        /// The timeout.
        limit: Duration,
    },
    /// A new session is stuck behind a lock.
    #[error("new sessions are waiting for a lock on a system catalog or database")]
    LoginBlocked,
    /// A statement that must return one row returned none.
    #[error("an SQL statement unexpectedly returned no rows")]
    NoRow,
    /// The operation requires a stopped server.
    #[error("the server is running")]
    IsRunning,
    /// A start was attempted after [`super::Postgres::stop_permanently`].
    #[error("the server stays stopped until clusterd starts again")]
    StaysStopped,
    /// The operation requires a running server.
    #[error("the server is not running: {why}")]
    NotRunning {
        /// The reason.
        why: String,
    },
    /// The operation requires an empty data directory.
    #[error("the data directory is not empty")]
    NotEmpty,
    /// The data directory must not be started.
    #[error("the data directory cannot be used: {why}")]
    Unusable {
        /// The reason.
        why: String,
    },
    /// The data directory has the marker of an interrupted operation.
    #[error("an earlier {} was interrupted; the data directory must be cloned again", marker.as_str())]
    Unfinished {
        /// The interrupted operation.
        marker: Marker,
    },
    /// The sync quorum is not newer than the last one set on this server.
    #[error("cannot set sync quorum {asked}: sync quorum {newest} is already set")]
    StaleSyncQuorum {
        /// The rejected quorum.
        asked: cluster_core::SyncQuorumId,
        /// The newest quorum that was set.
        newest: cluster_core::SyncQuorumId,
    },
    /// One or more parameters are invalid.
    #[error("invalid parameters: {}", problems.join("; "))]
    Parameters {
        /// All problems, each with the parameter's name.
        problems: Vec<String>,
    },
    /// A wait timed out.
    #[error("{what} took longer than {limit:?}")]
    TimedOut {
        /// The operation.
        what: &'static str,
        /// The timeout.
        limit: Duration,
    },
    /// The requested timeline is already in use, or is not newer than the server's.
    #[error("cannot promote onto timeline {wanted}: {why}")]
    TimelineTaken {
        /// The requested timeline.
        wanted: TimelineId,
        /// The reason.
        why: String,
    },
    /// The server was promoted onto an unexpected timeline, and has been killed.
    #[error("promoted onto timeline {found} instead of {wanted}; the server was killed")]
    WrongTimeline {
        /// The requested timeline.
        wanted: TimelineId,
        /// The actual timeline.
        found: TimelineId,
    },
    /// The server is not a standby detached from all WAL sources, so it must not be promoted.
    #[error("the server is not sealed (detached from all WAL sources): {why}")]
    NotSealed {
        /// The reason.
        why: String,
    },
    /// pg_rewind cannot repair the directory; it must be cloned.
    #[error("cannot rewind the data directory, so it must be cloned: {why}")]
    NeedsClone {
        /// The reason.
        why: String,
    },
    /// The source of a clone or rewind is unreachable. Nothing was changed.
    #[error("could not connect to the source server: {why}")]
    SourceUnreachable {
        /// The tool's error output.
        why: String,
    },
    /// The source of a clone has another system identifier. Nothing was changed.
    #[error(
        "the source server has system identifier {found}, but this cluster has {wanted}; \
         nothing was copied"
    )]
    WrongSystemIdentifier {
        /// The source's system identifier.
        found: u64,
        /// The cluster's system identifier.
        wanted: u64,
    },
    /// The source was promoted in a newer epoch during the clone.
    #[error(
        "the clone is on timeline {found} instead of {wanted}: its source has moved to \
         another epoch; nothing was changed"
    )]
    CopyOfAnotherTimeline {
        /// The clone's timeline.
        found: TimelineId,
        /// The timeline of the expected epoch.
        wanted: TimelineId,
    },
    /// A finished copy failed verification. Nothing was changed.
    #[error("the copy is invalid: {why}")]
    InvalidCopy {
        /// The verification error.
        why: String,
    },
    /// A volume is missing, or the operation cannot preserve the layout. Nothing was changed.
    #[error("{why}")]
    Layout {
        /// The location and its problem.
        why: String,
    },
    /// A major upgrade is not possible.
    #[error("{why}")]
    Upgrade {
        /// The problem and its remedy.
        why: String,
    },
    /// The volume is too small.
    #[error("not enough disk space: {needs_bytes} bytes needed, {has_bytes} available")]
    NoSpace {
        /// The estimated space needed.
        needs_bytes: u64,
        /// The space available.
        has_bytes: u64,
    },
    /// WAL could not be read from `from`.
    #[error("could not find the end of WAL from {from}: {why}")]
    EndOfWal {
        /// Where reading began.
        from: Lsn,
        /// The WAL reader's error.
        why: String,
    },
    /// A health probe of a volume or of a commit failed.
    #[error("the {what} probe failed: {why}")]
    Probe {
        /// The probe's name.
        what: &'static str,
        /// The reason.
        why: String,
    },
}

impl Error {
    pub(crate) fn unusable(why: impl Into<String>) -> Error {
        Error::Unusable { why: why.into() }
    }

    pub(crate) fn not_running(why: impl Into<String>) -> Error {
        Error::NotRunning { why: why.into() }
    }

    pub(crate) fn not_sealed(why: impl Into<String>) -> Error {
        Error::NotSealed { why: why.into() }
    }

    pub(crate) fn source_unreachable(why: impl Into<String>) -> Error {
        Error::SourceUnreachable { why: why.into() }
    }

    pub(crate) fn needs_clone(why: impl Into<String>) -> Error {
        Error::NeedsClone { why: why.into() }
    }

    /// For `map_err`: names the failed operation and its file.
    pub(crate) fn file(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::File {
            verb,
            path: path.to_owned(),
            source,
        }
    }

    /// The server's error message if it sent one, otherwise this error's text.
    pub fn short_message(&self) -> String {
        match self {
            Error::Sql { source } => source.message(),
            other => other.to_string(),
        }
    }
}
