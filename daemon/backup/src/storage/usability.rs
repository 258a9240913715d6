//! The definition of a usable backup, for choosing a parent, pruning, auditing and restoring.
//!
//! A backup is usable if its manifest is readable, its data key and all of its objects (which
//! include the WAL that makes it consistent) are present with their sizes and not in cold storage, no
//! record of damage stands, and the same holds for its ancestors. [`survey`] gathers the evidence,
//! and [`Evidence::judge`] decides.

use std::collections::BTreeMap;
use std::fmt;

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStoreExt as _;

use crate::format::manifest::{Manifest, parse};
use crate::format::names;
use crate::legacy;
use crate::storage::damage::{self, DamageLog, Kind};
use crate::storage::repository::data_keys;
use crate::storage::{chain, identity, pipeline};
use crate::{Error, Repository};

/// Whether a backup can be relied on, from best to worst, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum Condition {
    /// Nothing is known against it.
    Clean,
    /// It restores, but the database in it has integrity findings.
    Marked(String),
    /// It cannot be read now, because of its format or its storage class.
    Unknown(String),
    /// It does not restore.
    Damaged(String),
}

impl Condition {
    /// Whether it can be restored and built on.
    pub fn is_usable(&self) -> bool {
        matches!(self, Condition::Clean | Condition::Marked(_))
    }

    /// Whether it can replace an older backup.
    pub fn is_clean(&self) -> bool {
        *self == Condition::Clean
    }

    /// The name used in output.
    pub fn as_str(&self) -> &'static str {
        match self {
            Condition::Clean => "clean",
            Condition::Marked(_) => "marked",
            Condition::Unknown(_) => "unknown",
            Condition::Damaged(_) => "damaged",
        }
    }

    /// Why it is not clean.
    pub fn reason(&self) -> Option<&str> {
        match self {
            Condition::Clean => None,
            Condition::Marked(why) | Condition::Unknown(why) | Condition::Damaged(why) => Some(why),
        }
    }

    /// A sentence about the backup `id`.
    pub fn describe(&self, id: &str) -> String {
        format!("backup {id} is {self}")
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())?;
        self.reason().map_or(Ok(()), |why| write!(f, ": {why}"))
    }
}

/// The condition of each backup by ID, including those whose manifest is unreadable.
pub type Conditions = BTreeMap<String, Condition>;

/// The worst that is known about each backup itself, apart from its manifest and its ancestors.
#[derive(Clone, Debug, Default)]
pub struct Evidence(Conditions);

impl Evidence {
    /// Adds a fact about a backup.
    pub fn add(&mut self, id: &str, found: Condition) {
        if self.0.get(id).is_none_or(|known| *known < found) {
            self.0.insert(id.to_owned(), found);
        }
    }

    /// Decides the conditions. A mark is not inherited, because every backup restores the files as
    /// they were when it was taken.
    pub fn judge(&self, backups: &[Manifest]) -> Conditions {
        let mut all = self.clone();
        for backup in backups {
            let own = match backup.findings.as_slice() {
                [] => Condition::Clean,
                findings => Condition::Marked(findings.join("; ")),
            };
            all.add(&backup.id, own);
            if let Some(inherited) = self.inherited(backups, backup) {
                all.add(&backup.id, inherited);
            }
        }
        all.0
    }

    fn inherited(&self, backups: &[Manifest], backup: &Manifest) -> Option<Condition> {
        let because =
            |id: &str, state: &str| format!("it depends on backup {id}, which is {state}");
        let known = backup
            .builds_on()
            .iter()
            .filter_map(|id| match self.0.get(id)? {
                Condition::Clean | Condition::Marked(_) => None,
                Condition::Unknown(_) => Some(Condition::Unknown(because(id, "unreadable"))),
                Condition::Damaged(_) => Some(Condition::Damaged(because(id, "damaged"))),
            });
        let missing = chain::resolve(backups, backup).err();
        known
            .max()
            .or(missing.map(|id| Condition::Damaged(because(id, "missing"))))
    }
}

