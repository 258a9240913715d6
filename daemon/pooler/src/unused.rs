//! Closes the server connections of a database that has no clients. They would block `DROP DATABASE`,
//! and renaming or copying the database, which wait five seconds for other sessions to end.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::config::AUTH_DATABASE;
use crate::console::{Error, Row, Session};

/// Clients that connect for each request keep the pool if their pauses are shorter.
const UNUSED_LIMIT: Duration = Duration::from_millis(1500);

/// For each database with server connections but no clients: its number of transactions, and since
/// when it has had that.
#[derive(Default)]
pub(crate) struct UnusedPools(BTreeMap<String, (u64, Instant)>);

impl UnusedPools {
    /// Must be called about once a second.
    pub(crate) async fn release(&mut self, session: &Session) -> Result<(), Error> {
        let pools = session.rows("SHOW POOLS").await?;
        let mut unused: Vec<&str> = pools.iter().filter_map(|row| row.get("database")).collect();
        unused.retain(|name| {
            *name != AUTH_DATABASE
                && sum(&pools, name, &["cl_active", "cl_waiting"]) == 0
                && sum(&pools, name, &["sv_idle", "sv_used"]) > 0
        });
        let before = std::mem::take(&mut self.0);
        if unused.is_empty() {
            return Ok(());
        }
        let stats = session.rows("SHOW STATS").await?;
        for name in unused {
            let count = sum(&stats, name, &["total_xact_count"]);
            let unchanged = before.get(name).filter(|(earlier, _)| *earlier == count);
            let since = unchanged.map_or_else(Instant::now, |(_, since)| *since);
            if since.elapsed() < UNUSED_LIMIT {
                self.0.insert(name.to_owned(), (count, since));
            } else {
                // A name that the console cannot parse must not fail the pooler's check.
                let command = format!("RECONNECT \"{}\"", name.replace('"', "\"\""));
                let _ = session.rows(&command).await;
            }
        }
        Ok(())
    }
}

fn sum(rows: &[Row], database: &str, columns: &[&str]) -> u64 {
    let rows = rows
        .iter()
        .filter(|row| row.get("database") == Some(database));
    let cells = rows.flat_map(|row| columns.iter().filter_map(|name| row.get(*name)));
    cells
        .filter_map(|cell| cell.parse().ok())
        .fold(0, u64::saturating_add)
}
