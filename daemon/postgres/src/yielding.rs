//! Background work in a user's database, in short sessions that give way to other work.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use tokio_postgres::Row;

use crate::session::Session;
use crate::sql::OWN_PID;
use crate::{Error, Sessions};

/// One statement may read a whole index or a large sample of a table.
const STATEMENT_LIMIT: Duration = Duration::from_secs(6 * 3600);
/// Timeout for the short statements around it.
const QUERY_LIMIT: Duration = Duration::from_secs(60);
/// DROP DATABASE and CREATE DATABASE wait five seconds for other sessions to leave.
const SESSION_LIFETIME: Duration = Duration::from_secs(1);
/// How often a running statement looks for sessions that wait for it.
const YIELD_CHECK_EVERY: Duration = Duration::from_millis(250);

/// `datname` as bytes, without conversion to the client's encoding: a login must send these bytes.
/// Our client library can send only UTF-8.
pub(crate) const RAW_DATABASE_NAME: &str = "\
CASE WHEN getdatabaseencoding() = 'UTF8' THEN textsend(datname::text) \
  ELSE replace(datname::text, chr(92), repeat(chr(92), 2))::bytea END";

/// The databases `d` that the daemon can log in to. No client encoding of ours can be converted to
/// `MULE_INTERNAL`.
pub(crate) const TESTABLE_DATABASES: &str = "FROM pg_database d \
WHERE datallowconn AND datconnlimit <> -2 AND pg_encoding_to_char(encoding) <> 'MULE_INTERNAL'";

/// Terminates backend `$1` if a session or WAL replay waits for its locks or for its database.
const YIELD: &str = "\
SELECT pg_terminate_backend(own.pid) FROM pg_stat_get_activity($1) own WHERE EXISTS (SELECT FROM pg_locks l \
  WHERE NOT l.granted AND own.pid = ANY(pg_blocking_pids(l.pid)) \
  OR l.classid = 'pg_database'::regclass AND l.objid = own.datid AND l.mode IN ('ShareLock', 'AccessExclusiveLock'))";

impl Sessions {
    /// The names of the databases that allow connections. They need not be UTF-8.
    pub(crate) async fn connectable_databases(&self) -> Result<Vec<Vec<u8>>, Error> {
        let query = format!(
            "SELECT {RAW_DATABASE_NAME} FROM pg_database \
             WHERE datallowconn AND datconnlimit <> -2 ORDER BY oid"
        );
        let rows = self.query(QUERY_LIMIT, &query, &[]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }
}

/// Runs statements in one database, and reconnects as needed.
pub(crate) struct YieldingSession<'a> {
    sessions: &'a Sessions,
    database: &'a str,
    /// Statements to run after each connect.
    setup: Option<&'a str>,
    /// The session, its backend's pid, and when it was opened.
    open: Option<(Session, i32, Instant)>,
}

impl<'a> YieldingSession<'a> {
    pub(crate) fn new(sessions: &'a Sessions, database: &'a str, setup: Option<&'a str>) -> Self {
        YieldingSession {
            sessions,
            database,
            setup,
            open: None,
        }
    }

    /// Connects in advance, to tell an inaccessible database from a failed statement.
    pub(crate) async fn connect(&mut self) -> Result<(), Error> {
        self.open = Some(self.take_or_open().await?);
        Ok(())
    }

    /// Runs one statement. It fails with a disconnect if it had to give way.
    pub(crate) async fn query(&mut self, query: &str) -> Result<Vec<Row>, Error> {
        let (session, pid, opened) = self.take_or_open().await?;
        let rows = {
            let mut running = std::pin::pin!(session.query(STATEMENT_LIMIT, query, &[]));
            loop {
                if let Ok(rows) = timeout(YIELD_CHECK_EVERY, &mut running).await {
                    break rows?;
                }
                // On failure the statement keeps running, and is examined again.
                if let Ok(observer) = self.sessions.shared().await {
                    let _ = observer.query(QUERY_LIMIT, YIELD, &[&pid]).await;
                }
            }
        };
        self.open = Some((session, pid, opened));
        Ok(rows)
    }

    /// Disconnects if the session would be too old at that time.
    pub(crate) fn expire(&mut self, at: Instant) {
        self.open
            .take_if(|(_, _, opened)| at > *opened + SESSION_LIFETIME);
    }

    async fn take_or_open(&mut self) -> Result<(Session, i32, Instant), Error> {
        self.expire(Instant::now());
        if let Some(open) = self.open.take() {
            return Ok(open);
        }
        let session = Box::pin(self.sessions.connect_to(self.database, STATEMENT_LIMIT)).await?;
        if let Some(setup) = self.setup {
            session.batch(QUERY_LIMIT, setup).await?;
        }
        let pid = session.query_one(QUERY_LIMIT, OWN_PID, &[]).await?.get(0);
        Ok((session, pid, Instant::now()))
    }
}
