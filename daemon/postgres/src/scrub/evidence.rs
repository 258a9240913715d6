//! Evidence of corruption from outside a scrub, and the file that keeps it across restarts.

use cluster_core::features::scrubs::state::IntegrityReport;

use super::is_corruption;
use crate::{Error, Scrubber, StateDir, durable_file, limits};

const FILE: &str = "integrity.json";

/// How pgBackRest and pg_basebackup report a page or file that they could not read.
const READ_ERRORS: [&str; 5] = [
    "checksum verification fail",
    "checksum error",
    "invalid page",
    "incomplete page",
    "could not read file",
];

const LAST_CHECKSUM_FAILURE: &str = "\
SELECT (extract(epoch FROM max(checksum_last_failure)) * 1000)::int8 FROM pg_stat_database \
WHERE checksum_last_failure >= pg_postmaster_start_time()";

impl Scrubber {
    /// Notes the error of a failed backup if it points at the data rather than the repository.
    pub fn report_backup_error(&self, error: &str) {
        let mut lines = error.lines();
        if let Some(line) =
            lines.find(|line| READ_ERRORS.iter().any(|pattern| line.contains(pattern)))
        {
            self.report_unreadable_data(line);
        }
    }

    /// Notes that a backup found an invalid page, or could not read one.
    pub fn report_unreadable_data(&self, cause: &str) {
        *self.backup_read_error.lock() = Some(format!("a backup failed: {cause}"));
    }

    /// Returns that error once.
    pub fn take_backup_read_error(&self) -> Option<String> {
        self.backup_read_error.lock().take()
    }

    /// Describes the latest checksum failure of the running server, if it came after `unix_ms`.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn checksum_failure_after(&self, unix_ms: u64) -> Result<Option<String>, Error> {
        let query = self
            .sessions
            .query_one(limits::STATEMENT, LAST_CHECKSUM_FAILURE, &[]);
        let at: Option<i64> = match query.await {
            Err(error) if is_corruption(&error) => return Ok(Some(error.server_message())),
            row => row?.get(0),
        };
        let is_new = at.is_some_and(|at| at.unsigned_abs() > unix_ms);
        Ok(is_new.then(|| "pg_stat_database shows a checksum failure".to_owned()))
    }
}

impl StateDir {
    /// The stored report. If it cannot be read, the data is suspect until the next scrub.
    pub fn load_integrity(&self) -> IntegrityReport {
        let stored = self.try_read_json(FILE).map(Option::unwrap_or_default);
        let mut report = stored.unwrap_or_else(|_| {
            let mut report = IntegrityReport::default();
            report.suspect("the result of the last scrub could not be read");
            report
        });
        report.stop_scrub();
        report
    }

    /// Stores the report durably.
    ///
    /// # Errors
    /// The file could not be written.
    pub async fn store_integrity(&self, report: &IntegrityReport) -> std::io::Result<()> {
        let (path, owner) = (self.join(FILE), self.owner);
        let text = serde_json::to_vec(report)?;
        let write = move || durable_file::write(&path, &text, owner);
        tokio::task::spawn_blocking(write)
            .await?
            .map_err(std::io::Error::other)
    }
}
