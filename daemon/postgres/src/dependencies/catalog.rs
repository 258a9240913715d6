//! Finds the locales, collations and libraries that the databases use.

use std::fmt;

/// Something that a database needs from the host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dependency {
    /// The locales of a database. A login tests them.
    Locale(String),
    /// A collation's provider and locales.
    Collation(String),
    /// A library, as `LOAD` takes it.
    Library(String),
}

impl fmt::Display for Dependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Dependency::Locale(name) => write!(f, "locale {name}"),
            Dependency::Collation(name) => write!(f, "collation {name}"),
            Dependency::Library(name) => write!(f, "library {name}"),
        }
    }
}

/// The columns that describe the database `d`. That of the ICU locale is new in PostgreSQL 15, and was
/// renamed in 17. Tablespace 1663 is `pg_default`.
pub(super) const DATABASES: &str = "\
oid, concat_ws('/', datcollate, nullif(datctype, datcollate), \
    substring(row_to_json(d)::text FROM '\"dat(?:icu)?locale\":\"([^\"]*)')) AS locale, \
  CASE WHEN pg_is_in_recovery() THEN 0 ELSE pg_stat_get_db_tuples_inserted(oid) \
    + pg_stat_get_db_tuples_updated(oid) + pg_stat_get_db_tuples_deleted(oid) END AS writes, \
  CASE dattablespace WHEN 1663 THEN 'base' ELSE format('pg_tblspc/%s/PG_%s_%s', dattablespace, \
    current_setting('server_version_num')::int / 10000, \
    (SELECT catalog_version_no FROM pg_control_system())) END || '/' || oid::text AS directory";

/// The library lists of roles and databases, and the plugins of slots, as `name=value`.
pub(super) const SHARED_LIBRARIES: &str = "\
SELECT line FROM pg_db_role_setting, unnest(setconfig) line WHERE line ~ '^[a-z]+_preload_libraries=' \
UNION SELECT 'plugin=' || plugin FROM pg_get_replication_slots() WHERE plugin IS NOT NULL";

/// The databases that are being copied or dropped, or have a locked catalog. OID 0 stands for all. A
/// login that waits for a lock keeps its connection slot even after the client has left.
pub(super) const LOCKED: &str = "\
SELECT CASE locktype WHEN 'object' THEN objid ELSE database END FROM pg_locks \
WHERE relation < 16384 AND mode = 'AccessExclusiveLock' \
  OR locktype = 'object' AND classid = 'pg_database'::regclass AND mode IN ('ShareLock', 'AccessExclusiveLock')";

/// The libraries and collations that this database uses, with the SQL name and the recorded version of
/// each collation. Language 13 is C, and initdb's extensions have OIDs from 12000. `pg_depend` omits
/// the collations below that, such as `unicode`. Before PostgreSQL 15, only the collation that initdb
/// made for the database's locale can tell its version.
pub(super) const USED: &str = "\
SELECT DISTINCT probin, NULL, NULL FROM pg_proc WHERE oid >= 12000 AND prolang = 13 AND probin IS NOT NULL \
UNION ALL SELECT concat_ws(' ', CASE collprovider WHEN 'i' THEN 'ICU' END, collcollate, \
    nullif(collctype, collcollate), to_jsonb(c) ->> 'colllocale', to_jsonb(c) ->> 'colliculocale'), \
  oid::regcollation::text, collversion FROM pg_collation c \
WHERE collprovider IN ('c', 'i') AND collencoding IN (-1, pg_char_to_encoding(getdatabaseencoding())) \
  AND (oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND deptype = 'n') \
    OR oid < 12000 AND collversion IS NOT NULL AND EXISTS (SELECT FROM pg_index WHERE c.oid = ANY (indcollation)) \
    OR current_setting('server_version_num')::int < 150000 \
      AND collname = replace(current_setting('lc_collate', true), 'UTF-8', 'utf8'))";

/// Where the server looks for libraries.
pub(super) const LIBRARY_PATH: &str = "\
SELECT setting, current_setting('dynamic_library_path') FROM pg_config WHERE name = 'PKGLIBDIR'";

/// The libraries in the value of a parameter.
pub(super) fn libraries(parameter: &str, list: &str) -> Vec<String> {
    let names = list.split(',').map(|name| name.trim().trim_matches('"'));
    let resolve = |name: &str| {
        if parameter == "local_preload_libraries" && !name.contains('/') {
            format!("$libdir/plugins/{name}")
        } else {
            name.to_owned()
        }
    };
    names.filter(|name| !name.is_empty()).map(resolve).collect()
}
