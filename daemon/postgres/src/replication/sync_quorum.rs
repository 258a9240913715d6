//! Synchronous replication on the primary: sets the sync quorum, reads it back, restarts
//! walsenders, and checks that commits wait.
//!
//! None of this proves that a quorum is in effect; the caller determines that from the walsenders.
//! `synchronous_standby_names` takes effect for the server when the checkpointer reloads it, and
//! for each walsender when that process does. The value shown by a session proves neither.

use std::time::Duration;

use cluster_core::SyncQuorumId;
use tokio::time::{Instant, sleep};

use crate::session::{Session, Text};
use crate::{Error, Postgres, Sessions, limits, sql};

/// How often the canary commit is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// The sync quorum that the running server has loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadedSyncQuorum {
    /// The newest sync quorum given to this postmaster; 0 if there was none.
    pub rule: SyncQuorumId,
    /// When the postmaster last read its configuration files, or slightly later, in Unix
    /// milliseconds.
    pub loaded_unix_ms: u64,
}

/// Where `synchronous_commit` is set lower than the replication mode requires, one description per
/// entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitOverrides {
    /// Settings of files, roles, databases and functions, which persist until changed.
    pub persistent: Vec<String>,
    /// Sessions whose latest statement lowered it. Sessions that did so earlier are not detected.
    pub transient: Vec<String>,
}

impl Postgres {
    /// Sets the sync quorum. Its id and its standby names are in one file, so one reload applies
    /// both.
    ///
    /// # Errors
    /// [`Error::StaleSyncQuorum`] if a newer quorum was already set, or the same id with other
    /// names.
    pub async fn set_sync_quorum(&self, rule: SyncQuorumId, names: &str) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        let mut inputs = self.config().inputs();
        if inputs.rule > rule || inputs.rule == rule && inputs.sync_names != names {
            return Err(Error::StaleSyncQuorum {
                asked: rule,
                newest: inputs.rule,
            });
        }
        inputs.rule = rule;
        inputs.sync_names = names.to_owned();
        self.apply_config_locked(&inputs).await
    }

    /// Sets `synchronous_standby_names` to a name that no standby has, so that no commit is
    /// acknowledged until a sync quorum is set. The quorum id is unchanged.
    pub async fn set_fence(&self) -> Result<(), Error> {
        self.edit_config(|inputs| inputs.sync_names = crate::FENCE.to_owned())
            .await
    }
}

impl Sessions {
    /// The loaded sync quorum, as a new session inherits it from the postmaster.
    pub async fn loaded_sync_quorum(&self) -> Result<LoadedSyncQuorum, Error> {
        let session = self.new_or_shared().await?;
        let limit = limits::STATEMENT;
        let row = session
            .query_one(limit, sql::LOADED_SYNC_QUORUM, &[])
            .await?;
        let text: Option<String> = row.get("rule");
        let loaded: i64 = row.get("loaded");
        Ok(LoadedSyncQuorum {
            rule: SyncQuorumId(text.and_then(|text| text.parse().ok()).unwrap_or(0)),
            loaded_unix_ms: u64::try_from(loaded).unwrap_or(0),
        })
    }

    /// Terminates the walsenders with these application names. Their standbys reconnect at once,
    /// and the new walsenders use the current configuration.
    pub async fn end_walsenders(&self, names: &[String]) -> Result<(), Error> {
        self.query(limits::STATEMENT, sql::END_WALSENDERS, &[&names])
            .await?;
        Ok(())
    }

    /// Terminates those of `pids` that do not hold the slot of the member they are named after.
    /// Returns how many were terminated.
    pub async fn end_unknown_walsenders(&self, pids: &[i32]) -> Result<usize, Error> {
        let row = self
            .query_one(limits::STATEMENT, sql::END_UNKNOWN_WALSENDERS, &[&pids])
            .await?;
        Ok(usize::try_from(row.get::<_, i64>(0)).unwrap_or(0))
    }

    /// Commits an empty transaction without waiting. The standbys' replies to it release any
    /// backend that is still waiting for an acknowledgement.
    pub async fn emit_empty_commit(&self) -> Result<(), Error> {
        let session = match self.commit_session() {
            Some(session) => session,
            None => self.shared().await?,
        };
        session
            .query_one(limits::STATEMENT, sql::COMMIT_PROBE, &[])
            .await?;
        Ok(())
    }

    /// Finds settings of `synchronous_commit` that keep commits from waiting as the replication
    /// mode requires.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn commit_overrides(&self) -> Result<CommitOverrides, Error> {
        let limit = limits::STATEMENT;
        let mut found = CommitOverrides::default();
        for row in self.query(limit, sql::COMMIT_OVERRIDES, &[]).await? {
            let kind = if row.get("is_momentary") {
                &mut found.transient
            } else {
                &mut found.persistent
            };
            kind.push(row.get::<_, Text>("line").0);
        }
        Ok(found)
    }

    /// Issues a synchronous commit like a client's, and returns whether it was seen waiting for a
    /// standby within `limit`. The session is then terminated. No table is modified.
    pub async fn canary_waits(&self, limit: Duration) -> Result<bool, Error> {
        let canary = self.connect().await?;
        let query_limit = limits::STATEMENT;
        canary
            .batch(query_limit, "SET synchronous_commit = on")
            .await?;
        let pid: i32 = canary
            .query_one(query_limit, "SELECT pg_backend_pid()", &[])
            .await?
            .get(0);
        let commit = canary.query_one(limit, sql::COMMIT_PROBE, &[]);
        let monitor = self.shared().await?;
        let seen = tokio::select! {
            // The commit completed or failed, so it is not waiting.
            ended = commit => ended.map(|_| false),
            waits = waits_for_sync_rep(&monitor, pid, query_limit, limit) => waits,
        };
        // A waiting backend does not notice that its client has disconnected.
        monitor
            .query(query_limit, "SELECT pg_terminate_backend($1)", &[&pid])
            .await?;
        seen
    }
}

async fn waits_for_sync_rep(
    monitor: &Session,
    pid: i32,
    query_limit: Duration,
    limit: Duration,
) -> Result<bool, Error> {
    let begin = Instant::now();
    while begin.elapsed() < limit {
        let row = monitor
            .query_one(query_limit, sql::WAIT_EVENT, &[&pid])
            .await?;
        if row.get::<_, Option<String>>(0).as_deref() == Some("SyncRep") {
            return Ok(true);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}
