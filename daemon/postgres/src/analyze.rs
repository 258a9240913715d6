//! Rebuilds the row counts that autovacuum works from. They are not replicated, so a new primary
//! has none, or those of its last time as a primary. ANALYZE estimates them from a sample.
//!
//! PostgreSQL's time of the last ANALYZE is the only record of progress.

use std::time::Duration;

use cluster_core::features::settings::secrets::{may_quote_rows, withheld};
use tokio::time::sleep;

use crate::session::Text;
use crate::yielding::YieldingSession;
use crate::{Error, Sessions, limits};

/// The cost delay starts afresh in each statement, so it does not throttle many small tables.
const PAUSE_BETWEEN_TABLES: Duration = Duration::from_millis(10);

const IS_AUTOVACUUM_ON: &str =
    "SELECT current_setting('autovacuum')::bool AND current_setting('track_counts')::bool";

/// The session writes WAL, so it has a name under which a drain terminates it like a client.
/// A short `lock_timeout` reports a locked table, which SKIP_LOCKED would pass over silently.
const SETUP: &str = "\
SET application_name = 'clusterd-analyze'; SET lock_timeout = 50; \
SELECT set_config(replace(name, 'autovacuum_', ''), setting, false) FROM pg_settings \
WHERE name IN ('autovacuum_vacuum_cost_delay', 'autovacuum_vacuum_cost_limit') AND setting <> '-1'";

/// A backend does not notice a closed connection while it runs a statement.
const STOP: &str = "\
SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) \
WHERE application_name = 'clusterd-analyze' AND pg_get_userbyid(usesysid) = session_user";

/// The tables that autovacuum would analyze and that have no valid counts, largest first. Unlogged
/// tables are empty after a promotion. Catalogs count from 4 MB, more than any has after initdb.
fn tables_query(counts: InheritedCounts) -> String {
    let valid_since = match counts {
        InheritedCounts::Stale => "pg_postmaster_start_time()",
        InheritedCounts::Valid => "'-infinity'",
    };
    format!(
        "SELECT oid FROM pg_class WHERE relkind IN ('r', 'm') AND relpersistence = 'p' \
         AND (oid >= '16384' OR relpages >= 512) AND oid <> 'pg_statistic'::regclass \
         AND coalesce((SELECT option_value::bool FROM pg_options_to_table(reloptions) \
           WHERE option_name = 'autovacuum_enabled'), true) \
         AND coalesce(greatest(pg_stat_get_last_analyze_time(oid), \
           pg_stat_get_last_autoanalyze_time(oid)) < {valid_since}, true) \
         ORDER BY relpages DESC, oid"
    )
}

/// What the counts from before the server's start are worth. PostgreSQL 15 and later keep them
/// over a clean shutdown, even if the server then runs as a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InheritedCounts {
    /// Another member has been the primary since.
    Stale,
    /// This server was also the previous primary.
    Valid,
}

/// The result of one pass over all databases.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AnalyzePass {
    /// The number of tables that were analyzed.
    pub analyzed: u64,
    /// The number of tables and databases that were locked or failed, and need another pass.
    pub failed: u64,
    /// The first of these failures.
    pub first_error: Option<String>,
    /// The databases that were left out because their names are not valid UTF-8.
    pub skipped: Vec<String>,
}

impl AnalyzePass {
    fn fail(&mut self, object: &str, error: &Error) {
        self.failed += 1;
        // ANALYZE evaluates the user's expressions on rows.
        let cause = match error.sql_state().map(|state| state.code()) {
            Some(state) if may_quote_rows(state, true) => withheld(state),
            Some(_) | None => error.short_message(),
        };
        self.first_error.get_or_insert(format!("{object}: {cause}"));
    }
}

/// Analyzes the tables without valid counts, one at a time and throttled like autovacuum.
/// Returns `None` if autovacuum is off. After cancelling it, call [`stop_analyze`].
///
/// # Errors
/// The databases could not be listed.
pub async fn analyze_tables(
    sessions: &Sessions,
    counts: InheritedCounts,
) -> Result<Option<AnalyzePass>, Error> {
    // An earlier daemon process may have left its statement running.
    stop_analyze(sessions).await?;
    let row = sessions.query_one(limits::STATEMENT, IS_AUTOVACUUM_ON, &[]);
    let is_on: bool = row.await?.get(0);
    if !is_on {
        return Ok(None);
    }
    let mut pass = AnalyzePass::default();
    for name in sessions.connectable_databases().await? {
        let database = String::from_utf8_lossy(&name).into_owned();
        // Not a failure: no later pass could connect, or see that the operator has run ANALYZE.
        if database.as_bytes() != name.as_slice() {
            pass.skipped.push(database);
            continue;
        }
        let result = Box::pin(analyze_database(sessions, &database, counts, &mut pass)).await;
        if let Err(error) = result {
            pass.fail(&format!("database {database}"), &error);
        }
    }
    Ok(Some(pass))
}

/// Terminates the session of [`analyze_tables`].
///
/// # Errors
/// The server does not respond.
pub async fn stop_analyze(sessions: &Sessions) -> Result<(), Error> {
    let session = sessions.shared().await?;
    session.batch(limits::STATEMENT, STOP).await
}

async fn analyze_database(
    sessions: &Sessions,
    database: &str,
    counts: InheritedCounts,
    pass: &mut AnalyzePass,
) -> Result<(), Error> {
    let mut session = YieldingSession::new(sessions, database, Some(SETUP));
    for row in session.query(&tables_query(counts)).await? {
        let oid: u32 = row.get(0);
        sleep(PAUSE_BETWEEN_TABLES).await;
        session.connect().await?;
        // No row for a dropped or empty table. Analyzing an empty one would make the planner
        // expect it to stay empty.
        let name_query = format!(
            "SELECT id::text FROM CAST('{oid}'::oid AS regclass) id WHERE pg_relation_size(id) > 0"
        );
        // The name is quoted, and qualified unless it is in pg_catalog, the only search path.
        let name = match session.query(&name_query).await {
            Ok(rows) => rows.first().map(|row| row.get::<_, Text>(0).0),
            Err(error) => {
                pass.fail(
                    &format!("database {database}, table with OID {oid}"),
                    &error,
                );
                continue;
            }
        };
        let Some(name) = name else {
            continue;
        };
        match session.query(&format!("ANALYZE {name}")).await {
            Ok(_) => pass.analyzed += 1,
            Err(error) => pass.fail(&format!("database {database}, table {name}"), &error),
        }
    }
    Ok(())
}
