//! Collation library versions on this host and on the latest primary.

use cluster_core::base::collations::{Collations, PrimaryCollations};

use crate::{Error, Sessions, StateDir, limits, sql};

/// Stores the last versions reported by a primary, for a daemon that starts while there is no
/// primary.
const FILE: &str = "primary-collations.json";

impl Sessions {
    /// The collation versions of the running server. Empty before PostgreSQL 15, which does not
    /// report them.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn collations(&self) -> Result<Collations, Error> {
        if !self.binaries.major().reports_collation_versions() {
            return Ok(Collations::default());
        }
        let rows = self.query(limits::STATEMENT, sql::COLLATIONS, &[]).await?;
        let rows = rows
            .iter()
            .map(|row| (row.get("locale"), row.get("version")));
        Ok(Collations(rows.collect()))
    }
}

impl StateDir {
    /// The versions last saved by [`StateDir::store_collations_of_primary`].
    pub fn collations_of_primary(&self) -> Option<PrimaryCollations> {
        self.read_json(FILE)
    }

    /// Saves the primary's versions outside the data directory, so that clones do not inherit the
    /// file.
    ///
    /// # Errors
    /// The file could not be written.
    pub fn store_collations_of_primary(&self, collations: &PrimaryCollations) -> Result<(), Error> {
        let text = serde_json::to_string(collations).expect("names and versions always serialize");
        self.write(FILE, text.as_bytes())
    }
}
