//! Polls the server's WAL flush position. Uses its own session, so that it never delays the member
//! loop on the shared one.

use crate::session::Session;
use crate::{Error, Sessions, limits, sql};

/// The end of the flushed WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlushPosition {
    /// The segment's file name in `pg_wal`.
    pub segment: String,
    /// The byte offset within the segment.
    pub offset: u64,
}

/// Polls the flush position of one server.
pub struct FlushWatch {
    sessions: Sessions,
    session: Option<Session>,
}

impl FlushWatch {
    /// Creates a watch that connects on first use.
    pub fn new(sessions: Sessions) -> FlushWatch {
        FlushWatch {
            sessions,
            session: None,
        }
    }

    /// The current flush position. `None` while the server is in recovery.
    ///
    /// # Errors
    /// The server does not respond. The next call reconnects.
    pub async fn poll(&mut self) -> Result<Option<FlushPosition>, Error> {
        let session = match self.session.take() {
            Some(session) if !self.sessions.databases.should_move(&session) => session,
            Some(_) | None => self.sessions.connect().await?,
        };
        let limit = limits::STATEMENT;
        let rows = session.query(limit, sql::FLUSHED, &[]).await?;
        self.session = Some(session);
        Ok(rows.first().map(|row| FlushPosition {
            segment: row.get("segment"),
            offset: u64::try_from(row.get::<_, i32>("segment_offset")).unwrap_or(0),
        }))
    }

    /// Closes the session.
    pub fn disconnect(&mut self) {
        self.session = None;
    }
}
