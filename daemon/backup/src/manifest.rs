//! What a backup is: written last, so that a backup is whole or not there.

use cluster_core::model::{CataloguedBackup, Epoch, Lsn, MemberName, TimelineId};
use serde::{Deserialize, Serialize};

use crate::chain::Extent;
use crate::names;
use crate::pieces::Unfinished;
use crate::{Error, Repository, streams};

/// What its object is called.
pub use crate::names::MANIFEST as NAME;

/// The version of this document.
pub(crate) const FORMAT: u32 = 1;
/// The version for block-level backups. Full backups keep version 1, which release 0.1.0 reads.
pub(crate) const BLOCKS_FORMAT: u32 = 2;

/// One stored file of a backup: an archive of a directory, or PostgreSQL's own manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredFile {
    /// As pg_basebackup wrote it: `base.tar`, `pg_wal.tar`, `<oid>.tar`, `backup_manifest`.
    pub name: String,
    /// Its size before compression. Unit: bytes.
    pub bytes: u64,
    /// Its SHA-256 before compression; of one in pieces, that of theirs, one after the other as text.
    pub sha256: String,
    /// Each an object of its own, in their order; none: it is one object.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pieces: Vec<Piece>,
}

/// Part of a large file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Piece {
    /// Its size before compression. Unit: bytes.
    pub bytes: u64,
    /// Its SHA-256 before compression.
    pub sha256: String,
}

impl StoredFile {
    /// Of what it was stored in.
    pub(crate) fn of(name: &str, pieces: Vec<Piece>) -> StoredFile {
        let hashes: String = pieces.iter().map(|it| it.sha256.as_str()).collect();
        let bytes = pieces.iter().map(|it| it.bytes).sum();
        let (sha256, pieces) = match pieces.len() {
            1 => (hashes, Vec::new()),
            _ => (streams::hash(hashes.as_bytes()), pieces),
        };
        StoredFile {
            name: name.to_owned(),
            bytes,
            sha256,
            pieces,
        }
    }
}

/// One base backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The version of this document.
    pub format: u32,
    /// Name of the backup, unique in its repository.
    pub id: String,
    /// System identifier of the database.
    pub database: u64,
    /// Major version of PostgreSQL.
    pub major: u32,
    /// Whose data was copied.
    pub member: MemberName,
    /// The newest epoch when it was taken.
    pub epoch: Epoch,
    /// The timeline of its WAL.
    pub timeline: TimelineId,
    /// Where replay begins.
    pub start: Lsn,
    /// Where it is consistent.
    pub end: Lsn,
    /// When it began. Unix time in milliseconds.
    pub began_unix_ms: i64,
    /// When it was complete: it can be the base for any later moment. Unix time in milliseconds, rounded up.
    pub ended_unix_ms: i64,
    /// The data key that its files are encrypted to; none: they are not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// How much of the data it holds itself.
    #[serde(default, skip_serializing_if = "Extent::is_plain")]
    pub extent: Extent,
    /// Its files.
    pub files: Vec<StoredFile>,
}

/// The file of a backup with the WAL that makes it consistent.
pub const OWN_WAL: &str = "pg_wal.tar";

/// The number of the tablespace that a file of a backup holds, if it holds one.
pub fn tablespace(file: &str) -> Option<&str> {
    let number = file.strip_suffix(".tar")?;
    number
        .bytes()
        .all(|it| it.is_ascii_digit())
        .then_some(number)
}

impl Manifest {
    /// The numbers of its tablespaces.
    pub fn tablespaces(&self) -> impl Iterator<Item = &str> {
        self.restored_sizes()
            .into_iter()
            .filter_map(|(name, _)| tablespace(name))
    }

    /// The bytes that a restore writes, by archive name. For a block-level backup this includes the
    /// blocks that come from its ancestors.
    pub fn restored_sizes(&self) -> Vec<(&str, u64)> {
        match &self.extent {
            Extent::Blocks { sizes, .. } => sizes
                .iter()
                .map(|(name, bytes)| (name.as_str(), *bytes))
                .collect(),
            _ => self
                .files
                .iter()
                .map(|file| (file.name.as_str(), file.bytes))
                .collect(),
        }
    }

    /// The sum of [`Self::restored_sizes`].
    pub fn restored_bytes(&self) -> u64 {
        self.restored_sizes().iter().map(|(_, bytes)| bytes).sum()
    }

    /// From where on the archive must have WAL for it. Most bring their own up to where they are consistent, and one of a standby
    /// may begin long before that; those of pgBackRest may not.
    pub fn needs_archive_from(&self) -> Lsn {
        match self.files.iter().any(|file| file.name == OWN_WAL) {
            true => self.end,
            false => self.start,
        }
    }

    /// The size of its own files before compression. Unit: bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// What a catalogue says of it.
    pub fn entry(&self) -> CataloguedBackup {
        CataloguedBackup {
            id: self.id.clone(),
            member: self.member.clone(),
            epoch: self.epoch,
            timeline: self.timeline,
            end: self.end,
            began_unix_ms: self.began_unix_ms,
            ended_unix_ms: self.ended_unix_ms,
            bytes: self.bytes(),
            major: self.major,
            kind: self.kind(),
            builds_on: self.builds_on().to_vec(),
        }
    }

