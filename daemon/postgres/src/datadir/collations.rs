//! Collation library versions on this host and on the latest primary.

use cluster_core::base::collations::{Collations, MIXED, Mismatch, PrimaryCollations};

use crate::session::Text;
use crate::yielding::RAW_DATABASE_NAME;
use crate::{Error, Sessions, StateDir, limits};

/// Stores the last versions reported by a primary, for a daemon that starts while there is no
/// primary.
const FILE: &str = "primary-collations.json";

/// Follows `SELECT name,`. It needs no login to the databases. The column of the ICU locale was renamed
/// in PostgreSQL 17, and a limit of -2 marks a database that is half dropped.
const DEFAULTS: &str = "\
CASE datlocprovider WHEN 'i' \
    THEN 'ICU ' || substring(row_to_json(d)::text FROM '\"dat(?:icu)?locale\":\"([^\"]*)') \
    ELSE datcollate END AS locale, \
  datcollversion AS recorded, pg_database_collation_actual_version(oid) AS actual \
FROM pg_database d WHERE datlocprovider IN ('c', 'i') AND datconnlimit <> -2 ORDER BY datname";

/// Puts this host's version and `$1` before each default that differs from it.
const MIX_DEFAULTS: &str = "\
UPDATE pg_database SET datcollversion = pg_database_collation_actual_version(oid) || $1::text || datcollversion \
WHERE CASE WHEN datlocprovider IN ('c', 'i') AND datconnlimit <> -2 AND strpos(datcollversion, $1) = 0 \
  THEN datcollversion <> pg_database_collation_actual_version(oid) END";

/// The same for the collation `$2`.
const MIX_COLLATION: &str = "\
UPDATE pg_collation SET collversion = pg_collation_actual_version(oid) || $1::text || collversion \
WHERE CASE WHEN oid = $2::text::regcollation AND strpos(collversion, $1) = 0 \
  THEN collversion <> pg_collation_actual_version(oid) END";

impl Sessions {
    /// Records in the primary's catalog that it sorts differently from the data. A host with the
    /// recorded version would otherwise trust the index entries that this one writes.
    ///
    /// # Errors
    /// A database could not be updated. The others are.
    pub async fn record_mixed_order(&self, mismatches: &[Mismatch]) -> Result<(), Error> {
        let (limit, mut result) = (limits::STATEMENT, Ok(()));
        let unrecorded = || mismatches.iter().filter(|it| !it.is_mixed());
        if unrecorded().any(|it| it.collation.is_none()) {
            result = self.query(limit, MIX_DEFAULTS, &[&MIXED]).await.map(drop);
        }
        for mismatch in unrecorded() {
            let Some(collation) = &mismatch.collation else {
                continue;
            };
            let update = async {
                let session = self.connect_to(&mismatch.database, limit).await?;
                session
                    .query(limit, MIX_COLLATION, &[&MIXED, collation])
                    .await
            };
            result = result.and(Box::pin(update).await.map(drop));
        }
        result
    }

    /// This host's versions of the databases' default collations, and those that a database has recorded
    /// differently. Both are empty before PostgreSQL 15, which records none.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn collations(&self) -> Result<(Collations, Vec<Mismatch>), Error> {
        let (mut versions, mut mismatches) = (Collations::default(), Vec::new());
        if !self.binaries.major().reports_collation_versions() {
            return Ok((versions, mismatches));
        }
        let query = format!("SELECT {RAW_DATABASE_NAME}, {DEFAULTS}");
        for row in self.query(limits::STATEMENT, &query, &[]).await? {
            let text = |column: &str| row.get::<_, Option<Text>>(column).map(|it| it.0);
            let Some((locale, actual)) = text("locale").zip(text("actual")) else {
                continue;
            };
            versions.0.insert(locale.clone(), actual.clone());
            if let Some(recorded) = text("recorded").filter(|it| *it != actual) {
                mismatches.push(Mismatch {
                    database: String::from_utf8_lossy(row.get(0)).into_owned(),
                    collation: None,
                    locale,
                    recorded,
                    actual,
                });
            }
        }
        Ok((versions, mismatches))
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
