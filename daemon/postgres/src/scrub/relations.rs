//! Checks each database for missing relation files, and runs amcheck where it is installed.
//!
//! pg_amcheck has no rate limit, and its locks would hold up DDL and WAL replay.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;

use super::files::Segment;
use super::{Error, QUERY_LIMIT, ScrubError, ScrubRun, Scrubber};
use crate::session::Text;
use crate::yielding::{RAW_DATABASE_NAME, YieldingSession};

/// The part of a table that one statement checks.
const HEAP_BLOCKS: u64 = 1024;
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// `FirstNormalObjectId`. Lower filenodes belong to the catalogs that initdb created.
const FIRST_USER_FILENODE: u32 = 16384;

/// Sequences and valid indexes of the built-in types have at least one page.
const MISSING_FILE: &str = "\
SELECT format('file %s of relation %s is %s', path, oid::regclass, CASE size WHEN 0 THEN 'empty' ELSE 'missing' END) \
FROM pg_class LEFT JOIN pg_index ON indexrelid = oid, pg_relation_filepath(oid) path, pg_stat_file(path, true) \
WHERE relpersistence = 'p' AND path IS NOT NULL \
  AND (size IS NULL OR size = 0 AND (relkind = 'S' OR indisvalid AND relam < 16384)) \
ORDER BY oid LIMIT 1";

/// The schema of amcheck, and whether it has `verify_heapam`.
const AMCHECK: &str = "\
SELECT extnamespace::regnamespace::text, extversion NOT IN ('1.0', '1.1', '1.2') \
FROM pg_extension WHERE extname = 'amcheck'";

/// Permanent heap tables and valid B-tree indexes.
const RELATIONS: &str = "\
SELECT c.oid, c.oid::regclass::text, relkind = 'i' \
FROM pg_class c JOIN pg_am a ON a.oid = relam LEFT JOIN pg_index ON indexrelid = c.oid \
WHERE relpersistence = 'p' AND (relkind IN ('r', 'm', 't') AND amname = 'heap' \
  OR relkind = 'i' AND amname = 'btree' AND indisvalid AND indisready AND indislive)";

/// Looks up files in the catalogs of all databases.
#[derive(Clone, Copy)]
pub(super) struct Catalog<'a> {
    pub scrubber: &'a Scrubber,
    /// How long to wait for a lock.
    pub busy_limit: Duration,
}

