//! The state file that records which backup repository this member uses.

use cluster_core::features::backups::state::archive_report::RepositoryIdentity;

use crate::{Error, StateDir};

const FILE: &str = "repository-identity.json";

impl StateDir {
    /// The recorded repository, if there is one.
    pub fn repository_identity(&self) -> Result<Option<RepositoryIdentity>, Error> {
        self.try_read_json(FILE)
    }

    /// Records the repository durably.
    pub fn store_repository_identity(&self, identity: &RepositoryIdentity) -> Result<(), Error> {
        let text = serde_json::json!(identity).to_string();
        self.write(FILE, text.as_bytes())
    }
}
