//! How far this server's WAL is on disk, asked again and again over a session of its own: the kept one belongs to the
//! member's loop, which nothing may hold up.

use super::session::Session;
use super::{Error, Postgres, sql};

/// Where the WAL that is flushed ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flushed {
    /// File in `pg_wal`.
    pub segment: String,
    /// Within it. Unit: bytes.
    pub offset: u64,
}

/// Asks one server.
pub struct FlushWatch {
    postgres: Postgres,
    session: Option<Session>,
}

impl FlushWatch {
    /// Connects when it is first asked.
    pub fn of(postgres: Postgres) -> FlushWatch {
        FlushWatch {
            postgres,
            session: None,
        }
    }

    /// Where WAL ends now; none while the server is in recovery.
    ///
    /// # Errors
    /// It does not answer; asked again it is connected to anew.
    pub async fn look(&mut self) -> Result<Option<Flushed>, Error> {
        let session = match self.session.take() {
            Some(session) if !self.postgres.should_move(&session) => session,
            Some(_) | None => self.postgres.connect().await?,
        };
        let limit = self.postgres.limits().observe;
        let rows = session.query(limit, sql::FLUSHED, &[]).await?;
        self.session = Some(session);
        Ok(rows.first().map(|row| Flushed {
            segment: row.get("segment"),
            offset: u64::try_from(row.get::<_, i32>("place")).unwrap_or(0),
        }))
    }

    /// Ends the session.
    pub fn rest(&mut self) {
        self.session = None;
    }
}
