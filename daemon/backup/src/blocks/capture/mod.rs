//! Streams a data directory in backup mode to the repository.

mod packs;
mod pages;
mod parent;
mod scan;

use std::collections::BTreeMap;
use std::io;
use std::sync::OnceLock;

use cluster_host::atomic_file::Options;
use futures_util::future::try_join_all;
use serde::Serialize;
use tokio::sync::mpsc;

use super::cache::{self, Destination};
use super::source::{Tree, database_of};
use super::{CONTROL, failed};
use crate::format::manifest::{FileChunk, Layer, OWN_WAL, PACKED_FORMAT};
use crate::format::names;
use crate::format::packed::{Database, FILE_LIST, SUMMARY, Summary, WalRange};
use crate::local::dirs::removed;
use crate::progress::Meter;
use crate::storage::chunks::{self, FileWriter, Uploaded};
use crate::storage::tasks::{ABORTED, Queue, blocking};
use crate::unpack::tablespaces;
use crate::{Error, Manifest, Put, Repository, StoredFile};
use packs::{Documents, Packer};
use pages::Pages;
pub use pages::Scan;
use parent::Parent;
use scan::Scanner;

/// One attempt at a backup.
pub struct Capture {
    documents: Documents,
    backup: Manifest,
    parent: Parent,
}

/// A backup that lacks only what the end of backup mode provides.
pub struct Scanned {
    documents: Documents,
    /// As it was before the scan.
    backup: Manifest,
    tree: Tree,
    control: Vec<u8>,
    /// The task that is storing the last packs.
    packer: Queue<Manifest>,
}

/// The server's state at the end of backup mode.
#[derive(Debug)]
pub struct Ended {
    /// The content of `backup_label`.
    pub label: String,
    /// The content of `tablespace_map`.
    pub tablespace_map: String,
    /// From the start of the backup to where it becomes consistent, oldest first.
    pub wal_ranges: Vec<WalRange>,
    /// The archive of that WAL.
    pub wal: Uploaded,
    /// Names by OID.
    pub databases: BTreeMap<u32, String>,
    /// See [`Manifest::ended_unix_ms`].
    pub ended_unix_ms: i64,
}

impl Capture {
    /// Starts a backup on the chain that `template` names. `known` has manifests that need not be read.
    ///
    /// # Errors
    /// Fails on a store error, or if the chain's index is neither readable nor kept locally.
    pub async fn begin(
        to: &Destination,
        template: Manifest,
        known: &[Manifest],
    ) -> Result<Capture, Error> {
        let backup = Box::pin(chunks::begin(&to.writer, template)).await?;
        Box::pin(Capture::add_layer(to, backup, known)).await
    }

    /// Continues the backup that [`Destination::interrupted`] returned.
    ///
    /// # Errors
    /// As for [`Self::begin`], or an object of an earlier attempt is gone.
    pub async fn resume(
        to: &Destination,
        interrupted: Manifest,
        known: &[Manifest],
    ) -> Result<Capture, Error> {
        require_objects(to, &interrupted).await?;
        Box::pin(Capture::add_layer(to, interrupted, known)).await
    }

    async fn add_layer(
        to: &Destination,
        mut backup: Manifest,
        known: &[Manifest],
    ) -> Result<Capture, Error> {
        let (parent, can_read) = tokio::join!(
            Box::pin(Parent::open(to, &backup, known)),
            can_read(&to.reader, &backup)
        );
        backup.format = PACKED_FORMAT;
        backup
            .packed
            .get_or_insert_default()
            .layers
            .push(Layer::default());
        let parent = parent?;
        let documents = Documents {
            to: to.clone(),
            key: chunks::data_key(&backup)?,
            copies: (!can_read).then(|| to.dir(&backup.id)),
        };
        // Durable, so that no later attempt uses this one's object names.
        cache::save_manifest(to.journal(), &backup, Options::private()).await?;
        Ok(Capture {
            documents,
            backup,
            parent,
        })
    }

    /// The backup as far as it is known.
    pub fn manifest(&self) -> &Manifest {
        &self.backup
    }

    /// Starts a file of this attempt, which may be written during the scan.
    pub fn file(&self, name: &str) -> Result<FileWriter, Error> {
        self.documents.to.writer.require_writable()?;
        Ok(FileWriter::new(
            &self.documents.to.writer,
            &self.backup,
            name,
        ))
    }

