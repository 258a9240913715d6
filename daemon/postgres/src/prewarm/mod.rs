//! Loads the blocks in the primary's shared buffers into those of a standby.
//!
//! The primary creates the functions, which reach the standby through WAL. The standby lists the
//! primary's blocks as the rewind role, and reads them from its own files. Dropping any future of
//! this module cancels its statement and closes its session.

mod functions;
mod hot_blocks;
mod install;
mod load;

use std::sync::Arc;
use std::time::Duration;

use crate::session::Session;
use crate::yielding::RAW_DATABASE_NAME;
use crate::{Databases, Error, PostgresOptions, Remote, Sessions, limits};

/// The limit for one scan of the primary's shared buffers, which may be very large.
const SCAN_LIMIT: Duration = Duration::from_secs(120);
/// Lower OIDs and file numbers belong to the system catalogs. Source: `FirstNormalObjectId`.
const FIRST_USER_OID: u32 = 16384;
/// The delay before a failed step is repeated, so that concurrent DDL can finish.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Why prewarming failed, as a whole or in one database.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrewarmError {
    /// The primary has not created a function yet.
    #[error("the function {function} does not exist in database {database}")]
    NotInstalled {
        /// The qualified name of the function.
        function: String,
        /// The database.
        database: String,
    },
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

impl From<Error> for PrewarmError {
    fn from(error: Error) -> Self {
        Self::Failed(error.server_message())
    }
}

impl PrewarmError {
    fn in_database(database: &str, error: &Error) -> Self {
        Self::Failed(format!("database {database}: {}", error.server_message()))
    }
}

/// The result of one pass over all databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrewarmOutcome {
    /// The number of the primary's blocks that were chosen.
    pub wanted: u64,
    /// How many of them were read, or found in shared buffers.
    pub loaded: u64,
    /// The failures, at most one for each database. The other databases were still processed.
    pub errors: Vec<PrewarmError>,
}

/// Installs the prewarm functions on a primary, and fills a standby's shared buffers.
#[derive(Clone)]
pub struct Prewarmer {
    options: Arc<PostgresOptions>,
    databases: Databases,
    sessions: Sessions,
    remote: Remote,
}

impl Prewarmer {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        databases: &Databases,
        sessions: &Sessions,
        remote: &Remote,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            databases: databases.clone(),
            sessions: sessions.clone(),
            remote: remote.clone(),
        }
    }

    /// Opens a session in a database. `None` if it is gone, closed, a template or being dropped
    /// (-2), or if its name is not UTF-8.
    async fn connect(
        &self,
        database: u32,
        statement_limit: Duration,
    ) -> Result<Option<Session>, PrewarmError> {
        let query = format!(
            "SELECT {RAW_DATABASE_NAME} FROM pg_database \
             WHERE oid = $1::oid AND datallowconn AND NOT datistemplate AND datconnlimit <> -2"
        );
        let shared = self.sessions.shared().await?;
        let rows = shared
            .query(limits::STATEMENT, &query, &[&database])
            .await?;
        let name = rows.first().map(|row| row.get::<_, Vec<u8>>(0));
        let Some(Ok(name)) = name.map(String::from_utf8) else {
            return Ok(None);
        };
        match self.sessions.connect_to(&name, statement_limit).await {
            Ok(session) => Ok(Some(session)),
            Err(error) => Err(PrewarmError::in_database(&name, &error)),
        }
    }
}
