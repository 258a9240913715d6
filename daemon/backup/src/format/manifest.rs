//! The manifest of a backup. It is written last, so a backup is either complete or invisible.

use std::collections::BTreeMap;

use cluster_core::{CataloguedBackup, Epoch, Lsn, MemberName, TimelineId};
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::format::{digest, names, time};

/// The format version of tar archives, which every release reads.
pub(crate) const FORMAT: u32 = 1;
/// The version of the incremental backups of release 0.2.0.
pub(crate) const BLOCKS_FORMAT: u32 = 2;
/// The version of packs and their index; see [`crate::blocks`].
pub(crate) const PACKED_FORMAT: u32 = 3;
/// A manifest that describes more than 4 PiB is damaged. The limit keeps sums over many backups
/// from overflowing.
const MAX_BYTES: u64 = 1 << 52;

/// One file of a backup: a tar archive or a JSON document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredFile {
    /// Such as `base.tar`, `pg_wal.tar`, `<oid>.tar` or `backup_manifest`.
    pub name: String,
    /// The uncompressed size in bytes.
    pub bytes: u64,
    /// The SHA-256 of the uncompressed content. For a chunked file, the SHA-256 of the concatenated
    /// hexadecimal chunk hashes.
    pub sha256: String,
    /// The chunks in order, one object each. Empty if the file is a single object.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pieces: Vec<FileChunk>,
}

/// A chunk of a large file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileChunk {
    /// The uncompressed size in bytes.
    pub bytes: u64,
    /// The SHA-256 of the uncompressed content.
    pub sha256: String,
}

impl StoredFile {
    /// Describes a file that was stored as these chunks.
    pub(crate) fn of(name: &str, pieces: Vec<FileChunk>) -> StoredFile {
        let hashes: String = pieces.iter().map(|piece| piece.sha256.as_str()).collect();
        let bytes = pieces.iter().map(|piece| piece.bytes).sum();
        let (sha256, pieces) = match pieces.len() {
            1 => (hashes, Vec::new()),
            _ => (digest::hash(hashes.as_bytes()), pieces),
        };
        StoredFile {
            name: name.to_owned(),
            bytes,
            sha256,
            pieces,
        }
    }
}

/// The packs of a backup of format 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Packed {
    /// One for each attempt, oldest first.
    pub layers: Vec<Layer>,
    /// The uncompressed size of all packs.
    pub bytes: u64,
    /// Restored sizes in bytes, under the names that the archives of format 1 would have.
    pub sizes: BTreeMap<String, u64>,
    /// The stored sizes of the pieces of each of the manifest's files.
    pub stored: BTreeMap<String, Vec<u64>>,
}

/// The blocks that differ from all earlier layers of the chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Layer {
    /// The stored size of each pack.
    pub packs: Vec<u64>,
    /// In the order of path and block.
    pub index: Vec<IndexPiece>,
}

/// One object of a layer's index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexPiece {
    /// The stored size in bytes.
    pub stored: u64,
    /// The SHA-256 of the uncompressed content.
    pub sha256: String,
}

/// Whether a backup is full or incremental.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Extent {
    /// A full backup.
    #[default]
    Full,
    /// An incremental backup that fell back to a full one, with the reason.
    FullBecause(String),
    /// The output of `pg_basebackup --incremental`, as version 0.1.0 stored it, with its chain.
    Since(Vec<String>),
    /// The blocks that differ from the parent; see [`crate::blocks`].
    Blocks {
        /// From the full backup to the parent.
        since: Vec<String>,
        /// In format 2, what [`Packed::sizes`] is in format 3.
        sizes: BTreeMap<String, u64>,
    },
    /// An incremental pgBackRest backup, with a description. pgBackRest resolves the chain itself.
    OfEngine(String),
}

impl Extent {
    /// Whether this is a plain full backup. The field is then omitted, so that older versions can
    /// read the manifest.
    pub fn is_plain(&self) -> bool {
        *self == Extent::Full
    }
}

/// The type of a backup, which determines its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupType {
    /// Has no parent.
    Full,
    /// Its parent is the newest full backup.
    Differential,
    /// Its parent is the newest backup.
    Incremental,
}

impl BackupType {
    /// The type of a backup with these ancestors.
    pub fn of_chain(ancestors: &[String]) -> BackupType {
        match ancestors {
            [] => BackupType::Full,
            [_] => BackupType::Differential,
            _ => BackupType::Incremental,
        }
    }
}

