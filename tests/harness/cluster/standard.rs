//! The configuration that users get from `clusterctl init` and `backup enable`.
//!
//! `init` itself needs systemd. A test on installed hosts compares its file with this one.

use anyhow::Result;
use serde_json::Value;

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
    /// Waits until a new cluster has its CA, and makes the clients use it.
    pub fn trust_own_authority(&mut self) -> Result<()> {
        let file = self.members[0].state_dir().join("client.json");
        let bundle = wait_until("the cluster's CA", WAIT_TIMEOUT, || {
            let text = std::fs::read(&file).map_err(|error| error.to_string())?;
            let published: Value = serde_json::from_slice(&text).unwrap_or_default();
            let bundle = published["ca"].as_str().filter(|it| !it.is_empty());
            bundle.map(str::to_owned).ok_or("no CA".to_owned())
        })?;
        let authority = self.folder.join("ca.crt");
        std::fs::write(&authority, bundle)?;
        self.trust(authority)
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
