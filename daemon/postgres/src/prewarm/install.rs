//! Creates the functions on the primary, because a standby cannot.

use tokio::time::sleep;

use super::functions::{BUFFERS, Function};
use super::{FIRST_USER_OID, PrewarmError, RETRY_AFTER, SCAN_LIMIT};
use crate::session::Session;
use crate::{Error, Prewarmer, limits};

/// Keeps users' DDL event triggers from running as a superuser.
const BEGIN: &str = "BEGIN; SET LOCAL session_replication_role = replica;";

impl Prewarmer {
    /// On a primary, creates what [`Prewarmer::load_from`] needs. Returns the failures of
    /// individual databases.
    ///
    /// Databases without user data in shared buffers are left alone. A new database therefore stays
    /// empty until a dump, which may contain the schema, is restored into it.
    ///
    /// # Errors
    /// Shared buffers could not be listed.
    pub async fn install_functions(&self) -> Result<Vec<PrewarmError>, PrewarmError> {
        let mut errors = Vec::new();
        for database in self.databases_in_buffers().await? {
            if self.install_loader(database).await.is_err() {
                sleep(RETRY_AFTER).await;
                errors.extend(self.install_loader(database).await.err());
            }
        }
        Ok(errors)
    }

    async fn databases_in_buffers(&self) -> Result<Vec<u32>, PrewarmError> {
        let session = self
            .sessions
            .connect_to(self.databases.maintenance(), SCAN_LIMIT)
            .await?;
        self.install_function(&session, &Function::buffer_list(&self.options))
            .await?;
        let query = format!(
            "SELECT DISTINCT reldatabase FROM {BUFFERS} \
             WHERE usagecount > 0 AND reldatabase <> '0' AND relfilenode >= '{FIRST_USER_OID}'"
        );
        let rows = session.query_cancelable(SCAN_LIMIT, &query, &[]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    async fn install_loader(&self, database: u32) -> Result<(), PrewarmError> {
        let limit = limits::STATEMENT;
        let Some(session) = self.connect(database, limit).await? else {
            return Ok(());
        };
        self.install_function(&session, &Function::loader(&self.options))
            .await
    }

    /// After an error the session must be closed, which rolls the transaction back.
    async fn install_function(
        &self,
        session: &Session,
        function: &Function,
    ) -> Result<(), PrewarmError> {
        let name = match function.verify(session).await {
            Err(PrewarmError::NotInstalled { function, .. }) => function,
            other => return other,
        };
        let (limit, database) = (limits::STATEMENT, session.database());
        let failed = |error: Error| {
            let cause = error.server_message();
            PrewarmError::Failed(format!(
                "could not create {name} in database {database}: {cause}"
            ))
        };
        let statements = format!("{BEGIN}{}", function.definition(&self.options.superuser));
        session.batch(limit, &statements).await.map_err(failed)?;
        // Another user may have created the schema since the first check.
        function.verify(session).await?;
        session.batch(limit, "COMMIT").await.map_err(failed)?;
        tracing::info!(database, function = name, "created a prewarm function");
        Ok(())
    }
}
