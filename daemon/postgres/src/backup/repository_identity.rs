//! The state file that records which backup repository this member uses.

use cluster_core::model::cluster::member::RepositoryIdentity;

use crate::{Error, StateDir, durable_file};

const FILE: &str = "repository-identity.json";

impl StateDir {
    /// The recorded repository, if there is one.
    pub fn repository_identity(&self) -> Result<Option<RepositoryIdentity>, Error> {
        let path = self.join(FILE);
        let parsed = durable_file::read(&path)?.map(|text| serde_json::from_str(&text));
        parsed.transpose().map_err(|error| Error::File {
            verb: "read",
            path,
            source: error.into(),
        })
    }

    /// Records the repository durably.
    pub fn store_repository_identity(&self, identity: &RepositoryIdentity) -> Result<(), Error> {
        let text = serde_json::json!(identity).to_string();
        self.write(FILE, text.as_bytes())
    }
}
