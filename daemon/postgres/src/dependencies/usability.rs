//! Tests whether the server can use one locale, collation or library.

use postgres_protocol::escape::escape_literal;

use super::SESSION_LIMIT;
use super::order::SortOrder;
use crate::Error;
use crate::session::Session;

/// A damaged library can crash the server. After this many loads that ended their session, it is
/// left alone until its file changes.
const MAX_LOST_SESSIONS: u8 = 2;

#[derive(Default)]
pub(super) struct Test {
    pub is_current: bool,
    pub failure: Option<String>,
    /// The version of a collation.
    pub version: Option<String>,
    /// Whether `version` and `order` are those of the running server.
    pub is_compared: bool,
    pub order: Option<SortOrder>,
    pub lost_sessions: u8,
}

impl Test {
    /// Records a success or a fault of the host, and returns any other error.
    pub fn record<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error) if !is_missing_dependency(&error) => Err(error),
            result => {
                self.is_current = true;
                self.failure = result.as_ref().err().map(Error::short_message);
                Ok(result.ok())
            }
        }
    }

    /// `collation` is an identifier that the server has quoted.
    pub async fn compare(&mut self, session: &Session, collation: &str) -> Result<(), Error> {
        let query = format!(
            "SELECT pg_collation_actual_version($1::text::regcollation), 'a' < 'b' COLLATE {collation}"
        );
        let row = self.record(
            session
                .query_one(SESSION_LIMIT, &query, &[&collation])
                .await,
        )?;
        self.version = row.and_then(|row| row.get(0));
        let sorter = self.version.as_ref().map(|_| session);
        self.sort_samples(sorter, Some(collation)).await
    }

    /// Completes the test of a collation, or of the database's default. It has no order without a `session`.
    pub async fn sort_samples(
        &mut self,
        session: Option<&Session>,
        collation: Option<&str>,
    ) -> Result<(), Error> {
        // A failed or canceled query leaves the test due.
        self.is_current = false;
        self.order = match session {
            Some(session) => SortOrder::of(session, collation).await?,
            None => None,
        };
        (self.is_current, self.is_compared) = (true, true);
        Ok(())
    }

    pub async fn load(&mut self, session: &Session, library: &str) -> Result<(), Error> {
        if self.lost_sessions >= MAX_LOST_SESSIONS {
            self.is_current = true;
            self.failure = Some("loading it ends the session".to_owned());
            return Ok(());
        }
        // PostgreSQL 18 searches dynamic_library_path for a function's `$libdir/name`, but not in LOAD.
        let mut result = Ok(());
        for name in [
            Some(library),
            library
                .strip_prefix("$libdir/")
                .filter(|_| session.server_version >= Some(180_000)),
        ]
        .into_iter()
        .flatten()
        {
            result = session
                .batch(SESSION_LIMIT, &format!("LOAD {}", escape_literal(name)))
                .await;
            if !result.as_ref().is_err_and(is_missing_dependency) {
                break;
            }
        }
        let is_lost = result.as_ref().is_err_and(Error::is_disconnect);
        self.lost_sessions = if is_lost { self.lost_sessions + 1 } else { 0 };
        match self.record(result) {
            // The library's own code ran and objected, for example to not being preloaded.
            Err(error) if !is_lost && error.sql_state().is_some() => self.record(Ok(())).map(drop),
            other => other.map(drop),
        }
    }
}

/// Whether the server could not load a locale or library. Most of these errors have no SQLSTATE of
/// their own, so the place that raised them has to tell.
fn is_missing_dependency(error: &Error) -> bool {
    let Error::Sql { source } = error else {
        return false;
    };
    source.as_db_error().is_some_and(|error| {
        let file = error.file().unwrap_or_default();
        file == "dfmgr.c"
            || file.starts_with("pg_locale")
            || error.routine() == Some("CheckMyDatabase")
                && ["XX000", "22023"].contains(&error.code().code())
    })
}