    /// The objects of one of its files, in their order, each with the hash of its content.
    pub fn objects(&self, file: &StoredFile) -> Vec<(String, String)> {
        match file.pieces.as_slice() {
            [] => vec![(self.object(&file.name), file.sha256.clone())],
            pieces => (0..)
                .zip(pieces)
                .map(|(number, piece)| {
                    let object = self.object(&names::piece(&file.name, number));
                    (object, piece.sha256.clone())
                })
                .collect(),
        }
    }

    /// The object of a file, or of a piece of one.
    pub fn object(&self, file: &str) -> String {
        let plain = names::of_backup(self.database, &self.id, &format!("{file}.zst"));
        match &self.key {
            Some(key) => names::sealed(&plain, key),
            None => plain,
        }
    }
}

/// The name of a backup: when it began, of whom, and a number that tells two of one second apart. Sorts
/// by time.
pub fn id_of(began_unix_ms: i64, member: &MemberName, number: u16) -> String {
    let second = began_unix_ms - began_unix_ms.rem_euclid(1000);
    let moment = crate::restore::moment(second).replace(['-', ':'], "");
    format!("{moment}-{member}-{number:04x}")
}

/// Stores the files of a directory and the manifest after them.
///
/// # Errors
/// A file, the store, or a backup of this name is there.
pub async fn store(
    repository: &Repository,
    facts: Manifest,
    folder: &std::path::Path,
    files: &[String],
) -> Result<Manifest, Error> {
    let mut begun = Unfinished::begin(repository, facts.clone(), 0).await?;
    begun.describe(facts, files, folder);
    begun.store(repository, folder).await
}

/// What manifests there are.
#[derive(Debug, Default)]
pub struct Listed {
    /// Every complete backup of every database, oldest first.
    pub backups: Vec<Manifest>,
    /// Why others cannot be read. They must not keep anybody from using those.
    pub damaged: Vec<Error>,
}

/// Reads every manifest of the repository.
///
/// # Errors
/// The store.
pub async fn read_all(repository: &Repository) -> Result<Listed, Error> {
    let mut listed = Listed::default();
    for database in repository.folders("").await? {
        let Ok(database) = database.parse() else {
            continue;
        };
        for id in repository.folders(&names::backups(database)).await? {
            match read(repository, database, &id).await {
                // Without a manifest it is still being written, or was given up.
                Ok(found) => listed.backups.extend(found),
                Err(error @ Error::BadManifest { .. }) => listed.damaged.push(error),
                Err(error) => return Err(error),
            }
        }
    }
    listed.backups.sort_by(|left: &Manifest, right| {
        (left.ended_unix_ms, &left.id).cmp(&(right.ended_unix_ms, &right.id))
    });
    Ok(listed)
}

/// Every complete backup of every database in the repository, oldest first.
///
/// # Errors
/// The store; a manifest that cannot be read.
pub async fn list(repository: &Repository) -> Result<Vec<Manifest>, Error> {
    let listed = read_all(repository).await?;
    match listed.damaged.into_iter().next() {
        Some(error) => Err(error),
        None => Ok(listed.backups),
    }
}

/// One backup; none when it is still being written, was given up or pruned.
///
/// # Errors
/// The store; a manifest that cannot be read.
pub async fn read(
    repository: &Repository,
    database: u64,
    id: &str,
) -> Result<Option<Manifest>, Error> {
    let name = names::of_backup(database, id, names::MANIFEST);
    let text = repository.get(&name).await?;
    text.map(|text| parse(&name, &text)).transpose()
}

/// Brings one of a backup's files back.
///
/// # Errors
/// The store, damage, the file; there is none of this name.
pub async fn fetch(
    repository: &Repository,
    backup: &Manifest,
    name: &str,
    to: &std::path::Path,
) -> Result<(), Error> {
    let Some(file) = backup.files.iter().find(|it| it.name == name) else {
        return Err(Error::Refused(format!(
            "backup {} has no {name}",
            backup.id
        )));
    };
    let to = to.to_owned();
    let took = streams::read_file(repository, backup, file, move |content| {
        let made = std::fs::File::create(&to);
        let copied = made.and_then(|mut file| std::io::copy(content, &mut file));
        copied.map(drop).map_err(|source| Error::File {
            verb: "write",
            path: to.clone(),
            source,
        })
    });
    took.await
}

fn parse(name: &str, text: &[u8]) -> Result<Manifest, Error> {
    let bad = |why: String| Error::BadManifest {
        name: name.to_owned(),
        why,
    };
    let manifest: Manifest =
        serde_json::from_slice(text).map_err(|error| bad(error.to_string()))?;
    match manifest.format {
        FORMAT | BLOCKS_FORMAT => Ok(manifest),
        other => Err(bad(format!(
            "format {other}; this version knows {FORMAT} and {BLOCKS_FORMAT}"
        ))),
    }
}
