//! Records what reading a backup has shown to be wrong with it, which no listing could show.
//!
//! A record is `<database>/damage/<backup>.<time>.<level>.<kind>`, and holds the reason. A passed
//! verification adds `<record>.cleared` for the records that it saw when it began, so no clocks are
//! compared, and nobody needs permission to delete.
//!
//! A reader often cannot write, because of its credentials or a full repository. On a member,
//! records therefore also go to a local spool, which the daemon forwards.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cluster_core::features::backups::state::run::VerifyLevel;
use cluster_host::clock::now_signed_ms;
use cluster_host::error_chain;
use cluster_host::files::{self, if_exists};

use crate::format::names::{self, WalName};
use crate::{Error, Repository};

/// The environment variable in which the daemon names its spool to `clusterd-backup`.
pub const SPOOL_VARIABLE: &str = "CLUSTERD_BACKUP_DAMAGE_SPOOL";
const CLEARED: &str = ".cleared";
/// Reasons are shown in member reports.
const MAX_REASON_CHARS: usize = 400;

/// What is wrong with a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// It restores, but the restored database is corrupt.
    Marked,
    /// It does not restore.
    Damaged,
}

/// A record that no verification has cleared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    file: String,
    /// The backup ID, or the name of a WAL segment at the level `archive`.
    pub backup: String,
    /// The level of verification that detects it.
    pub level: VerifyLevel,
    /// What is wrong.
    pub kind: Kind,
}

impl Record {
    fn parse(file: &str) -> Option<Record> {
        let mut parts = file.rsplitn(4, '.');
        Some(Record {
            kind: match parts.next()? {
                "damaged" => Kind::Damaged,
                "marked" => Kind::Marked,
                _ => return None,
            },
            level: parts.next()?.parse().ok()?,
            backup: parts.nth(1)?.to_owned(),
            file: file.to_owned(),
        })
    }

    /// The record of damage that this object clears, if it clears one.
    pub(crate) fn repaired_by(object: &str) -> Option<Record> {
        let record = Record::parse(object.rsplit('/').next()?.strip_suffix(CLEARED)?)?;
        (record.kind == Kind::Damaged).then_some(record)
    }

    fn standing(files: &BTreeSet<String>) -> Vec<Record> {
        let open = files
            .iter()
            .filter(|file| !files.contains(&format!("{file}{CLEARED}")));
        open.filter_map(|file| Record::parse(file)).collect()
    }
}

/// The records of one database.
#[derive(Clone, Copy, Debug)]
pub struct DamageLog<'a> {
    repository: &'a Repository,
    database: u64,
}

impl<'a> DamageLog<'a> {
    /// Performs no I/O.
    pub fn of(repository: &'a Repository, database: u64) -> Self {
        DamageLog {
            repository,
            database,
        }
    }

    fn object(self, file: &str) -> String {
        format!("{}/damage/{file}", self.database)
    }

    fn spool(self) -> Option<PathBuf> {
        Some(
            self.repository
                .damage_spool
                .as_ref()?
                .join(self.database.to_string()),
        )
    }

    fn spooled_files(self) -> Result<BTreeSet<String>, Error> {
        let Some(spool) = self.spool() else {
            return Ok(BTreeSet::new());
        };
        let names = if_exists(files::names(&spool)).map_err(Error::file("list", &spool))?;
        Ok(names.into_iter().flatten().collect())
    }

    fn read_spooled(self, file: &str) -> Option<Bytes> {
        Some(std::fs::read(self.spool()?.join(file)).ok()?.into())
    }

    async fn files(self) -> Result<BTreeSet<String>, Error> {
        // In the order in which a record moves.
        let (mut files, folder) = (self.spooled_files()?, self.object(""));
        for name in self.repository.list(&folder).await? {
            files.extend(name.strip_prefix(&folder).map(str::to_owned));
        }
        Ok(files)
    }

    /// The records that have not been cleared. Takes one request.
    pub async fn standing(self) -> Result<Vec<Record>, Error> {
        Ok(Record::standing(&self.files().await?))
    }

    /// The records that wait for [`Self::forward`].
    pub fn spooled(self) -> Result<Vec<Record>, Error> {
        Ok(Record::standing(&self.spooled_files()?))
    }

    pub(super) async fn reason(self, record: &Record) -> Result<String, Error> {
        let text = match self.read_spooled(&record.file) {
            Some(text) => Some(text),
            None => self.repository.get(&self.object(&record.file)).await?,
        };
        Ok(match text.filter(|text| !text.is_empty()) {
            Some(text) => String::from_utf8_lossy(&text)
                .chars()
                .take(MAX_REASON_CHARS)
                .collect(),
            None => format!("it failed a check at level {}", record.level.as_str()),
        })
    }