/// Describes one base backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The manifest format version.
    pub format: u32,
    /// The backup ID, unique within the repository.
    pub id: String,
    /// System identifier of the database.
    pub database: u64,
    /// Major version of PostgreSQL.
    pub major: u32,
    /// The member that was backed up.
    pub member: MemberName,
    /// The newest epoch at the time of the backup.
    pub epoch: Epoch,
    /// The timeline of its WAL.
    pub timeline: TimelineId,
    /// The LSN at which WAL replay starts.
    pub start: Lsn,
    /// The LSN at which the backup becomes consistent.
    pub end: Lsn,
    /// The start time, in Unix milliseconds.
    pub began_unix_ms: i64,
    /// The end time, in Unix milliseconds, rounded up. The backup can serve any later recovery
    /// target.
    pub ended_unix_ms: i64,
    /// The data key that the files are encrypted to. `None` if they are not encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Whether the backup is full or incremental.
    #[serde(default, skip_serializing_if = "Extent::is_plain")]
    pub extent: Extent,
    /// The files of the backup.
    pub files: Vec<StoredFile>,
    /// Present in format 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packed: Option<Packed>,
    /// The member's integrity findings when the backup was taken. They mark the backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<String>,
}

/// The backup file with the WAL that makes the backup consistent.
pub const OWN_WAL: &str = "pg_wal.tar";

/// The tablespace OID, if `file` is a tablespace archive.
pub fn tablespace(file: &str) -> Option<&str> {
    let number = file.strip_suffix(".tar")?;
    let is_oid = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    is_oid.then_some(number)
}

fn total(sizes: impl Iterator<Item = u64>) -> u64 {
    sizes.fold(0, u64::saturating_add)
}

impl Manifest {
    /// Whether it has format 2 or 3.
    pub fn has_blocks(&self) -> bool {
        self.packed.is_some() || matches!(self.extent, Extent::Blocks { .. })
    }

    /// The IDs of this backup's ancestors, starting with the full backup.
    pub fn builds_on(&self) -> &[String] {
        match &self.extent {
            Extent::Full | Extent::FullBecause(_) | Extent::OfEngine(_) => &[],
            Extent::Since(chain) | Extent::Blocks { since: chain, .. } => chain,
        }
    }

    /// Describes the backup's type for display.
    pub fn kind(&self) -> String {
        match &self.extent {
            Extent::Full => "full".to_owned(),
            Extent::FullBecause(reason) => format!("full, because {reason}"),
            Extent::OfEngine(text) => text.clone(),
            Extent::Since(chain) | Extent::Blocks { since: chain, .. } => match chain.last() {
                Some(last) => format!("since {last}"),
                None => "since nothing".to_owned(),
            },
        }
    }

    /// The OIDs of the backup's tablespaces.
    pub fn tablespaces(&self) -> impl Iterator<Item = &str> {
        self.restored_sizes()
            .into_iter()
            .filter_map(|(name, _)| tablespace(name))
    }