    /// Reads the data directory.
    ///
    /// # Errors
    /// [`Error::InvalidPage`] for a damaged page; the files; the store; a damaged index.
    pub async fn scan(self, scan: Scan, meter: &Meter) -> Result<Scanned, Error> {
        let (documents, backup) = (self.documents.clone(), self.backup.clone());
        let (source, control) = (scan.source.clone(), scan.source.data.join(CONTROL));
        let tree = blocking(move || source.tree()).await?;
        meter.set_total(tree.list.files.iter().map(|file| file.size).sum());
        let pages = Pages {
            scan,
            finding: OnceLock::new(),
        };
        let (tree, packer) = Box::pin(self.write_layer(tree, pages, meter)).await?;
        // Last: its minimum recovery point is where a standby's backup becomes consistent.
        let control =
            blocking(move || pages::read_control(&control).map_err(failed("read", &control)))
                .await?;
        Ok(Scanned {
            documents,
            backup,
            tree,
            control,
            packer,
        })
    }

    async fn write_layer(
        self,
        mut tree: Tree,
        pages: Pages,
        meter: &Meter,
    ) -> Result<(Tree, Queue<Manifest>), Error> {
        let parent = self.parent;
        let mut files = std::mem::take(&mut tree.list.files);
        files.retain(|file| {
            let before = parent.list.file(&file.path);
            let same = before.filter(|before| file.stamp.is_some() && before.stamp == file.stamp);
            tree.list.files.extend(same.cloned());
            same.is_none()
        });
        drop(parent.list);
        meter.skip(tree.list.files.iter().map(|file| file.size).sum());
        let bytes = files.iter().map(|file| file.size).sum();
        let (mut packer, (to_packer, batches)) = (Queue::new(1), mpsc::channel(1));
        packer.spawn(
            Packer::new(
                self.documents.clone(),
                self.backup.clone(),
                bytes,
                meter.clone(),
            )
            .run(batches),
        );
        let scanner = Scanner {
            pages,
            files,
            legacy: parent.legacy,
            key: self.documents.key.clone(),
            meter: meter.clone(),
        };
        let read = scanner
            .run(&self.documents.to.writer, parent.layers, to_packer)
            .await;
        if let Err(Error::Aborted(_)) = read {
            // The packer has the cause.
            packer.pop().await?;
        }
        tree.list.files.extend(read?);
        tree.list
            .files
            .sort_by(|one, other| one.path.cmp(&other.path));
        Ok((tree, packer))
    }
}

impl Documents {
    async fn store_document(
        &self,
        backup: &Manifest,
        name: &str,
        content: &impl Serialize,
    ) -> Result<Uploaded, Error> {
        let object = backup.piece_object(name, None);
        let text = serde_json::to_vec(content)
            .map_err(io::Error::from)
            .map_err(Error::stream("store", &object))?;
        let bytes = text.len() as u64;
        let piece = Box::pin(self.clone().store(object, text)).await?;
        Ok(Uploaded {
            file: StoredFile::of(
                name,
                vec![FileChunk {
                    bytes,
                    sha256: piece.sha256,
                }],
            ),
            stored: vec![piece.stored],
        })
    }

    async fn complete(&self, backup: &Manifest) -> Result<(), Error> {
        let Documents { to, copies, .. } = self;
        if backup.layers().len() > 1 {
            // A prune may have been under way when this attempt began.
            require_objects(to, backup).await?;
        }
        if let Some(dir) = copies {
            cache::save_manifest(dir.join(names::MANIFEST), backup, Options::private()).await?;
        }
        // First, because a backup that has a manifest must never be resumed.
        removed(&to.journal(), std::fs::remove_file(to.journal()))?;
        chunks::complete(&to.writer, backup).await
    }
}

