//! Lists the sessions that block others, are blocked, or have the oldest transactions.

use tokio_postgres::Row;

use crate::session::{Text, unsigned};
use crate::{Error, Sessions, limits};

/// `pg_blocking_pids` briefly locks the lock manager, so it is called only for sessions that wait.
/// An idle session is listed only if it blocks another, as with an advisory lock.
const BUSY_SESSIONS: &str = "\
WITH activity AS MATERIALIZED (SELECT *, \
    CASE WHEN wait_event_type = 'Lock' THEN pg_blocking_pids(pid) ELSE '{}'::int4[] END AS blockers \
  FROM pg_stat_activity WHERE pid <> pg_backend_pid()), \
ranked AS (SELECT *, CASE WHEN cardinality(blockers) > 0 THEN 2 \
    WHEN pid IN (SELECT unnest(blockers) FROM activity) THEN 1 ELSE 3 END AS urgency FROM activity) \
SELECT pid, coalesce(usename::text, ''), coalesce(datname::text, ''), \
  coalesce(nullif(application_name, ''), nullif(backend_type, 'client backend'), ''), \
  coalesce(host(client_addr), ''), coalesce(state, ''), coalesce(wait_event_type || ':' || wait_event, ''), \
  ARRAY(SELECT DISTINCT unnest(blockers) ORDER BY 1), \
  (extract(epoch FROM clock_timestamp() - xact_start) * 1000)::int8, \
  (extract(epoch FROM clock_timestamp() - state_change) * 1000)::int8, \
  coalesce(query, ''), count(*) OVER () \
FROM ranked WHERE urgency < 3 OR xact_start IS NOT NULL AND backend_type <> 'parallel worker' \
ORDER BY urgency, xact_start, pid LIMIT $1";

/// The first words of PostgreSQL's SQL commands, and of the activity of an autovacuum worker.
const KEYWORDS: &str = "ABORT ALTER ANALYZE AUTOVACUUM BEGIN CALL CHECKPOINT CLOSE CLUSTER COMMENT \
    COMMIT COPY CREATE DEALLOCATE DECLARE DELETE DISCARD DO DROP END EXECUTE EXPLAIN FETCH GRANT IMPORT \
    INSERT LISTEN LOAD LOCK MERGE MOVE NOTIFY PREPARE REASSIGN REFRESH REINDEX RELEASE RESET REVOKE \
    ROLLBACK SAVEPOINT SECURITY SELECT SET SHOW START TABLE TRUNCATE UNLISTEN UPDATE VACUUM VALUES WITH";

/// A row of `pg_stat_activity`. It has no `Debug`, so that its statement cannot reach a log.
pub struct BusySession {
    /// Its process ID.
    pub pid: u32,
    /// Its role.
    pub user: String,
    /// Its database.
    pub database: String,
    /// Its `application_name`, or the type of a background process.
    pub application: String,
    /// The client's IP address; empty for a Unix socket.
    pub client: String,
    /// Such as `idle in transaction`.
    pub state: String,
    /// Such as `Lock:relation`; empty if it does not wait.
    pub wait_event: String,
    /// The sessions that keep it from a lock. 0 stands for a prepared transaction.
    pub blocked_by: Vec<u32>,
    /// The age of its transaction.
    pub transaction_ms: Option<u64>,
    /// The time in its state.
    pub state_ms: Option<u64>,
    /// The keyword that the statement begins with, which reveals none of its values.
    pub command: &'static str,
    /// Its latest statement, which can contain rows and secrets.
    pub statement: String,
}

/// The first of the busy sessions.
pub struct BusySessions {
    /// Those that only block, then the blocked ones, then the rest; each by the age of the transaction.
    pub sessions: Vec<BusySession>,
    /// How many there are without the limit.
    pub total: u64,
}

impl Sessions {
    /// At most `limit` of the busy sessions. This also works when no connection slot is free.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn busy(&self, limit: u32) -> Result<BusySessions, Error> {
        let (session, limit) = (self.new_or_shared().await?, i64::from(limit));
        let rows = session
            .query(limits::STATEMENT, BUSY_SESSIONS, &[&limit])
            .await?;
        Ok(BusySessions {
            sessions: rows.iter().map(busy_session).collect(),
            total: rows.first().map_or(0, |row| unsigned(row.get(11))),
        })
    }
}

fn busy_session(row: &Row) -> BusySession {
    let text = |column: usize| row.get::<_, Text>(column).0;
    let age = |column: usize| row.get::<_, Option<i64>>(column).map(unsigned);
    let blockers: Vec<i32> = row.get(7);
    let statement = text(10);
    BusySession {
        pid: row.get::<_, i32>(0).unsigned_abs(),
        user: text(1),
        database: text(2),
        application: text(3),
        client: text(4),
        state: text(5),
        wait_event: text(6),
        blocked_by: blockers.into_iter().map(i32::unsigned_abs).collect(),
        transaction_ms: age(8),
        state_ms: age(9),
        command: command(&statement),
        statement,
    }
}

/// Only a known keyword is returned, because a client can send any text.
fn command(statement: &str) -> &'static str {
    let mut words = skip_comments(statement).split(|c: char| !c.is_alphanumeric());
    let first = words.next().unwrap_or_default();
    let mut known = KEYWORDS.split(' ');
    known
        .find(|it| it.eq_ignore_ascii_case(first))
        .unwrap_or_default()
}

/// The statement from its first token on. It is empty if a comment does not end, as when
/// `track_activity_query_size` has cut it off.
fn skip_comments(statement: &str) -> &str {
    let mut rest = statement.trim_start();
    loop {
        let after = if let Some(comment) = rest.strip_prefix("--") {
            comment.split_once(['\n', '\r']).map(|(_, after)| after)
        } else if let Some(comment) = rest.strip_prefix("/*") {
            after_block_comment(comment)
        } else {
            return rest;
        };
        rest = after.unwrap_or_default().trim_start();
    }
}

/// What follows the block comment that `rest` is inside of. In PostgreSQL, these comments nest.
fn after_block_comment(mut rest: &str) -> Option<&str> {
    let mut depth = 1_usize;
    while depth > 0 {
        rest = &rest[rest.find(['/', '*'])?..];
        (depth, rest) = match (rest.strip_prefix("/*"), rest.strip_prefix("*/")) {
            (Some(after), _) => (depth + 1, after),
            (_, Some(after)) => (depth - 1, after),
            (None, None) => (depth, &rest[1..]),
        };
    }
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_a_keyword_or_nothing() {
        for (statement, expected) in [
            ("\n alter role ann password 'hunter2'", "ALTER"),
            ("SELECT(1)", "SELECT"),
            ("autovacuum: VACUUM public.orders", "AUTOVACUUM"),
            ("hunter2", ""),
            ("/* hunter2 */ SELECT 1", "SELECT"),
            ("-- drop\r\n /**//* é/x* **/update t", "UPDATE"),
            ("/* a /* b */ DROP */ -- /*\nINSERT", "INSERT"),
            ("/* -- */ DELETE", "DELETE"),
            ("/* app */ hunter2", ""),
            ("/* a /* b */ SELECT", ""),
            ("/*/ SELECT", ""),
            ("-- SELECT", ""),
            ("", ""),
        ] {
            assert_eq!(command(statement), expected, "{statement}");
        }
    }
}
