//! Fingerprints how a collation sorts. A distribution's patch or `localedef` can change the order and
//! keep the version.

use super::SESSION_LIMIT;
use crate::Error;
use crate::session::{Session, Text};

/// The version and the ICU rules of the collation `$1`.
const NAMED: &str = "\
SELECT pg_collation_actual_version(oid), to_jsonb(c) ->> 'collicurules' \
FROM pg_collation c WHERE oid = $1::text::regcollation";

/// The same for this database's default. PostgreSQL 15 is the first to have it.
const DEFAULT: &str = "\
SELECT pg_database_collation_actual_version(oid), to_jsonb(d) ->> 'daticurules' \
FROM pg_database d WHERE datname = current_database()";

/// ASCII, and in UTF8 also Latin, Greek and Cyrillic: each character alone, and between others.
const SAMPLES: &str = "\
generate_series(32, 1119) n, chr(CASE WHEN n < 127 OR getdatabaseencoding() = 'UTF8' \
    AND (n BETWEEN 160 AND 383 OR n >= 880) THEN n END) c, \
  unnest(ARRAY[c, 'a' || c || 'b', '1' || c || '1']) sample WHERE c IS NOT NULL";

/// The order of the samples under a collation that has a version.
pub(super) struct SortOrder {
    /// What the order may depend on, besides the locale.
    pub conditions: String,
    pub fingerprint: String,
}

impl SortOrder {
    /// `collation` is an identifier that the server has quoted, or `None` for the database's default.
    pub async fn of(session: &Session, collation: Option<&str>) -> Result<Option<Self>, Error> {
        let (source, name) = collation.map_or((DEFAULT, "\"default\""), |name| (NAMED, name));
        let sorted =
            format!("string_agg(sample, '' ORDER BY sample COLLATE {name}, sample COLLATE \"C\")");
        let query = format!(
            "SELECT concat_ws(', ', 'version ' || version, getdatabaseencoding(), rules), \
               (SELECT left(encode(sha256(convert_to({sorted}, 'UTF8')), 'hex'), 16) FROM {SAMPLES}) \
             FROM ({source}) it (version, rules) WHERE version IS NOT NULL"
        );
        let rows = match collation {
            Some(name) => session.query(SESSION_LIMIT, &query, &[&name]).await?,
            None => session.query(SESSION_LIMIT, &query, &[]).await?,
        };
        Ok(rows.first().map(|row| SortOrder {
            conditions: row.get::<_, Text>(0).0,
            fingerprint: row.get(1),
        }))
    }
}
