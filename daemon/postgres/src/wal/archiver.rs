//! The state of PostgreSQL's WAL archiver.

use crate::{Error, Sessions, limits};

const FAILING_FILE: &str = "\
SELECT last_failed_wal FROM pg_stat_archiver \
WHERE last_failed_time > greatest(last_archived_time, pg_postmaster_start_time())";

impl Sessions {
    /// The WAL file for which `archive_command` failed, unless a later call succeeded.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn failing_archive_file(&self) -> Result<Option<String>, Error> {
        let rows = self.query(limits::STATEMENT, FAILING_FILE, &[]).await?;
        Ok(rows.first().and_then(|row| row.get(0)))
    }
}
