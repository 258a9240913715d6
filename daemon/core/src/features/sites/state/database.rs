//! The database of a site, which a major upgrade replaces.

use serde::{Deserialize, Serialize};

use super::ReportVersion;
use crate::base::ids::Predecessor;

/// A database, and those from which it was upgraded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteDatabase {
    /// Its system identifier.
    pub system_identifier: u64,
    /// Its major version, if it has had an upgrade.
    pub major: Option<u32>,
    /// The databases from which it descends, oldest first.
    pub predecessors: Vec<Predecessor>,
    /// Whether the latest upgrade may still be undone.
    pub is_unconfirmed: bool,
}

/// The upgraded database of the active site, which this passive site does not have yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedDatabase {
    /// The report that it was taken from.
    pub version: ReportVersion,
    /// The database.
    pub database: SiteDatabase,
    /// Whether an operator has since given up this site's diverged data.
    pub may_discard: bool,
}