    /// Adds a record, unless the manifest is gone too, as after a prune or an unmount.
    pub async fn add(
        self,
        backup: &str,
        level: VerifyLevel,
        kind: Kind,
        reason: &str,
    ) -> Result<(), Error> {
        let manifest = names::of_backup(self.database, backup, names::MANIFEST);
        if self.repository.stanza().is_some()
            || level != VerifyLevel::Archive
                && matches!(self.repository.size(&manifest).await, Ok(None))
        {
            return Ok(());
        }
        let kind = match kind {
            Kind::Damaged => "damaged",
            Kind::Marked => "marked",
        };
        let file = format!("{backup}.{}.{}.{kind}", now_signed_ms(), level.as_str());
        self.write(&file, reason).await
    }

    /// Clears a record after a verification has passed its level.
    pub async fn clear(self, record: &Record) -> Result<(), Error> {
        self.write(&format!("{}{CLEARED}", record.file), "").await
    }

    async fn write(self, file: &str, text: &str) -> Result<(), Error> {
        let stored = self.put(file, text.to_owned().into()).await;
        // Also after a success, because the daemon updates the catalog from the spool.
        match self.spool() {
            Some(spool) => stored
                .or(write_spooled(&spool, file, text).map_err(Error::file("write to", &spool))),
            None => stored,
        }
    }

    async fn put(self, file: &str, text: Bytes) -> Result<(), Error> {
        let name = self.object(file);
        let stored = match self.repository.put_new(&name, text).await {
            // The name says enough, and an empty object needs no block.
            Err(error) if error.is_full() => self.repository.put_new(&name, Bytes::new()).await,
            stored => stored,
        };
        stored.map(drop)
    }

    /// Moves the spool's records to the repository.
    pub async fn forward(self) -> Result<(), Error> {
        let Some(spool) = self.spool() else {
            return Ok(());
        };
        for file in self.spooled_files()? {
            self.put(&file, self.read_spooled(&file).unwrap_or_default())
                .await?;
            let path = spool.join(file);
            std::fs::remove_file(&path).map_err(Error::file("remove", &path))?;
        }
        // The daemon looks only for the top directory. One that is not empty stays.
        let _ = spool.ancestors().take(3).try_for_each(std::fs::remove_dir);
        Ok(())
    }

    /// The objects that describe the backups and segments that match.
    pub(crate) async fn objects_of(
        self,
        matches: impl Fn(&String) -> bool,
    ) -> Result<Vec<String>, Error> {
        let mut files = self.files().await?;
        files.retain(|file| {
            Record::parse(file.trim_end_matches(CLEARED))
                .is_some_and(|record| matches(&record.backup))
        });
        Ok(files.iter().map(|file| self.object(file)).collect())
    }
}

fn write_spooled(spool: &Path, file: &str, text: &str) -> std::io::Result<()> {
    std::fs::create_dir_all(spool)?;
    std::fs::write(spool.join(file), text)?;
    files::sync(spool)
}

/// The database and the backup or segment that an error shows to be damaged.
pub fn blamed_by(error: &Error) -> Option<(u64, &str)> {
    match error.damaged_object()?.split('/').collect::<Vec<_>>()[..] {
        [database, "backup", id, _] => Some((database.parse().ok()?, id)),
        // The audit finds missing segments and damaged history files itself.
        [database, "wal", _, name, _] if !error.is_missing() => {
            WalName::parse(name).ok().filter(WalName::is_segment)?;
            Some((database.parse().ok()?, name))
        }
        _ => None,
    }
}

/// Records the damage that `error` shows, if any. The caller reports `error` itself.
pub async fn note(repository: &Repository, error: &Error) {
    let Some((database, backup)) = blamed_by(error) else {
        return;
    };
    let (log, reason) = (DamageLog::of(repository, database), error_chain(error));
    let level = WalName::parse(backup).map_or(VerifyLevel::Files, |_| VerifyLevel::Archive);
    // A standby asks for the same segment every few seconds.
    let known = Box::pin(log.standing()).await.unwrap_or_default();
    if !known
        .iter()
        .any(|it| it.backup == backup && it.level == level)
        && let Err(error) = Box::pin(log.add(backup, level, Kind::Damaged, &reason)).await
    {
        let error = error_chain(&error);
        tracing::warn!(backup, error, "could not record damage");
    }
}
