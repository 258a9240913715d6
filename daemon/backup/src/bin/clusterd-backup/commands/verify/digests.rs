//! Computes row counts and hashes of all tables at one LSN, on a running standby and on a copy
//! restored to that LSN.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_core::Lsn;
use tokio_postgres::{CancelToken, Client, Config, NoTls};

/// Replay pauses at the next record, which can take a while after a large one.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The wait for the pause lasts about ten seconds.
const MAX_POLLS: u32 = 500;
/// The sleep, in seconds, outlasts that wait.
const PAUSE: &str = "DO $$ BEGIN PERFORM pg_wal_replay_pause(); PERFORM pg_sleep(15); \
    PERFORM pg_wal_replay_resume(); END $$";
/// The number of differences that are listed individually.
const MAX_DIFFERENCES: usize = 20;

/// Fixes the text representation of values.
const SETTINGS: &str = "SET TimeZone = 'UTC'; SET DateStyle = 'ISO'; SET IntervalStyle = 'postgres'; \
    SET extra_float_digits = 3; SET bytea_output = 'hex'; SET lc_monetary = 'C'; SET search_path = ''; \
    SET statement_timeout = 0";

/// The tables and materialized views that are WAL-logged.
const TABLES: &str = "SELECT format('%I.%I', n.nspname, c.relname) \
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relkind IN ('r', 'm') AND c.relpersistence = 'p' AND c.relispopulated \
    AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'pg_toast') ORDER BY 1";

const DATABASES: &str = "SELECT datname::text FROM pg_catalog.pg_database \
    WHERE datallowconn AND NOT datistemplate ORDER BY 1";

/// The digest of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    rows: i64,
    /// The sum of the row hashes, which does not depend on row order.
    hash: String,
}

/// The digests of all tables at one LSN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableDigests {
    /// The digests include every record before this LSN, and none from it on.
    pub at: Lsn,
    /// By database and table name.
    tables: BTreeMap<String, Table>,
}

/// Digests a standby. Replay is paused only while the snapshots are taken, not while the tables are
/// read.
pub async fn of_standby(conninfo: &str) -> Result<TableDigests> {
    let config: Config = conninfo.parse().context("--against")?;
    let first = connect(&config, None).await?;
    let is_standby: bool = query_value(&first, "SELECT pg_is_in_recovery()").await?;
    ensure!(
        is_standby,
        "--against must name a standby, because a primary cannot be paused at an LSN"
    );
    let version: i32 =
        query_value(&first, "SELECT current_setting('server_version_num')::int").await?;
    let sessions = sessions(&config, &first).await?;
    let is_paused = "SELECT pg_is_wal_replay_paused()";
    let was_paused: bool = query_value(&first, is_paused).await?;
    // Since PostgreSQL 14, a requested pause differs from an effective one.
    let has_paused = if version >= 140_000 {
        "SELECT pg_get_wal_replay_pause_state() = 'paused'"
    } else {
        is_paused
    };
    let pausing = if was_paused {
        None
    } else {
        Some(pause(&config, version).await?)
    };
    let held = take_snapshots(&first, &sessions, has_paused).await;
    if let Some(pausing) = pausing {
        first.batch_execute("SELECT pg_wal_replay_resume()").await?;
        pausing.cancel_query(NoTls).await?;
    }
    count(held?, &sessions).await
}

/// Pauses replay in a statement that also resumes it, so the server continues even if this process
/// dies.
async fn pause(config: &Config, version: i32) -> Result<CancelToken> {
    let session = connect(config, None).await?;
    if version >= 140_000 {
        let disable_check = "SET client_connection_check_interval = 0";
        session.batch_execute(disable_check).await?;
    }
    let cancel = session.cancel_token();
    tokio::spawn(async move { drop(session.batch_execute(PAUSE).await) });
    Ok(cancel)
}

/// Digests a server on which nothing changes.
pub async fn of_copy(config: &Config, at: Lsn) -> Result<TableDigests> {
    count(at, &sessions(config, &connect(config, None).await?).await?).await
}

/// Rolls back the prepared transactions of a copy, whose locks would block reading its tables.
pub async fn roll_back_prepared(config: &Config) -> Result<()> {
    const OWN: &str = "SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts WHERE database = current_database()";
    const AFFECTED: &str = "SELECT DISTINCT database::text FROM pg_prepared_xacts";
    for database in connect(config, None).await?.query(AFFECTED, &[]).await? {
        let session = connect(config, Some(database.try_get(0)?)).await?;
        for statement in session.query(OWN, &[]).await? {
            session.batch_execute(statement.try_get(0)?).await?;
        }
    }
    Ok(())
}

async fn sessions(config: &Config, first: &Client) -> Result<Vec<(String, Client)>> {
    let mut sessions = Vec::new();
    for row in first.query(DATABASES, &[]).await? {
        let database: String = row.get(0);
        let session = connect(config, Some(&database)).await?;
        sessions.push((database, session));
    }
    Ok(sessions)
}