    /// The bytes that a restore writes, by archive name. For a block-level backup this includes the
    /// blocks that come from its ancestors.
    pub fn restored_sizes(&self) -> Vec<(&str, u64)> {
        match (&self.packed, &self.extent) {
            (Some(Packed { sizes, .. }), _) | (None, Extent::Blocks { sizes, .. }) => sizes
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
        total(self.restored_sizes().into_iter().map(|(_, bytes)| bytes))
    }

    /// The LSN from which recovery needs the WAL archive. Most backups include their own WAL up to
    /// the consistency point, which for a standby may be long after the start. pgBackRest backups
    /// may not.
    pub fn needs_archive_from(&self) -> Lsn {
        if self.files.iter().any(|file| file.name == OWN_WAL) {
            self.end
        } else {
            self.start
        }
    }

    /// The uncompressed size of the backup's own files, in bytes.
    pub fn bytes(&self) -> u64 {
        let packs = self.packed.as_ref().map(|packed| packed.bytes);
        total(self.files.iter().map(|file| file.bytes).chain(packs))
    }

    /// The backup's entry in the replicated catalog.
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

    /// The object names and content hashes of a file, in order.
    pub fn objects(&self, file: &StoredFile) -> Vec<(String, String)> {
        match file.pieces.as_slice() {
            [] => vec![(self.piece_object(&file.name, None), file.sha256.clone())],
            pieces => (0..)
                .zip(pieces)
                .map(|(number, piece)| {
                    let object = self.piece_object(&file.name, Some(number));
                    (object, piece.sha256.clone())
                })
                .collect(),
        }
    }

    pub(crate) fn file(&self, name: &str) -> Result<&StoredFile, Error> {
        let found = self.files.iter().find(|file| file.name == name);
        found.ok_or_else(|| Error::Refused(format!("backup {} has no {name}", self.id)))
    }

    /// The layers of format 3, oldest first.
    pub fn layers(&self) -> &[Layer] {
        self.packed.as_ref().map_or(&[], |packed| &packed.layers)
    }

    /// Every object except the manifest itself, with its stored size if the format records it.
    pub fn stored_objects(&self) -> Vec<(String, Option<u64>)> {
        let mut all = Vec::new();
        for file in &self.files {
            let sizes = self
                .packed
                .as_ref()
                .and_then(|it| it.stored.get(&file.name));
            let mut sizes = sizes.into_iter().flatten().copied();
            all.extend(
                self.objects(file)
                    .into_iter()
                    .map(|(name, _)| (name, sizes.next())),
            );
        }
        for (layer, Layer { packs, index }) in self.layers().iter().enumerate() {
            for (number, bytes) in packs.iter().enumerate() {
                all.push((self.pack_object(layer, number), Some(*bytes)));
            }
            for (number, piece) in index.iter().enumerate() {
                all.push((self.index_object(layer, number), Some(piece.stored)));
            }
        }
        all
    }

    pub(crate) fn pack_object(&self, layer: usize, number: usize) -> String {
        self.object(&format!("pack.{layer}.{number:04}"))
    }

    pub(crate) fn index_object(&self, layer: usize, number: usize) -> String {
        self.object(&format!("index.{layer}.{number:04}"))
    }

    /// Objects are immutable, so each attempt stores its files under other names.
    pub(crate) fn piece_object(&self, file: &str, number: Option<u64>) -> String {
        let file = match self.layers().len() {
            0 | 1 => file.to_owned(),
            attempt => format!("attempt{attempt}.{file}"),
        };
        match number {
            Some(number) => self.object(&names::chunk_name(&file, number)),
            None => self.object(&file),
        }
    }

    /// The object name of a file or chunk.
    pub fn object(&self, file: &str) -> String {
        let plain = names::of_backup(self.database, &self.id, &format!("{file}.zst"));
        match &self.key {
            Some(key) => names::encrypted(&plain, key),
            None => plain,
        }
    }
}

/// Builds a backup ID from the start time, the member and a number that distinguishes backups
/// started in the same second. IDs sort by time.
pub fn id_of(began_unix_ms: i64, member: &MemberName, number: u16) -> String {
    let second = began_unix_ms - began_unix_ms.rem_euclid(1000);
    let timestamp = time::format_time(second).replace(['-', ':'], "");
    format!("{timestamp}-{member}-{number:04x}")
}

/// Parses the manifest stored as the object `name`.
pub(crate) fn parse(name: &str, text: &[u8]) -> Result<Manifest, Error> {
    let invalid = |reason: String| Error::BadManifest {
        name: name.to_owned(),
        reason,
    };
    let manifest: Manifest =
        serde_json::from_slice(text).map_err(|error| invalid(error.to_string()))?;
    let chunks = manifest.files.iter().flat_map(|file| &file.pieces);
    let chunk_bytes = total(chunks.map(|chunk| chunk.bytes));
    let largest = chunk_bytes
        .max(manifest.bytes())
        .max(manifest.restored_bytes());
    match manifest.format {
        FORMAT..=PACKED_FORMAT if largest > MAX_BYTES => {
            Err(invalid(format!("implausible size of {largest} bytes")))
        }
        FORMAT | BLOCKS_FORMAT if manifest.packed.is_none() => Ok(manifest),
        PACKED_FORMAT if !manifest.layers().is_empty() => Ok(manifest),
        FORMAT..=PACKED_FORMAT => Err(invalid("its layers do not match its format".to_owned())),
        other => Err(invalid(format!(
            "unsupported format {other}; this version supports {FORMAT} to {PACKED_FORMAT}"
        ))),
    }
}
