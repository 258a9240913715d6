//! Relates the databases that major upgrades have made of one another.
//!
//! Each has its own system identifier, and so its own folder. The documents in `succession/` tell
//! which one was in use at a given time.

use std::collections::BTreeSet;

use cluster_core::features::upgrade::state::{ChangeKind, DatabaseChange};
use cluster_core::{Lsn, TimelineId};
use serde::{Deserialize, Serialize};

use crate::format::names;
use crate::storage::identity;
use crate::storage::usability::survey;
use crate::{Error, Repository};

const FOLDER: &str = "succession";

/// Where the WAL of a database ended when an upgrade replaced it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalWal {
    /// The last timeline.
    pub timeline: TimelineId,
    /// The end of the last shutdown checkpoint.
    pub end: Lsn,
}

/// The changes that concern one cluster, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Succession(Vec<DatabaseChange>);

/// Stores a change. Idempotent. A stanza has its own history of databases.
///
/// # Errors
/// Fails on a store error.
pub async fn record(repository: &Repository, change: &DatabaseChange) -> Result<(), Error> {
    if repository.stanza().is_none() {
        repository.put_json(&name_of(change), change).await?;
    }
    Ok(())
}

/// Stores where the WAL before `change` ends, once all of it is archived. Idempotent.
///
/// # Errors
/// Fails on a store error.
pub async fn record_final_wal(
    repository: &Repository,
    change: &DatabaseChange,
    wal: FinalWal,
) -> Result<(), Error> {
    let name = final_wal_name(change);
    repository.put_json(&name, &wal).await.map(drop)
}

fn name_of(change: &DatabaseChange) -> String {
    format!("{FOLDER}/{}-{}.json", change.at_unix_ms, change.from)
}

fn final_wal_name(change: &DatabaseChange) -> String {
    format!("{}/final/{}.json", change.from, change.at_unix_ms)
}

async fn read_all(repository: &Repository) -> Result<Vec<DatabaseChange>, Error> {
    let mut all: Vec<DatabaseChange> = Vec::new();
    if repository.stanza().is_some() {
        // pgBackRest does not report when a stanza was upgraded, so the next backup stands for that.
        let backups = survey(repository, None).await?.backups;
        let pairs = backups.iter().zip(backups.iter().skip(1));
        let switches = pairs.filter(|(old, new)| old.database != new.database);
        all.extend(switches.map(|(old, new)| DatabaseChange {
            kind: ChangeKind::Upgrade,
            from: old.database,
            to: new.database,
            epoch: old.epoch,
            at_unix_ms: new.began_unix_ms.unsigned_abs(),
        }));
        return Ok(all);
    }
    for name in repository.list(FOLDER).await? {
        if name.ends_with(".json") {
            all.extend(repository.get_json::<DatabaseChange>(&name).await?);
        }
    }
    all.sort_by_key(|change| change.at_unix_ms);
    Ok(all)
}

impl Succession {
    /// The succession that includes `database`.
    ///
    /// # Errors
    /// Fails on a store error or an unreadable document.
    pub async fn of(repository: &Repository, database: u64) -> Result<Succession, Error> {
        Ok(Succession::among(&read_all(repository).await?, database))
    }

    fn among(all: &[DatabaseChange], database: u64) -> Succession {
        let mut related = BTreeSet::from([database]);
        // Backward to the first database, then forward to all that descend from it.
        for change in all.iter().rev().chain(all) {
            if related.contains(&change.from) || related.contains(&change.to) {
                related.extend([change.from, change.to]);
            }
        }
        let own = all.iter().filter(|change| related.contains(&change.from));
        Succession(own.copied().collect())
    }

    /// The database in use. `None` if there was no upgrade.
    pub fn current(&self) -> Option<u64> {
        self.0.last().map(|change| change.to)
    }

    /// The databases that `database` has replaced, if it is the one in use.
    pub fn replaced_by(&self, database: u64) -> BTreeSet<u64> {
        let all = self.0.iter().map(|change| change.from);
        all.filter(|old| *old != database && self.current() == Some(database))
            .collect()
    }

    /// The first switch after a time.
    fn switch_after(&self, unix_ms: i64) -> Option<&DatabaseChange> {
        let mut switches = self
            .0
            .iter()
            .filter(|it| it.kind != ChangeKind::Confirmation);
        switches.find(|change| change.at_unix_ms.cast_signed() > unix_ms)
    }

    /// Whether an undo may still return to `database`.
    pub fn may_return_to(&self, database: u64) -> bool {
        let last = self.0.last();
        last.is_some_and(|change| change.kind == ChangeKind::Upgrade && change.from == database)
    }

