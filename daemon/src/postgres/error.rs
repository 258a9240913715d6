//! What can go wrong with this member's server.

use std::path::PathBuf;
use std::time::Duration;

use cluster_core::model::{Lsn, TimelineId};

use super::{Marker, SupervisorError, ToolExit};

/// What could not be done, and so what the caller may do instead.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system does not know the configured user.
    #[error("the operating system has no user `{name}`")]
    NoSuchUser {
        /// The name.
        name: String,
    },
    /// We are neither root nor the configured user.
    #[error("PostgreSQL is to run as `{name}`, and this process is neither root nor that user")]
    WrongUser {
        /// The configured user.
        name: String,
    },
    /// The programs are too old or are no PostgreSQL.
    #[error("unsupported PostgreSQL: `{found}` (13 or newer is needed)")]
    UnsupportedVersion {
        /// What `postgres --version` said.
        found: String,
    },
    /// A file operation failed.
    #[error("could not {verb} {path}")]
    File {
        /// What was tried.
        verb: &'static str,
        /// On what.
        path: PathBuf,
        /// How it failed.
        #[source]
        source: std::io::Error,
    },
    /// The control file lacks something or cannot be read.
    #[error("could not read the control file: missing or bad: {label}")]
    ControlData {
        /// The label, or what the tool said.
        label: String,
    },
    /// A program could not be started.
    #[error("could not run {tool}")]
    RunTool {
        /// Its name.
        tool: String,
        /// How it failed.
        #[source]
        source: std::io::Error,
    },
    /// A program ended with an error.
    #[error("{tool} failed ({exit:?}): {said}")]
    ToolFailed {
        /// Its name.
        tool: String,
        /// How it ended.
        exit: ToolExit,
        /// The end of its output.
        said: String,
    },
    /// A program did not end in time.
    #[error("{tool} did not end within {limit:?}")]
    ToolTimedOut {
        /// Its name.
        tool: String,
        /// The limit.
        limit: Duration,
    },
    /// The guard refused or cannot be reached.
    #[error("the guard did not do it: {0}")]
    Supervisor(#[from] SupervisorError),
    /// A statement failed.
    #[error("could not run a statement")]
    Sql {
        /// How it failed.
        #[source]
        source: Box<tokio_postgres::Error>,
    },
    /// A statement or a connection took too long.
    #[error("the server did not answer within {limit:?}")]
    SqlTimedOut {
        /// The limit.
        limit: Duration,
    },
    /// A new session is stuck behind a lock.
    #[error("new sessions are waiting for a lock on a system catalog or database")]
    LoginBlocked,
    /// A statement returned nothing where one row was certain.
    #[error("a statement returned no row")]
    NoRow,
    /// The server runs, and this needs it stopped.
    #[error("the server is running")]
    IsRunning,
    /// The server does not run, and this needs it.
    #[error("the server is not running: {why}")]
    NotRunning {
        /// In words.
        why: String,
    },
    /// The data directory is not empty, and this needs it empty.
    #[error("the data directory is not empty")]
    NotEmpty,
    /// The data directory must not be started.
    #[error("the data directory cannot be used: {why}")]
    Unusable {
        /// Why.
        why: String,
    },
    /// Something unfinished was found.
    #[error("an interrupted {} was found; only a new clone cures it", marker.word())]
    Unfinished {
        /// What.
        marker: Marker,
    },
    /// A rule that is not newer than the newest one written here.
    #[error("rule {asked} was asked for, rule {newest} was given already")]
    OldRule {
        /// The one refused.
        asked: cluster_core::model::RuleId,
        /// The newest.
        newest: cluster_core::model::RuleId,
    },
    /// Parameters that would not be accepted; every problem.
    #[error("bad parameters: {}", problems.join("; "))]
    Parameters {
        /// Each with its name.
        problems: Vec<String>,
    },
    /// A wait of ours came to its limit.
    #[error("{what} took longer than {limit:?}")]
    TimedOut {
        /// For what.
        what: &'static str,
        /// The limit.
        limit: Duration,
    },
    /// The timeline asked for is already taken, or lies behind.
    #[error("cannot promote onto timeline {wanted}: {why}")]
    TimelineTaken {
        /// The timeline asked for.
        wanted: TimelineId,
        /// Why not.
        why: String,
    },
    /// It promoted, but onto another timeline; it was killed.
    #[error("promoted onto timeline {found} instead of {wanted}; the server was killed")]
    WrongTimeline {
        /// The timeline asked for.
        wanted: TimelineId,
        /// The one found.
        found: TimelineId,
    },
    /// It still follows somebody, so it may not be promoted.
    #[error("it is not sealed: {why}")]
    NotSealed {
        /// In words.
        why: String,
    },
    /// A rewind cannot help: only a clone can.
    #[error("a rewind is not possible, a clone is needed: {why}")]
    NeedsClone {
        /// Why.
        why: String,
    },
    /// The source of a copy could not be reached; nothing was changed.
    #[error("could not reach the source: {why}")]
    SourceUnreachable {
        /// What the tool said.
        why: String,
    },
    /// The source of a copy is another database; nothing was changed.
    #[error(
        "the source is database system {found}, not this cluster's {wanted}: nothing was copied"
    )]
    WrongDatabase {
        /// What the source says.
        found: u64,
        /// The cluster's.
        wanted: u64,
    },
    /// The source was granted another epoch while the copy was made.
    #[error(
        "the copy is on timeline {found}, not {wanted}: its source serves another epoch by now; \
         nothing was changed"
    )]
    CopyOfAnotherTimeline {
        /// What the copy says.
        found: TimelineId,
        /// The epoch's.
        wanted: TimelineId,
    },
    /// A finished copy did not pass its check; nothing was changed.
    #[error("the copy is not good: {why}")]
    BadCopy {
        /// What the check said.
        why: String,
    },
    /// The volume is too small.
    #[error("no room: needs {needs_bytes} bytes, has {has_bytes}")]
    NoRoom {
        /// Estimated need.
        needs_bytes: u64,
        /// Free now.
        has_bytes: u64,
    },
    /// WAL could not be read from `from`.
    #[error("could not find the end of WAL from {from}: {why}")]
    EndOfWal {
        /// Where reading began.
        from: Lsn,
        /// What the tool said.
        why: String,
    },
    /// A volume or a commit did not answer its probe.
    #[error("the {what} probe failed: {why}")]
    Probe {
        /// Which.
        what: &'static str,
        /// How.
        why: String,
    },
}

impl Error {
    /// The server's own words, where it has said something.
    pub(super) fn said(&self) -> String {
        match self {
            Error::Sql { source } => source
                .as_db_error()
                .map_or_else(|| source.to_string(), |error| error.message().to_owned()),
            other => other.to_string(),
        }
    }
}
