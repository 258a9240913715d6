//! Finds the subscriptions whose rows a failover could lose, and makes their commits synchronous.

use crate::session::Text;
use crate::{Error, Sessions, limits};

/// The catalog is shared by all databases, and keeps the value as it was spelled.
const IS_UNSAFE: &str = "lower(subsynccommit) NOT IN ('on', 'true', 'yes', '1', 'remote_apply')";
const SUBSCRIPTIONS: &str = "pg_subscription s JOIN pg_database d ON d.oid = subdbid";
/// Follows the form of the other overrides of `synchronous_commit`.
const DESCRIPTION: &str = "format('subscription %I in database %s: synchronous_commit=%s', \
                           subname, datname, subsynccommit)";

/// A concurrent `ALTER SUBSCRIPTION` would otherwise fail with "tuple concurrently updated".
const LOCK: &str = "BEGIN; SET LOCAL lock_timeout = 50; \
                    LOCK pg_subscription IN SHARE ROW EXCLUSIVE MODE";

impl Sessions {
    /// Describes the subscriptions of all databases that confirm rows to their publisher before a standby
    /// has flushed them, or would once they are enabled.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn unsafe_subscriptions(&self) -> Result<Vec<String>, Error> {
        let query = format!(
            "SELECT {DESCRIPTION} FROM {SUBSCRIPTIONS} WHERE {IS_UNSAFE} ORDER BY datname, subname"
        );
        let rows = self.query(limits::STATEMENT, &query, &[]).await?;
        Ok(rows.iter().map(|row| row.get::<_, Text>(0).0).collect())
    }

    /// Sets `synchronous_commit = on` for the unsafe subscriptions that no open transaction has
    /// changed, and describes them as they were. Their workers use it from their next transaction.
    ///
    /// `ALTER SUBSCRIPTION` would need a login to each database, and fire its event triggers.
    ///
    /// # Errors
    /// The server refused or did not respond.
    pub async fn make_subscriptions_safe(&self) -> Result<Vec<String>, Error> {
        let (session, limit) = (self.connect().await?, limits::STATEMENT);
        match session.batch(limit, LOCK).await {
            // The creation of another subscription can wait for its publisher indefinitely.
            Err(error) if error.is_refusal() => session.batch(limit, "ROLLBACK; BEGIN").await?,
            locked => locked?,
        }
        let update = format!(
            "UPDATE pg_subscription SET subsynccommit = 'on' FROM \
             (SELECT s.oid AS id, {DESCRIPTION} AS description FROM {SUBSCRIPTIONS} \
              WHERE {IS_UNSAFE} FOR UPDATE OF s SKIP LOCKED) former \
             WHERE oid = id RETURNING description"
        );
        let rows = session.query(limit, &update, &[]).await?;
        session.batch(limit, "COMMIT").await?;
        Ok(rows.iter().map(|row| row.get::<_, Text>(0).0).collect())
    }
}
