//! Finds unlogged tables and sequences. Only their primary has their contents, and recovery resets them.

use std::ffi::OsStr;
use std::time::Duration;

use cluster_core::base::postgres::Restartable;
use cluster_host::files::if_exists;
use walkdir::{DirEntry, WalkDir};

use crate::session::Text;
use crate::{ControlData, Error, Postgres, durable_file, limits};

const DATABASES: &str =
    "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1";

/// A sequence that belongs to a column is not worth naming beside its table.
const NAMES: &str = "\
SELECT current_database() || '.' || oid::regclass::text FROM pg_class c \
WHERE relpersistence = 'u' AND (relkind = 'r' OR relkind = 'S' AND NOT EXISTS (SELECT FROM pg_depend \
  WHERE classid = c.tableoid AND objid = c.oid AND deptype IN ('a', 'i'))) ORDER BY 1";

const GIST_INDEXES: &str = "SELECT oid::regclass::text, pg_backend_pid() FROM pg_class \
    WHERE relpersistence = 'u' AND relkind = 'i' AND relam = (SELECT oid FROM pg_am WHERE amname = 'gist')";

const REINDEX_LIMIT: Duration = Duration::from_secs(24 * 3600);

impl Postgres {
    /// Whether the data directory has an unlogged relation. This needs no running server.
    ///
    /// # Errors
    /// A directory could not be read.
    pub async fn has_unlogged(&self) -> Result<bool, Error> {
        let postgres = self.clone();
        durable_file::blocking(move || postgres.find_init_fork()).await?
    }

    /// Describes a stopped server if it can start without recovery. Blocks the first time.
    pub(crate) fn restartable(&self, control: &ControlData) -> Option<Restartable> {
        if !control.is_clean_primary() {
            return None;
        }
        let key = (control.system_identifier, control.checkpoint);
        let known = self.inner.unlogged.lock().filter(|(of, _)| *of == key);
        // Without an answer, assume that recovery would lose something.
        let has_unlogged =
            known.map_or_else(|| self.find_init_fork().unwrap_or(true), |(_, found)| found);
        *self.inner.unlogged.lock() = Some((key, has_unlogged));
        Some(Restartable { has_unlogged })
    }

    fn find_init_fork(&self) -> Result<bool, Error> {
        let is_init_fork = |name: &OsStr| name.as_encoded_bytes().ends_with(b"_init");
        // A tablespace also has the directories of other major versions.
        let version = format!("PG_{}_", self.major().0);
        let is_own = |entry: &DirEntry| {
            entry.depth() != 2 || entry.file_name().to_string_lossy().starts_with(&version)
        };
        let walk = |name| WalkDir::new(self.data().join(name)).follow_links(true);
        let tablespaces = walk("pg_tblspc").into_iter().filter_entry(is_own);
        for entry in walk("base").into_iter().chain(tablespaces) {
            // A database may be dropped meanwhile.
            let entry = if_exists(entry.map_err(Into::into));
            let entry = entry.map_err(Error::file("list", &self.options().data_dir))?;
            if entry.is_some_and(|entry| is_init_fork(entry.file_name())) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The unlogged tables and sequences, as `database.schema.name`. A standby knows them too.
    ///
    /// # Errors
    /// The server or one of its databases does not answer.
    pub async fn unlogged_names(&self) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        for database in self.databases_if_unlogged().await? {
            let session = self
                .sessions()
                .connect_to(&database, limits::STATEMENT)
                .await?;
            let rows = session.query(limits::STATEMENT, NAMES, &[]).await?;
            names.extend(rows.iter().map(|row| row.get::<_, Text>(0).0));
        }
        Ok(names)
    }

    /// Rebuilds the unlogged GiST indexes after an upgrade. Their pages hold values of a counter that
    /// `pg_upgrade` resets, so a search could miss rows.
    ///
    /// # Errors
    /// An index could not be rebuilt.
    pub async fn reindex_unlogged_gist(&self) -> Result<(), Error> {
        for database in self.databases_if_unlogged().await? {
            let session = self.sessions().connect_to(&database, REINDEX_LIMIT).await?;
            for row in session.query(REINDEX_LIMIT, GIST_INDEXES, &[]).await? {
                let statement = format!("REINDEX INDEX {}", row.get::<_, Text>(0).0);
                let rebuilt = session.batch(REINDEX_LIMIT, &statement);
                self.watch_progress(Some(row.get(1)), rebuilt).await?;
            }
        }
        Ok(())
    }

    async fn databases_if_unlogged(&self) -> Result<Vec<String>, Error> {
        if !self.has_unlogged().await? {
            return Ok(Vec::new());
        }
        let rows = self
            .sessions()
            .query(limits::STATEMENT, DATABASES, &[])
            .await?;
        Ok(rows.iter().map(|row| row.get::<_, Text>(0).0).collect())
    }
}
