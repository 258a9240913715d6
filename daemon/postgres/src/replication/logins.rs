//! Tests this member's logins to another member, with the libpq settings that the real clients use.

use cluster_host::atomic_file::{self, Options};

use crate::conf::conninfo;
use crate::databases::MAINTENANCE;
use crate::options::Upstream;
use crate::{Error, Remote, Secret, tool};

/// Fails unless the role may call each function that pg_rewind needs.
const REWIND_PROBE: &str = "\
SELECT FROM pg_ls_dir('pg_tblspc', true, false) a, pg_stat_file('PG_VERSION', true) b, \
  pg_read_binary_file('PG_VERSION') c, pg_read_binary_file('PG_VERSION', 0, 1, true) d";

impl Remote {
    /// Logs in as the replication or the rewind role with a password that is not in use yet. Calls
    /// must not overlap.
    ///
    /// # Errors
    /// The login fails.
    pub async fn try_password(
        &self,
        upstream: &Upstream,
        role: &str,
        password: &Secret,
    ) -> Result<(), Error> {
        let options = &self.options;
        let attempts = if role == options.replication.name {
            vec![(
                conninfo::replication_command(options, upstream),
                "IDENTIFY_SYSTEM",
            )]
        } else {
            MAINTENANCE
                .map(|database| (conninfo::rewind(options, upstream, database), "SELECT"))
                .to_vec()
        };
        let path = options.state_dir.join("passfile.trial");
        let line = conninfo::passfile_line(role, password.expose());
        let unsynced = Options {
            is_durable: false,
            ..Options::private()
        };
        atomic_file::replace(&path, line.as_bytes(), unsynced)
            .map_err(Error::file("write", &path))?;
        let passfile = conninfo::quote_value(&path.display().to_string());
        let mut result = Ok(());
        for (base, command) in attempts {
            // libpq uses the last occurrence of a key.
            let conninfo = format!("{base} passfile={passfile}");
            result = match self.tools.psql(&conninfo, command).await {
                Ok(output) if output.success => Ok(()),
                Ok(output) => Err(Error::source_unreachable(tool::tail(&output.stderr))),
                Err(error) => Err(error),
            };
            if result.is_ok() {
                break;
            }
        }
        crate::durable_file::remove(&path)?;
        result
    }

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
