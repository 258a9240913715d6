//! The primary's work after an upgrade or its undo.

use std::time::Duration;

use super::check::{DATABASES, QUERY_LIMIT, column};
use crate::session::Text;
use crate::{Error, Postgres};

const ANALYZE_LIMIT: Duration = Duration::from_secs(24 * 3600);

/// The partitioned tables without statistics. Without `ONLY` ($1), a root covers its descendants.
const PARTITIONED: &str = "SELECT oid::regclass::text FROM pg_class c \
    WHERE relkind = 'p' AND relpersistence <> 't' AND ($1 OR NOT relispartition) \
    AND NOT EXISTS (SELECT FROM pg_statistic WHERE starelid = c.oid)";

impl Postgres {
    /// Collects the planner statistics that `pg_upgrade` does not carry over.
    ///
    /// # Errors
    /// `vacuumdb` failed.
    pub async fn analyze_upgraded(&self) -> Result<(), Error> {
        let mut args = self.login_arguments();
        args.extend(["--all", "--analyze-in-stages"].map(str::to_owned));
        if self.major().keeps_statistics_in_upgrade() {
            args.push("--missing-stats-only".to_owned());
        }
        let options = format!("{} -c lock_timeout=0", self.session_options());
        self.tools()
            .run_in("/".as_ref(), &[("PGOPTIONS", &options)], "vacuumdb", args)
            .await?;
        // Autovacuum never analyzes a partitioned table, nor does `vacuumdb` before version 19.
        let has_only = self.major().has_analyze_only();
        let only = if has_only { "ONLY" } else { "" };
        let session = self.sessions().connect_with(QUERY_LIMIT).await?;
        for database in column(&session, DATABASES).await? {
            let session = self.sessions().connect_to(&database, ANALYZE_LIMIT).await?;
            for row in session
                .query(QUERY_LIMIT, PARTITIONED, &[&has_only])
                .await?
            {
                let statement = format!("ANALYZE {only} {}", row.get::<_, Text>(0).0);
                session.batch(ANALYZE_LIMIT, &statement).await?;
            }
        }
        Ok(())
    }
}