/// The backups in a repository.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// Every readable manifest, oldest first.
    pub backups: Vec<Manifest>,
    /// What was found against them.
    pub evidence: Evidence,
    /// The verdicts.
    pub conditions: Conditions,
    /// The IDs of the folders that have no readable manifest.
    pub incomplete: Vec<String>,
    /// The objects that interrupted attempts left in the folders of complete backups.
    pub leftovers: Vec<String>,
}

impl Survey {
    /// The condition of a backup, which is unknown if it was not listed.
    pub fn condition(&self, id: &str) -> &Condition {
        static UNLISTED: Condition = Condition::Unknown(String::new());
        self.conditions.get(id).unwrap_or(&UNLISTED)
    }

    /// The usable backups, oldest first.
    pub fn usable(&self) -> impl DoubleEndedIterator<Item = &Manifest> {
        self.backups
            .iter()
            .filter(|backup| self.condition(&backup.id).is_usable())
    }

    /// A sentence for each backup that is not usable.
    pub fn problems(&self) -> Vec<String> {
        let unusable = self
            .conditions
            .iter()
            .filter(|(_, condition)| !condition.is_usable());
        unusable
            .map(|(id, condition)| condition.describe(id))
            .collect()
    }

    async fn read(&mut self, repository: &Repository, database: u64) -> Result<(), Error> {
        let (log, prefix) = (
            DamageLog::of(repository, database),
            names::backups(database),
        );
        let (ids, mut records) = tokio::try_join!(repository.folders(&prefix), log.standing())?;
        records.sort_by_key(|record| record.kind);
        let reads: Vec<_> = ids
            .into_iter()
            .map(|id| Box::pin(inspect(repository, database, id)))
            .collect();
        let folders: Vec<Folder> = stream::iter(reads)
            .buffered(repository.requests())
            .try_collect()
            .await?;
        for folder in folders {
            if let Some(fault) = folder.fault {
                self.evidence.add(&folder.id, fault);
            }
            let Some(manifest) = folder.manifest else {
                self.incomplete.push(folder.id);
                continue;
            };
            let worst = records.iter().rfind(|record| record.backup == folder.id);
            if let Some(record) = worst {
                let reason = log.reason(record).await?;
                let found = match record.kind {
                    Kind::Damaged => Condition::Damaged(reason),
                    Kind::Marked => Condition::Marked(reason),
                };
                self.evidence.add(&folder.id, found);
            }
            self.backups.push(manifest);
            self.leftovers.extend(folder.leftovers);
        }
        for (id, why) in legacy::verifications::failed(repository, database, &self.backups).await? {
            self.evidence.add(&id, Condition::Marked(why));
        }
        Ok(())
    }
}

/// Examines the backups of one database, or of all. With a private key, it also opens their data keys.
///
/// # Errors
/// Fails on a store error, which says nothing about any backup.
pub async fn survey(repository: &Repository, database: Option<u64>) -> Result<Survey, Error> {
    let databases = match database {
        Some(database) => vec![database],
        None => identity::databases(repository).await?,
    };
    let mut found = Survey::default();
    for database in databases {
        Box::pin(found.read(repository, database)).await?;
    }
    found.backups.sort_by_key(|backup| backup.ended_unix_ms);
    found.conditions = found.evidence.judge(&found.backups);
    Ok(found)
}

#[derive(Default)]
struct Folder {
    id: String,
    manifest: Option<Manifest>,
    fault: Option<Condition>,
    leftovers: Vec<String>,
}

