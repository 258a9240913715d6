//! What a member reports about its repository and its archiving.

use serde::{Deserialize, Serialize};

/// A backup repository and the identifier in its marker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryIdentity {
    /// The configured path or URL.
    pub location: String,
    /// The identifier.
    pub id: String,
}

/// A primary's WAL archiving progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveReport {
    /// The latest archived file. `None` if none was archived since daemon start or promotion.
    pub newest: Option<String>,
    /// All commits before this time are archived, in Unix milliseconds on the primary's clock.
    /// `None` if not yet known.
    pub recoverable_unix_ms: Option<u64>,
    /// Number of WAL files waiting to be archived.
    pub waiting: u64,
    /// Set if the last attempt failed.
    pub failure: Option<ArchiveFailure>,
    /// Why the current, partial segment could not be uploaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream_failure: Option<String>,
}

/// An ongoing WAL archiving failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveFailure {
    /// The error of the last attempt.
    pub why: String,
    /// When attempts started failing, in Unix milliseconds.
    pub since_unix_ms: u64,
}
