//! Uploads the files of a backup in chunks, several at a time. Each chunk is compressed and
//! encrypted as a separate object, and an interrupted upload resumes with the missing ones.
//!
//! A stored chunk is deallocated from the spool file immediately, so most of a backup never reaches
//! the local disk.
//!
//! Progress is recorded in the spool directory, because write-only credentials cannot list the
//! store.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_host::atomic_file;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustix::fs::FallocateFlags;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::format::manifest::{BLOCKS_FORMAT, FORMAT, FileChunk, Manifest, StoredFile};
use crate::format::names;
use crate::storage::pipeline;
use crate::{Error, Put, Recipient, Repository};

/// The approximate limit on chunks per backup, which keeps the manifest near 1 MB. Larger backups
/// use larger chunks.
const MAX_CHUNKS: u64 = 5_000;

/// How often the size of a growing file is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The limit on spooled bytes that wait to be stored in a directory repository. A larger backlog
/// would be written back to disk and compete with the upload. This is a few seconds of work, and
/// less than the dirty pages that a 16 GB host allows (a tenth).
const MAX_BACKLOG_BYTES: u64 = 1 << 30;

/// The progress file in the spool directory.
const NOTE: &str = "clusterd-upload.json";

/// Changes at every boot; see proc(5).
const BOOT: &str = "/proc/sys/kernel/random/boot_id";

/// A backup whose spooled files are not all in the repository yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupUpload {
    /// The location of the destination repository.
    place: String,
    /// The recipients that the backup is encrypted for.
    readers: Vec<String>,
    /// The host's boot ID. The spool is not synced, so it is valid only until a reboot.
    boot: String,
    /// The manifest, without its file list.
    pub manifest: Manifest,
    /// The name and size of each file.
    files: Vec<(String, u64)>,
    /// The chunk size in bytes.
    piece: u64,
    /// The stored chunks, by object name.
    done: BTreeMap<String, FileChunk>,
    /// The stored bytes, for progress reporting.
    #[serde(skip)]
    counter: Arc<AtomicU64>,
}

/// One chunk to upload.
struct Job {
    file: String,
    object: String,
    from: u64,
    bytes: u64,
}

/// Uploads the files in a directory, then the manifest.
///
/// # Errors
/// Fails on a file or store error, or if a backup with this ID exists.
pub async fn store(
    repository: &Repository,
    template: Manifest,
    dir: &Path,
    files: &[String],
) -> Result<Manifest, Error> {
    let mut upload = BackupUpload::begin(repository, template.clone(), 0).await?;
    upload.describe(template, files, dir);
    upload.store(repository, dir).await
}

/// The interrupted upload in a spool directory, if it is for this repository and its files are
/// intact.
pub fn interrupted_upload(repository: &Repository, spool: &Path) -> Option<BackupUpload> {
    let text = std::fs::read(spool.join(NOTE)).ok()?;
    let found: BackupUpload = serde_json::from_slice(&text).ok()?;
    let is_same = found.place == repository.location()
        && found.readers == readers(repository)
        && found.boot == boot_id();
    let is_available = |(file, size): &(String, u64)| {
        let entry = std::fs::metadata(spool.join(file));
        entry.is_ok_and(|entry| entry.len() == *size)
    };
    (is_same && found.files.iter().all(is_available)).then_some(found)
}

/// The time since an interrupted upload last made progress, or `None` if the directory has none.
pub fn abandoned_for(spool: &Path) -> Option<Duration> {
    let changed = std::fs::metadata(spool.join(NOTE)).ok()?.modified().ok()?;
    Some(changed.elapsed().unwrap_or_default())
}

pub(crate) fn boot_id() -> String {
    std::fs::read_to_string(BOOT).unwrap_or_default()
}

fn readers(repository: &Repository) -> Vec<String> {
    let readers = repository.recipients().iter();
    readers.map(ToString::to_string).collect()
}

impl BackupUpload {
    /// Starts an upload of about `bytes` bytes. The private half of its data key is stored first.
    ///
    /// # Errors
    /// Fails on a store error.
    pub async fn begin(
        repository: &Repository,
        template: Manifest,
        bytes: u64,
    ) -> Result<BackupUpload, Error> {
        let key = repository.new_data_key(template.database).await?;
        Ok(BackupUpload {
            place: repository.location().to_owned(),
            readers: readers(repository),
            boot: boot_id(),
            manifest: Manifest {
                format: FORMAT,
                key: key.map(|key| key.to_string()),
                files: Vec::new(),
                ..template
            },
            files: Vec::new(),
            piece: repository.chunk_bytes().max(bytes / MAX_CHUNKS).max(1),
            done: BTreeMap::new(),
            counter: Arc::default(),
        })
    }

