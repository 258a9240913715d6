//! The configuration that users get from `clusterctl init` and `backup enable`.
//!
//! `init` itself needs systemd. A test on installed hosts compares its file with this one.

use anyhow::Result;

use super::config::PASSWORD;
use super::{Cluster, WAIT_TIMEOUT};
use crate::wait::wait_until;

/// The lines of `[security]`.
pub(super) const SECURITY: &str = "builtin_tls = true\nallow_join = true\n";

/// The lines of `[postgres]` that admit the application from the network `clients`.
pub(super) fn access(clients: &str) -> String {
    let hosts = ["127.0.0.1/32", "::1/128", clients];
    let hosts = hosts.map(|network| format!("\"host all all {network} scram-sha-256\""));
    format!(
        "hba = [\"local all all peer\", {}]\n\
         app_database = \"app\"\napp_user = \"app\"\napp_password = \"{PASSWORD}\"",
        hosts.join(", ")
    )
}

impl Cluster {
    /// The last step of `init`. It is refused until every member has its certificate.
    pub(super) fn require_tls(&mut self) -> Result<()> {
        let retry = |cluster: &Cluster, arguments: &[&str]| {
            wait_until(&arguments.join(" "), WAIT_TIMEOUT, || {
                cluster.ctl(arguments).map_err(|error| format!("{error:#}"))
            })
        };
        let authority = self.folder.join("ca.crt");
        std::fs::write(&authority, retry(self, &["tls", "ca"])?)?;
        self.trust(authority)?;
        retry(self, &["tls", "require", "--yes"])?;
        // The standbys now reconnect, one at a time.
        let verifies = "SELECT NOT pg_is_in_recovery() OR EXISTS (SELECT FROM pg_stat_wal_receiver \
                        WHERE status = 'streaming' AND conninfo LIKE '%sslmode=verify-ca%')";
        for member in 0..self.database_count() {
            wait_until("verified replication", WAIT_TIMEOUT, || {
                match self.sql(member, verifies) {
                    Ok(rows) if rows == ["t"] => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })?;
        }
        self.wait_replicating(WAIT_TIMEOUT).map(drop)
    }

    /// Runs `clusterctl backup enable`, and waits for the test restore that its schedule starts.
    pub fn enable_backups(&self) -> Result<()> {
        self.ctl(&["backup", "enable", &self.repository().to_string_lossy()])?;
        self.wait_test_restore()
    }

    /// Waits until a test restore has succeeded.
    pub fn wait_test_restore(&self) -> Result<()> {
        wait_until("the test restore", WAIT_TIMEOUT, || {
            match self.ctl(&["dr", "status", "-o", "json"]) {
                Ok(status) if status.contains("SUCCESSFUL") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    }
}