async fn inspect(repository: &Repository, database: u64, id: String) -> Result<Folder, Error> {
    let name = names::of_backup(database, &id, names::MANIFEST);
    let mut folder = Folder {
        id,
        ..Folder::default()
    };
    let Some(text) = repository.get(&name).await? else {
        return Ok(folder);
    };
    match parse(&name, &text) {
        Ok(other) if (other.database, &other.id) != (database, &folder.id) => {
            let why = format!(
                "{name} describes backup {} of database {}",
                other.id, other.database
            );
            folder.fault = Some(Condition::Unknown(why));
        }
        // pgBackRest lists only the backups that it considers complete.
        Ok(manifest) if repository.stanza().is_some() => folder.manifest = Some(manifest),
        Ok(manifest) => {
            let (checked, cold) = tokio::join!(
                Box::pin(check_objects(repository, &manifest)),
                Box::pin(cold_object(repository, &manifest)),
            );
            match checked? {
                Ok(leftovers) => {
                    folder.leftovers = leftovers;
                    folder.fault = cold?
                        .map(|object| Condition::Unknown(format!("{object} is in cold storage")));
                }
                // A concurrent prune deletes the manifest first.
                Err(_) if repository.size(&name).await?.is_none() => return Ok(folder),
                Err(why) => folder.fault = Some(Condition::Damaged(why)),
            }
            folder.manifest = Some(manifest);
        }
        // A later version may have written it.
        Err(error) if serde_json::from_slice::<serde::de::IgnoredAny>(&text).is_ok() => {
            folder.fault = Some(Condition::Unknown(error.to_string()));
        }
        Err(error) => folder.fault = Some(Condition::Damaged(error.to_string())),
    }
    Ok(folder)
}

/// Tries to read the backup's largest object. Lifecycle rules skip small ones, and a listing shows
/// the same storage class after an object has been restored from cold storage.
async fn cold_object(repository: &Repository, backup: &Manifest) -> Result<Option<String>, Error> {
    let objects = backup.stored_objects().into_iter();
    let largest = objects.max_by_key(|(_, bytes)| *bytes);
    let Some((object, _)) = largest.filter(|_| !repository.is_directory()) else {
        return Ok(None);
    };
    let read = repository
        .store()
        .get_range(&repository.path(&object), 0..1)
        .await;
    match read.map_err(Error::store("read", &object)) {
        Err(error) if error.is_in_cold_storage() => Ok(Some(object)),
        Err(error) if error.is_outage() => Err(error),
        // A concurrent prune, or a web server without ranges.
        Ok(_) | Err(_) => Ok(None),
    }
}

/// Returns the objects that the backup does not need, or else what it lacks.
async fn check_objects(
    repository: &Repository,
    backup: &Manifest,
) -> Result<Result<Vec<String>, String>, Error> {
    if let Some(key) = &backup.key {
        match data_keys::open(repository, backup.database, key).await {
            Ok(_) => {}
            Err(error @ Error::BadKey { .. }) => {
                // For the hosts that have no private key.
                let folder = names::of_backup(backup.database, &backup.id, "");
                let damage = pipeline::corrupt(&folder, &error);
                damage::note(repository, &damage).await;
                return Ok(Err(error.to_string()));
            }
            Err(Error::Locked { readers, .. }) if !readers.is_empty() => {}
            Err(_) => {
                let wrapped = names::wrapped_keys(backup.database, key);
                if repository.list(&wrapped).await?.is_empty() {
                    return Ok(Err(format!("its data key {key} is missing")));
                }
            }
        }
    }
    let listed = repository
        .list_sizes(&names::of_backup(backup.database, &backup.id, ""))
        .await?;
    let mut present = BTreeMap::from_iter(listed);
    for (object, expected) in backup.stored_objects() {
        let found = match present.remove(&object) {
            // A listing may lag.
            None => repository.size(&object).await?,
            found => found,
        };
        match (found, expected) {
            (None, _) => return Ok(Err(format!("{object} is missing"))),
            (Some(0), None) => return Ok(Err(format!("{object} is empty"))),
            (Some(found), Some(expected)) if found != expected => {
                return Ok(Err(format!(
                    "{object} has {found} bytes, expected {expected}"
                )));
            }
            (Some(_), _) => {}
        }
    }
    let is_ours =
        |name: &String| backup.packed.is_some() && name.trim_end_matches(".age").ends_with(".zst");
    Ok(Ok(present.into_keys().filter(is_ours).collect()))
}