impl Scanned {
    /// Stores the remaining files, and then the manifest.
    ///
    /// # Errors
    /// [`Error::TablespacesChanged`]; the store.
    pub async fn finish(self, ended: Ended) -> Result<Manifest, Error> {
        let Scanned {
            documents,
            backup,
            tree,
            control,
            mut packer,
        } = self;
        if !tablespaces::parse(&ended.tablespace_map)
            .keys()
            .eq(&tree.tablespaces)
        {
            return Err(Error::TablespacesChanged);
        }
        let (Some(&first), Some(&last)) = (ended.wal_ranges.first(), ended.wal_ranges.last())
        else {
            return Err(Error::Refused("the backup covers no WAL".to_owned()));
        };
        let summary = Summary {
            label: ended.label,
            tablespace_map: ended.tablespace_map,
            control: hex::encode(&control),
            wal_ranges: ended.wal_ranges,
            databases: databases(&tree, ended.databases),
        };
        let (packed, summary, list) = tokio::try_join!(
            packer.pop(),
            documents.store_document(&backup, SUMMARY, &summary),
            documents.store_document(&backup, FILE_LIST, &tree.list),
        )?;
        let mut backup = packed.ok_or(ABORTED)?;
        let packed = backup.packed.get_or_insert_default();
        packed.sizes = restored_sizes(&tree, ended.wal.file.bytes);
        for Uploaded { file, stored } in [summary, list, ended.wal] {
            packed.stored.insert(file.name.clone(), stored);
            backup.files.push(file);
        }
        (backup.timeline, backup.start, backup.end) = (last.timeline, first.start, last.end);
        backup.ended_unix_ms = ended.ended_unix_ms;
        Box::pin(documents.complete(&backup)).await?;
        Ok(backup)
    }
}

fn databases(tree: &Tree, names: BTreeMap<u32, String>) -> Vec<Database> {
    let mut sizes = BTreeMap::new();
    for file in &tree.list.files {
        *sizes.entry(database_of(&file.path)).or_insert(0) += file.size;
    }
    let database = |(oid, name)| Database {
        oid,
        name,
        bytes: sizes.get(&Some(oid)).copied().unwrap_or(0),
    };
    names.into_iter().map(database).collect()
}

fn restored_sizes(tree: &Tree, wal_bytes: u64) -> BTreeMap<String, u64> {
    let mut sizes = BTreeMap::from([(OWN_WAL.to_owned(), wal_bytes)]);
    sizes.extend(tree.tablespaces.iter().map(|oid| (format!("{oid}.tar"), 0)));
    for file in &tree.list.files {
        *sizes.entry(tree.archive_of(&file.path).0).or_default() += file.size;
    }
    sizes
}

/// False with put-only credentials, without a private key, and in doubt.
async fn can_read(reader: &Repository, backup: &Manifest) -> bool {
    match &backup.key {
        Some(key) => reader.open_key(backup.database, key).await.is_ok(),
        None => reader.size(&backup.object(FILE_LIST)).await.is_ok(),
    }
}

/// Checks that the objects and the data key of an unfinished backup exist.
async fn require_objects(to: &Destination, backup: &Manifest) -> Result<(), Error> {
    let reader = &to.reader;
    let refuse = |reason: String| {
        Err(Error::Refused(format!(
            "unfinished backup {} {reason}",
            backup.id
        )))
    };
    let present: BTreeMap<String, u64> = match reader
        .list_sizes(&names::of_backup(backup.database, &backup.id, ""))
        .await
    {
        Err(error) if error.is_denied() => return Box::pin(probe_objects(to, backup)).await,
        listed => listed?.into_iter().collect(),
    };
    for (name, bytes) in backup.stored_objects() {
        if present.get(&name) != bytes.as_ref() {
            return refuse(format!("has lost {name}"));
        }
    }
    if let Some(key) = &backup.key
        && reader
            .list(&names::wrapped_keys(backup.database, key))
            .await?
            .is_empty()
    {
        return refuse("has lost its data key".to_owned());
    }
    Ok(())
}

/// The same check for put-only credentials: an object exists if it cannot be created.
pub(super) async fn probe_objects(to: &Destination, backup: &Manifest) -> Result<(), Error> {
    // A later attempt would take an empty object that this leaves for the real one.
    removed(&to.journal(), std::fs::remove_file(to.journal()))?;
    let objects = Vec::from_iter(backup.stored_objects().into_iter().map(|(name, _)| name));
    let key = backup.key.as_ref().zip(to.writer.recipients().first());
    let key = key.map(|(key, reader)| names::wrapped_key(backup.database, key, reader.as_str()));
    for batch in objects.chunks(to.writer.requests()).chain([key.as_slice()]) {
        let puts = batch
            .iter()
            .map(|name| to.writer.put_new(name, bytes::Bytes::new()));
        if try_join_all(puts).await?.contains(&Put::Stored) {
            let reason = format!("unfinished backup {} has been pruned", backup.id);
            return Err(Error::Refused(reason));
        }
    }
    Ok(())
}
