//! The database of a site, which a major upgrade replaces.

use serde::{Deserialize, Serialize};

use super::ReportVersion;
use crate::model::ClusterState;
use crate::model::operations::upgrade::{Predecessor, UpgradeStage};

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

impl SiteDatabase {
    /// The database of this cluster, once it has one.
    pub fn of(state: &ClusterState) -> Option<SiteDatabase> {
        let stage = state.upgrade_stage();
        Some(SiteDatabase {
            system_identifier: state.system_identifier?,
            major: state.upgrades.major,
            predecessors: state.upgrades.predecessors.clone(),
            is_unconfirmed: stage.is_some_and(UpgradeStage::keeps_previous_data),
        })
    }

    /// The old and the new major version, if this database was upgraded from `old`.
    pub fn upgraded_from(&self, old: u64) -> Option<(u32, u32)> {
        let mut all = self.predecessors.iter();
        let old = all.find(|it| it.system_identifier == old)?;
        Some((old.major, self.major?))
    }
}

impl ClusterState {
    /// The database that this passive site adopts once the upgrade of the active one is confirmed.
    pub fn awaited_database(&self) -> Option<&SiteDatabase> {
        Some(&self.site.other_database.as_deref()?.database)
    }

    /// Whether adopting the confirmed upgrade needs `clusterctl site discard`. A site that has not
    /// followed the other since it was active may have commits that were never upgraded.
    pub fn upgrade_awaits_discard(&self) -> bool {
        let stored = self.site.other_database.as_deref();
        !self.ledger.entries.is_empty()
            && stored.is_some_and(|it| !it.database.is_unconfirmed && !it.may_discard)
    }

    /// Whether an upgrade at either site of a pair explains why the source has the database `source`.
    pub fn differs_by_upgrade(&self, source: u64) -> bool {
        let awaited = self.awaited_database().map(|it| it.system_identifier);
        let mut older = self.upgrades.predecessors.iter();
        self.site.pairing.is_some()
            && (awaited == Some(source) || older.any(|it| it.system_identifier == source))
    }
}