    /// A shared counter of the uncompressed bytes stored.
    pub fn counter(&self) -> Arc<AtomicU64> {
        self.counter.store(self.stored_bytes(), Ordering::Relaxed);
        Arc::clone(&self.counter)
    }

    /// The total bytes to store, known once the files are complete.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, size)| size).sum()
    }

    fn record_stored(&mut self, object: String, piece: FileChunk) {
        self.counter.fetch_add(piece.bytes, Ordering::Relaxed);
        self.done.insert(object, piece);
    }

    /// The uncompressed bytes stored so far.
    pub fn stored_bytes(&self) -> u64 {
        self.done.values().map(|piece| piece.bytes).sum()
    }

    /// Uploads the complete chunks of a file while it is being written. `hold` tells the writer to
    /// pause when it is too far ahead. Only the first `indexed` bytes are touched, because a stored
    /// chunk is deallocated.
    ///
    /// # Errors
    /// Fails on a store error.
    pub async fn store_while_writing(
        &mut self,
        repository: &Repository,
        spool: &Path,
        file: &str,
        is_written: watch::Receiver<bool>,
        hold: &watch::Sender<bool>,
        indexed: &AtomicU64,
    ) -> Result<(), Error> {
        let key = self.key();
        // The backlog must fit a complete chunk, or the writer and the upload would wait for each
        // other.
        let max_backlog = MAX_BACKLOG_BYTES.max(4 * self.piece);
        let is_paced = repository.is_directory();
        let mut in_flight = FuturesUnordered::new();
        let mut failure = None;
        let mut number = 0;
        while failure.is_none() && !*is_written.borrow() || !in_flight.is_empty() {
            let job = Job {
                file: file.to_owned(),
                object: self.manifest.object(&names::chunk_name(file, number)),
                from: number * self.piece,
                bytes: self.piece,
            };
            let length = length(&spool.join(file));
            if is_paced {
                let backlog = length.saturating_sub(self.stored_bytes());
                hold.send_if_modified(|held| {
                    let is_over = backlog > max_backlog || *held && backlog > max_backlog / 2;
                    std::mem::replace(held, is_over) != is_over
                });
            }
            // Wait for data beyond the chunk: a file that ends with its first chunk is stored
            // unchunked.
            let is_available = length.min(indexed.load(Ordering::Acquire)) > job.from + job.bytes;
            let should_continue = failure.is_none() && !*is_written.borrow();
            if is_available && should_continue && in_flight.len() < concurrency(repository) {
                number += 1;
                let key = key.clone();
                in_flight.push(async move {
                    let stored = upload_chunk(repository, spool, &job, key).await;
                    stored.map(|(_, piece)| (job, piece))
                });
                continue;
            }
            tokio::select! {
                Some(stored) = in_flight.next() => match stored {
                    Ok((job, piece)) => {
                        deallocate(spool, &job);
                        self.record_stored(job.object, piece);
                    }
                    // Let the other uploads finish, so their progress is kept.
                    Err(error) => drop(failure.get_or_insert(error)),
                },
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
        failure.map_or(Ok(()), Err)
    }

    /// Sets the final manifest fields and file sizes once the files are complete.
    pub fn describe(&mut self, template: Manifest, files: &[String], spool: &Path) {
        let format = if template.has_blocks() {
            BLOCKS_FORMAT
        } else {
            FORMAT
        };
        let key = self.manifest.key.take();
        self.manifest = Manifest {
            format,
            key,
            files: Vec::new(),
            ..template
        };
        let sized = files
            .iter()
            .map(|name| (name.clone(), length(&spool.join(name))));
        self.files = sized.collect();
    }

    fn key(&self) -> Option<Recipient> {
        self.manifest.key.as_deref()?.parse().ok()
    }

    /// Uploads the missing chunks, then the manifest. After an error, the spool directory has
    /// everything that a retry needs.
    ///
    /// # Errors
    /// Fails on a file or store error, or if another backup has this ID.
    pub async fn store(mut self, repository: &Repository, spool: &Path) -> Result<Manifest, Error> {
        // An existing object is a conflict only on the first attempt.
        let is_first = !spool.join(NOTE).exists();
        self.save_progress(spool)?;
        let jobs = self.jobs();
        let key = self.key();
        let mut missing = jobs
            .iter()
            .filter(|job| !self.done.contains_key(&job.object))
            .collect::<Vec<_>>()
            .into_iter();
        let mut in_flight = FuturesUnordered::new();
        let mut failure = None;
        loop {
            while failure.is_none()
                && in_flight.len() < concurrency(repository)
                && let Some(job) = missing.next()
            {
                let key = key.clone();
                in_flight
                    .push(async move { (job, upload_chunk(repository, spool, job, key).await) });
            }
            match in_flight.next().await {
                None => break,
                Some((job, Ok((Put::AlreadyExists, _)))) if is_first => {
                    let reason = format!("`{}` already exists in the repository", job.object);
                    failure.get_or_insert(Error::Refused(reason));
                }
                // An earlier attempt may have stored the chunk without recording it.
                Some((job, Ok((_, piece)))) => {
                    self.record_stored(job.object.clone(), piece);
                    self.save_progress(spool)?;
                    deallocate(spool, job);
                }
                // Let the other uploads finish, so their progress is kept.
                Some((_, Err(error))) => drop(failure.get_or_insert(error)),
            }
        }
        drop(in_flight);
        match failure {
            Some(error) => Err(error),
            None => self.complete(repository, &jobs, is_first, spool).await,
        }
    }

    fn jobs(&self) -> Vec<Job> {
        let mut jobs = Vec::new();
        for (file, size) in &self.files {
            let piece = self.piece;
            let count = size.div_ceil(piece).max(1);
            jobs.extend((0..count).map(|number| Job {
                file: file.clone(),
                object: self.manifest.object(&match count {
                    1 => file.clone(),
                    _ => names::chunk_name(file, number),
                }),
                from: number * piece,
                bytes: piece.min(size - number * piece),
            }));
        }
        jobs
    }

    async fn complete(
        mut self,
        repository: &Repository,
        jobs: &[Job],
        is_first: bool,
        spool: &Path,
    ) -> Result<Manifest, Error> {
        for of_file in jobs.chunk_by(|one, other| one.file == other.file) {
            let pieces = of_file
                .iter()
                .filter_map(|job| self.done.remove(&job.object));
            let stored = StoredFile::of(&of_file[0].file, pieces.collect());
            self.manifest.files.push(stored);
        }
        let manifest = self.manifest;
        let name = names::of_backup(manifest.database, &manifest.id, names::MANIFEST);
        let text = serde_json::to_vec_pretty(&manifest).map_err(|error| Error::BadManifest {
            name: name.clone(),
            reason: error.to_string(),
        })?;
        match repository.put_new(&name, text.into()).await? {
            Put::AlreadyExists if is_first => Err(Error::Refused(format!(
                "backup {} already exists in the repository",
                manifest.id
            ))),
            Put::Stored | Put::AlreadyExists => {
                let progress_file = spool.join(NOTE);
                std::fs::remove_file(&progress_file)
                    .map_err(Error::file("remove", &progress_file))?;
                Ok(manifest)
            }
        }
    }

    /// Replaces the progress file atomically, so a killed process leaves the previous one.
    fn save_progress(&self, spool: &Path) -> Result<(), Error> {
        let path = spool.join(NOTE);
        let text = serde_json::to_vec(self).map_err(|error| Error::Refused(error.to_string()))?;
        let written = atomic_file::replace(&path, &text, atomic_file::Options::unsynced());
        written.map_err(Error::file("write", &path))
    }
}

fn concurrency(repository: &Repository) -> usize {
    repository.jobs()
}

/// Deallocates a stored chunk. If the file system cannot punch holes, the space is freed with the
/// spool.
fn deallocate(spool: &Path, job: &Job) {
    let Ok(file) = File::options().write(true).open(spool.join(&job.file)) else {
        return;
    };
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    // A single-chunk file is small, and is removed with the spool.
    if length(&spool.join(&job.file)) > job.bytes {
        let _ = rustix::fs::fallocate(&file, flags, job.from, job.bytes);
    }
}

fn length(file: &Path) -> u64 {
    std::fs::metadata(file).map_or(0, |entry| entry.len())
}

async fn upload_chunk(
    repository: &Repository,
    spool: &Path,
    job: &Job,
    key: Option<Recipient>,
) -> Result<(Put, FileChunk), Error> {
    let part = pipeline::FileRange {
        path: spool.join(&job.file),
        from: job.from,
        bytes: job.bytes,
    };
    let (put, passed) = pipeline::store_part(repository, &job.object, part, key).await?;
    let piece = FileChunk {
        bytes: passed.bytes,
        sha256: passed.hash,
    };
    Ok((put, piece))
}

#[cfg(test)]
mod tests;