pub async fn connect(config: &Config, database: Option<&str>) -> Result<Client> {
    let mut config = config.clone();
    if let Some(database) = database {
        config.dbname(database);
    }
    let (client, connection) = config.connect(NoTls).await.context("connect")?;
    tokio::spawn(async move { drop(connection.await) });
    client.batch_execute(SETTINGS).await?;
    Ok(client)
}

pub async fn query_value<T: for<'a> tokio_postgres::types::FromSql<'a>>(
    client: &Client,
    sql: &str,
) -> Result<T> {
    Ok(client.query_one(sql, &[]).await?.try_get(0)?)
}

async fn replayed(client: &Client) -> Result<Lsn> {
    let text: String = query_value(client, "SELECT pg_last_wal_replay_lsn()::text").await?;
    text.parse().map_err(anyhow::Error::msg)
}

/// Gives every session a snapshot at the same LSN.
async fn take_snapshots(
    first: &Client,
    sessions: &[(String, Client)],
    has_paused: &str,
) -> Result<Lsn> {
    const SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1";
    for _ in 0..MAX_POLLS {
        if !query_value::<bool>(first, has_paused).await? {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        let at = replayed(first).await?;
        for (_, session) in sessions {
            session.batch_execute(SNAPSHOT).await?;
        }
        if replayed(first).await? == at {
            return Ok(at);
        }
        for (_, session) in sessions {
            session.batch_execute("ROLLBACK").await?;
        }
    }
    bail!("WAL replay did not pause on the standby")
}

async fn count(at: Lsn, sessions: &[(String, Client)]) -> Result<TableDigests> {
    let mut tables = BTreeMap::new();
    for (database, session) in sessions {
        for row in session.query(TABLES, &[]).await? {
            let name: String = row.get(0);
            let sql = format!(
                "SELECT count(*), coalesce(sum(hashtextextended(t::text, 0)::numeric), 0)::text FROM ONLY {name} t"
            );
            let counted = session.query_one(&sql, &[]).await;
            // The server's message can quote a row.
            let counted = counted
                .map_err(|error| match error.code() {
                    Some(state) => anyhow::anyhow!("SQLSTATE {}", state.code()),
                    None => error.into(),
                })
                .with_context(|| format!("could not count table {name} in database {database}"))?;
            let (rows, hash) = (counted.get(0), counted.get(1));
            tables.insert(format!("{database}: {name}"), Table { rows, hash });
        }
    }
    Ok(TableDigests { at, tables })
}

impl TableDigests {
    /// Summarizes the number of tables and rows.
    pub fn summary(&self) -> String {
        let rows: i64 = self.tables.values().map(|table| table.rows).sum();
        format!("{} tables with {rows} rows", self.tables.len())
    }

    /// Describes each way in which `copy` differs.
    pub fn differences(&self, copy: &TableDigests) -> Vec<String> {
        let mut found: Vec<String> = Vec::new();
        for (name, expected) in &self.tables {
            match copy.tables.get(name) {
                None => found.push(format!("{name} is missing")),
                Some(table) if table.rows != expected.rows => found.push(format!(
                    "{name} has {} rows, not {}",
                    table.rows, expected.rows
                )),
                Some(table) if table.hash != expected.hash => {
                    found.push(format!(
                        "{name} has different content in its {} rows",
                        table.rows
                    ));
                }
                Some(_) => {}
            }
        }
        let more = copy
            .tables
            .keys()
            .filter(|name| !self.tables.contains_key(*name));
        found.extend(more.map(|name| format!("{name} does not exist on the standby")));
        let omitted = found.len().saturating_sub(MAX_DIFFERENCES);
        found.truncate(MAX_DIFFERENCES);
        if omitted > 0 {
            found.push(format!("and {omitted} more"));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(tables: &[(&str, i64, &str)]) -> TableDigests {
        let table = |(name, rows, hash): &(&str, i64, &str)| {
            let (rows, hash) = (*rows, (*hash).to_owned());
            ((*name).to_owned(), Table { rows, hash })
        };
        TableDigests {
            at: Lsn(7),
            tables: tables.iter().map(table).collect(),
        }
    }

    #[test]
    fn reports_every_digest_difference_without_false_positives() {
        let standby = counted(&[("a", 1, "x"), ("b", 2, "y"), ("c", 3, "z"), ("d", 4, "z")]);
        assert_eq!(standby.differences(&standby.clone()), Vec::<String>::new());
        let copy = counted(&[("a", 2, "x"), ("b", 2, "Y"), ("d", 4, "z"), ("e", 0, "0")]);
        assert_eq!(
            standby.differences(&copy),
            [
                "a has 2 rows, not 1",
                "b has different content in its 2 rows",
                "c is missing",
                "e does not exist on the standby"
            ]
        );
    }
}
