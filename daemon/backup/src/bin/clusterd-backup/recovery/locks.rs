//! Makes the tables readable that were locked at the recovery target.
//!
//! A paused server keeps the exclusive locks of the transactions that were open at that point, and
//! these never end there.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cluster_backup::local::layout::MANUAL_START_CONF;
use cluster_host::{files, user};
use tokio_postgres::{Config, NoTls};

use super::{AtTarget, Recovery, stop};

const LOCKS: &str = "SELECT FROM pg_catalog.pg_locks WHERE mode = 'AccessExclusiveLock' LIMIT 1";
/// A locked catalog blocks the login itself.
const LOGIN_LIMIT: Duration = Duration::from_secs(20);

impl Recovery {
    /// Whether the paused server has such locks. `None` if this user cannot log in.
    pub async fn holds_locks(&self) -> Option<bool> {
        let mut login = Config::new();
        login
            .host_path(&self.sockets)
            .user(user::current_name()?)
            .dbname("template1");
        let query = async {
            let (client, connection) = login.connect(NoTls).await.ok()?;
            tokio::spawn(connection);
            Some(!client.query(LOCKS, &[]).await.ok()?.is_empty())
        };
        tokio::time::timeout(LOGIN_LIMIT, query)
            .await
            .unwrap_or(Some(true))
    }

    /// Stops a promoted server, so that it starts without its prepared transactions.
    pub async fn abort_prepared(&mut self, bin_dir: &Path) -> Result<()> {
        stop(bin_dir, &self.data, "fast").await?;
        // After a clean shutdown, a prepared transaction without its file counts as aborted.
        for prepared in files::list(&self.data.join("pg_twophase"))? {
            fs::remove_file(prepared)?;
        }
        Ok(())
    }

    /// Ends recovery, which aborts the open transactions, and restarts the server as a standby without
    /// a source, so that it stays read-only.
    pub async fn release_locks(&mut self, bin_dir: &Path) -> Result<()> {
        stop(bin_dir, &self.data, "fast").await?;
        self.at_target = AtTarget::Promote;
        self.run(bin_dir, &mut drop).await?;
        self.abort_prepared(bin_dir).await?;
        // Together, these two files would identify a member's data directory.
        files::remove_tree(&self.data.join(MANUAL_START_CONF))?;
        fs::write(self.data.join("standby.signal"), "")?;
        self.at_target = AtTarget::Pause;
        self.run(bin_dir, &mut drop).await
    }
}