impl<'a> Catalog<'a> {
    fn database(self, name: &'a str) -> Database<'a> {
        Database {
            session: YieldingSession::new(&self.scrubber.sessions, name, None),
            busy_limit: self.busy_limit,
        }
    }

    /// Requires a file for each relation of the databases that can be queried.
    pub async fn check_files(self) -> Result<(), ScrubError> {
        for name in self.scrubber.sessions.connectable_databases().await? {
            let name = String::from_utf8_lossy(&name);
            let checked = self.database(&name).require_no_rows(MISSING_FILE).await;
            if let Err(corrupt @ ScrubError::Corrupt(_)) = checked {
                return Err(within(corrupt, "database", &name));
            }
        }
        Ok(())
    }

    /// Names the committed, permanent relation whose first segment is `path`, once no exclusive lock
    /// is held on it.
    pub async fn owner(self, segment: Segment, path: &str) -> Result<Option<String>, ScrubError> {
        let query = format!(
            "SELECT {RAW_DATABASE_NAME}, datallowconn, dattablespace FROM pg_database \
             WHERE datconnlimit <> -2 AND (oid = $1 OR $1 = 0 AND datname = current_database())"
        );
        let mut rows = self
            .scrubber
            .sessions
            .query(QUERY_LIMIT, &query, &[&segment.database])
            .await?;
        let Some(row) = rows.pop() else {
            return Ok(None);
        };
        let name = String::from_utf8_lossy(row.get(0));
        let Segment {
            tablespace,
            filenode,
            ..
        } = segment;
        // pg_relation_size takes the lock. An invalid index may be being built without one.
        let query = format!(
            "SELECT id::text FROM pg_filenode_relation('{tablespace}', '{filenode}') id \
             JOIN pg_class ON oid = id LEFT JOIN pg_index ON indexrelid = id \
             WHERE relpersistence = 'p' AND indisvalid IS NOT FALSE \
             AND CASE WHEN pg_relation_size(id) IS NOT NULL THEN pg_relation_filepath(id) = '{path}' END"
        );
        let error = if row.get(1) {
            match self.database(&name).query(&query).await {
                Ok(rows) => {
                    let describe = |row| format!("database {name}: relation {}", text(row, 0));
                    return Ok(rows.first().map(describe));
                }
                Err(error) if is_busy(&error) => return Err(within(error.into(), "file", path)),
                Err(error) => error.into(),
            }
        } else {
            ScrubError::Incomplete(format!("database {name} does not allow connections"))
        };
        // The lost file may be why the catalog is unreadable. Other files can be orphans.
        if filenode < FIRST_USER_FILENODE && tablespace == row.get::<_, u32>(2) {
            return Ok(Some(format!("database {name}: system catalog")));
        }
        Err(within(error, "file", path))
    }
}

impl ScrubRun<'_> {
    pub(super) async fn check_relations(&mut self, catalog: Catalog<'_>) -> Result<(), ScrubError> {
        let names = self.scrubber.sessions.connectable_databases().await?;
        let mut result = Ok(());
        for name in names {
            let name = String::from_utf8_lossy(&name).into_owned();
            let mut database = catalog.database(&name);
            self.coverage.databases += 1;
            let checked = self.check_database(&mut database).await;
            match checked.map_err(|error| within(error, "database", &name)) {
                corrupt @ Err(ScrubError::Corrupt(_)) => return corrupt,
                // One inaccessible database must not hide damage in the others.
                other => result = result.and(other),
            }
        }
        result
    }

    async fn check_database(&mut self, database: &mut Database<'_>) -> Result<(), ScrubError> {
        database.require_no_rows(MISSING_FILE).await?;
        let Some(amcheck) = database.query(AMCHECK).await?.pop() else {
            return Ok(());
        };
        let (schema, checks_tables): (_, bool) = (text(&amcheck, 0), amcheck.get(1));
        let mut after: u32 = 0;
        loop {
            let query = format!("{RELATIONS} AND c.oid > '{after}' ORDER BY 1 LIMIT 1000");
            let relations = database.query(&query).await?;
            let Some(last) = relations.last() else { break };
            after = last.get(0);
            for relation in relations {
                let is_index: bool = relation.get(2);
                if is_index || checks_tables {
                    self.check_relation(database, &schema, relation.get(0), is_index)
                        .await
                        .map_err(|error| within(error, "relation", &text(&relation, 1)))?;
                }
            }
        }
        self.coverage.amcheck_databases += 1;
        Ok(())
    }

    async fn check_relation(
        &mut self,
        database: &mut Database<'_>,
        schema: &str,
        oid: u32,
        is_index: bool,
    ) -> Result<(), ScrubError> {
        // No row once the relation has been dropped.
        let relation = format!(
            "(SELECT oid::regclass AS id, block_size, coalesce(pg_relation_size(oid), 0) / block_size AS blocks \
             FROM pg_class, CAST(current_setting('block_size') AS int8) block_size WHERE oid = '{oid}') r"
        );
        let Some(size) = database
            .query(&format!("SELECT blocks, block_size FROM {relation}"))
            .await?
            .pop()
        else {
            return Ok(());
        };
        let [blocks, block_size] =
            [0, 1].map(|column| size.get::<usize, i64>(column).unsigned_abs());
        // The arguments have their exact types, so that no function of a user matches better.
        if is_index {
            let check = format!(
                "SELECT '' FROM {relation} JOIN pg_index ON indexrelid = id \
                 WHERE CASE WHEN indisvalid AND indexrelid = id THEN {schema}.bt_index_check(id)::text <> '' END"
            );
            return self
                .check_throttled(database, &check, blocks * block_size)
                .await;
        }
        for first in (0..blocks).step_by(HEAP_BLOCKS as usize) {
            let end = blocks.min(first + HEAP_BLOCKS);
            let check = format!(
                "SELECT format('%s in block %s', msg, blkno) FROM {relation}, {schema}.verify_heapam(id, true, false, \
                 'none'::text, least({first}, blocks - 1), least({end}, blocks) - 1) LIMIT 1"
            );
            self.check_throttled(database, &check, (end - first) * block_size)
                .await?;
        }
        Ok(())
    }

