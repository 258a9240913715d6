//! Tests this member's logins to another member, with the libpq settings that the real clients use.

use crate::conf::conninfo;
use crate::databases::MAINTENANCE;
use crate::options::Upstream;
use crate::{Error, Remote, tool};

/// Fails unless the role may call each function that pg_rewind needs.
const REWIND_PROBE: &str = "\
SELECT FROM pg_ls_dir('pg_tblspc', true, false) a, pg_stat_file('PG_VERSION', true) b, \
  pg_read_binary_file('PG_VERSION') c, pg_read_binary_file('PG_VERSION', 0, 1, true) d";

impl Remote {
    /// Opens and closes a replication connection.
    ///
    /// # Errors
    /// [`Error::SourceUnreachable`], with libpq's message.
    pub async fn check_replication_login(&self, upstream: &Upstream) -> Result<(), Error> {
        self.run_replication_command(upstream, "IDENTIFY_SYSTEM")
            .await
            .map(drop)
    }

    /// Returns a connection string with which pg_rewind can read `source` now.
    ///
    /// # Errors
    /// [`Error::SourceUnreachable`], with libpq's message for each database.
    pub async fn check_rewind_login(&self, source: &Upstream) -> Result<String, Error> {
        let mut databases = MAINTENANCE;
        databases.sort_by_key(|name| *name != self.databases.maintenance());
        let mut errors = Vec::new();
        for database in databases {
            let conninfo = conninfo::rewind(&self.options, source, database);
            let output = self.tools.psql(&conninfo, REWIND_PROBE).await?;
            if output.success {
                return Ok(conninfo);
            }
            errors.push(tool::tail(&output.stderr));
        }
        errors.dedup();
        Err(Error::source_unreachable(errors.join("; ")))
    }
}