    /// Whether `database` was replaced for good, and has not been in use since `unix_ms`.
    pub fn is_unused_since(&self, database: u64, unix_ms: i64) -> bool {
        let mut switches = self
            .0
            .iter()
            .filter(|it| it.kind != ChangeKind::Confirmation);
        let left = switches.rfind(|change| change.from == database);
        left.is_some_and(|change| change.at_unix_ms.cast_signed() <= unix_ms)
            && self.current() != Some(database)
            && !self.may_return_to(database)
    }

    /// Copies the documents that a mirror lacks.
    ///
    /// # Errors
    /// Fails on a store error.
    pub async fn copy_to(&self, mirror: &Repository) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }
        let existing = mirror.list(FOLDER).await?;
        for change in &self.0 {
            if !existing.contains(&name_of(change)) {
                record(mirror, change).await?;
            }
        }
        Ok(())
    }
}

/// The database in use, if all databases in the repository belong to one succession.
///
/// # Errors
/// Fails on a store error.
pub async fn only_current(repository: &Repository) -> Result<Option<u64>, Error> {
    let all = read_all(repository).await?;
    let Some(current) = all.last().map(|change| change.to) else {
        return Ok(None);
    };
    let replaced = Succession::among(&all, current).replaced_by(current);
    let mut databases = identity::databases(repository).await?.into_iter();
    let is_only = databases.all(|it| it == current || replaced.contains(&it));
    Ok(is_only.then_some(current))
}

/// The database that a restore or a verification reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Selected {
    /// Its system identifier. `None` leaves the choice to the backups that exist.
    pub database: Option<u64>,
    /// Whether it has replaced other databases.
    pub has_predecessors: bool,
    /// Set if an upgrade replaced it after the target time, and all its WAL was archived.
    pub final_wal: Option<FinalWal>,
}

/// Selects the current database, or the one that it replaced if the backup or the target time
/// belongs to that.
///
/// # Errors
/// Fails on a store error.
pub async fn select(
    repository: &Repository,
    named: Option<u64>,
    backup: Option<&str>,
    target_unix_ms: Option<i64>,
) -> Result<Selected, Error> {
    let current = match named {
        Some(database) => Some(database),
        None => only_current(repository).await?,
    };
    let Some(current) = current else {
        return Ok(Selected::default());
    };
    let succession = Succession::of(repository, current).await?;
    let replaced = succession.replaced_by(current);
    let time = target_unix_ms.filter(|_| !replaced.is_empty());
    let switch = time.and_then(|at| succession.switch_after(at));
    let mut database = current;
    if let Some(id) = backup {
        for old in &replaced {
            let manifest = names::of_backup(*old, id, names::MANIFEST);
            if repository.size(&manifest).await?.is_some() {
                database = *old;
            }
        }
    } else if let Some(switch) = switch {
        database = switch.from;
    }
    let final_wal = match switch.filter(|switch| switch.from == database) {
        Some(switch) => repository.get_json(&final_wal_name(switch)).await?,
        None => None,
    };
    Ok(Selected {
        database: Some(database),
        has_predecessors: database == current && !replaced.is_empty(),
        final_wal,
    })
}

#[cfg(test)]
mod tests {
    use ChangeKind::*;
    use cluster_core::Epoch;

    use super::*;

    /// Database 1 is upgraded to 2, which is undone, and then to 3. Another cluster has 8 and 9.
    fn changes() -> Vec<DatabaseChange> {
        let all = [
            (Upgrade, 1, 2, 10),
            (Upgrade, 8, 9, 15),
            (Undo, 2, 1, 20),
            (Upgrade, 1, 3, 30),
            (Confirmation, 1, 3, 40),
        ];
        let change = |(kind, from, to, at_unix_ms)| DatabaseChange {
            kind,
            from,
            to,
            epoch: Epoch(1),
            at_unix_ms,
        };
        all.map(change).to_vec()
    }

    #[test]
    fn a_time_selects_the_database_that_was_in_use() {
        let succession = Succession::among(&changes(), 3);
        assert_eq!(succession.replaced_by(3), BTreeSet::from([1, 2]));
        assert!(succession.replaced_by(1).is_empty());
        let left = [5, 12, 25, 35].map(|at| succession.switch_after(at).map(|it| it.from));
        assert_eq!(left, [Some(1), Some(2), Some(1), None]);
    }

    #[test]
    fn a_database_expires_only_when_no_undo_can_return_to_it() {
        let expired = |known: usize, since| {
            let succession = Succession::among(&changes()[..known], 1);
            [1, 2, 3].map(|database| succession.is_unused_since(database, since))
        };
        assert_eq!(expired(1, 99), [false, false, false]);
        assert_eq!(expired(3, 99), [false, true, false]);
        assert_eq!(expired(4, 99), [false, true, false]);
        assert_eq!(expired(5, 25), [false, true, false]);
        assert_eq!(expired(5, 30), [true, true, false]);
    }
}