    async fn check_throttled(
        &mut self,
        database: &mut Database<'_>,
        check: &str,
        bytes: u64,
    ) -> Result<(), ScrubError> {
        database.session.expire(self.next_read);
        self.throttle(bytes).await;
        database.require_no_rows(check).await
    }
}

/// Runs checks in one database, and repeats those that were interrupted.
struct Database<'a> {
    session: YieldingSession<'a>,
    busy_limit: Duration,
}

impl Database<'_> {
    /// Runs a query whose rows describe damage. Concurrent DDL can cause a finding, but not the
    /// same one twice.
    async fn require_no_rows(&mut self, check: &str) -> Result<(), ScrubError> {
        let deadline = Instant::now() + self.busy_limit;
        let mut previous = None;
        while let Some(row) = self.query(check).await?.pop() {
            let finding = text(&row, 0);
            if previous.as_ref() == Some(&finding) {
                return Err(ScrubError::Corrupt(finding));
            }
            if previous.is_some() && Instant::now() > deadline {
                return Err(ScrubError::Incomplete(format!(
                    "could not confirm: {finding}"
                )));
            }
            previous = Some(finding);
            sleep(RETRY_AFTER).await;
        }
        Ok(())
    }

    /// Repeats a query that meets a lock or a recovery conflict. Any other error must occur twice.
    /// A database that has been dropped returns no rows.
    async fn query(&mut self, query: &str) -> Result<Vec<Row>, Error> {
        let deadline = Instant::now() + self.busy_limit;
        let mut has_failed = false;
        loop {
            let error = match self.session.query(query).await {
                Ok(rows) => return Ok(rows),
                Err(error) => error,
            };
            if error.sql_state() == Some(&SqlState::INVALID_CATALOG_NAME)
                && !is_directory_missing(&error)
            {
                return Ok(Vec::new());
            }
            if !is_busy(&error) || Instant::now() > deadline {
                if has_failed {
                    return Err(error);
                }
                has_failed = true;
            }
            sleep(RETRY_AFTER).await;
        }
    }
}

/// PostgreSQL reports a database without its directory like one that does not exist, but adds a detail.
fn is_directory_missing(error: &Error) -> bool {
    matches!(error, Error::Sql { source } if source.as_db_error().is_some_and(|error| error.detail().is_some()))
}

fn is_busy(error: &Error) -> bool {
    let states = [
        SqlState::LOCK_NOT_AVAILABLE,
        SqlState::QUERY_CANCELED,
        SqlState::T_R_SERIALIZATION_FAILURE,
        SqlState::T_R_DEADLOCK_DETECTED,
        SqlState::TOO_MANY_CONNECTIONS,
    ];
    error.is_disconnect()
        || error
            .sql_state()
            .is_some_and(|state| states.contains(state))
}

fn within(mut error: ScrubError, kind: &str, name: &str) -> ScrubError {
    let (ScrubError::Corrupt(text) | ScrubError::Incomplete(text)) = &mut error;
    text.insert_str(0, &format!("{kind} {name}: "));
    error
}

fn text(row: &Row, column: usize) -> String {
    row.get::<_, Text>(column).0
}
