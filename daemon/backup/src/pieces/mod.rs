//! The files of a backup on their way into the repository: large ones in pieces, some at a time, each an object that is
//! compressed and encrypted for itself. What was interrupted goes on with the pieces that are missing.
//!
//! A piece that is stored gives its room in the copy free at once: most of a copy never gets to the disk.
//!
//! Which ones are there is noted beside the files, not asked of the store: whoever may only put sees nothing there.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustix::fs::FallocateFlags;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::manifest::{BLOCKS_FORMAT, FORMAT, Manifest, Piece, StoredFile};
use crate::{Error, Put, Recipient, Repository, names, streams};

/// The size of a piece, unless another was asked for. Judgement: a line of 100 Mbit/s sends one in some seconds, and
/// little is left for one processor at the end.
pub const PIECE: u64 = 64 << 20;
/// A backup has about so many pieces at most: they are larger instead. Judgement: a manifest of a megabyte.
const MOST: u64 = 5_000;
/// So many are stored at once: compressing one keeps a processor busy, and while one is made durable another goes on.
const AT_ONCE: usize = 3;

/// How often a file that grows is looked at.
const LOOK: Duration = Duration::from_millis(100);

/// So much of a copy may wait to be stored in a directory. More of it goes to the disk, which then has less time for what
/// is stored. Judgement: less than a kernel keeps in memory on a host of 16 GB (a tenth), some seconds of work. Unit: bytes.
const MOST_WAITING: u64 = 1 << 30;

/// What is known of a backup on its way, in the folder of its files.
const NOTE: &str = "clusterd-upload.json";

/// Another one after each start of the host: see proc(5).
const BOOT: &str = "/proc/sys/kernel/random/boot_id";

/// A backup whose files lie in a folder, and are not all in the repository.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unfinished {
    /// The repository it goes to.
    place: String,
    /// Who may read it.
    readers: Vec<String>,
    /// Since when this host runs. Nobody has made the copy durable: it counts for so long.
    boot: String,
    /// What it will be, still without files.
    pub manifest: Manifest,
    /// The files, and how large they are.
    files: Vec<(String, u64)>,
    /// Unit: bytes.
    piece: u64,
    /// What is stored already, by the names of objects.
    done: BTreeMap<String, Piece>,
    /// How much that is, for whoever looks on.
    #[serde(skip)]
    counter: Arc<AtomicU64>,
}

/// One object that is to be.
struct Job {
    file: String,
    object: String,
    from: u64,
    bytes: u64,
}

/// What was interrupted in this folder, if it is for this repository and all of its files are still there.
pub fn unfinished(repository: &Repository, folder: &Path) -> Option<Unfinished> {
    let text = std::fs::read(folder.join(NOTE)).ok()?;
    let found: Unfinished = serde_json::from_slice(&text).ok()?;
    let is_same = found.place == repository.place()
        && found.readers == readers(repository)
        && found.boot == boot();
    let is_there = |(file, size): &(String, u64)| {
        let entry = std::fs::metadata(folder.join(file));
        entry.is_ok_and(|entry| entry.len() == *size)
    };
    (is_same && found.files.iter().all(is_there)).then_some(found)
}

/// For how long nothing was stored of what was interrupted in this folder; none: nothing was.
pub fn abandoned_for(folder: &Path) -> Option<Duration> {
    let changed = std::fs::metadata(folder.join(NOTE)).ok()?.modified().ok()?;
    Some(changed.elapsed().unwrap_or_default())
}

pub(crate) fn boot() -> String {
    std::fs::read_to_string(BOOT).unwrap_or_default()
}

fn readers(repository: &Repository) -> Vec<String> {
    let readers = repository.recipients().iter();
    readers.map(ToString::to_string).collect()
}

impl Unfinished {
    /// A new one, of about so many bytes. The private half of its data key is stored first.
    ///
    /// # Errors
    /// The store.
    pub async fn begin(
        repository: &Repository,
        facts: Manifest,
        bytes: u64,
    ) -> Result<Unfinished, Error> {
        let key = repository.new_data_key(facts.database).await?;
        Ok(Unfinished {
            place: repository.place().to_owned(),
            readers: readers(repository),
            boot: boot(),
            manifest: Manifest {
                format: FORMAT,
                key: key.map(|key| key.to_string()),
                files: Vec::new(),
                ..facts
            },
            files: Vec::new(),
            piece: repository.piece().max(bytes / MOST).max(1),
            done: BTreeMap::new(),
            counter: Arc::default(),
        })
    }

    /// What grows while it is stored. Unit: bytes, before compression.
    pub fn counter(&self) -> Arc<AtomicU64> {
        self.counter.store(self.stored_bytes(), Ordering::Relaxed);
        Arc::clone(&self.counter)
    }

    /// How much there is to store, once the copy is whole. Unit: bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, size)| size).sum()
    }

    fn put_down(&mut self, object: String, piece: Piece) {
        self.counter.fetch_add(piece.bytes, Ordering::Relaxed);
        self.done.insert(object, piece);
    }

    /// How much is stored already. Unit: bytes, before compression.
    pub fn stored_bytes(&self) -> u64 {
        self.done.values().map(|piece| piece.bytes).sum()
    }

    /// Stores whole pieces of a file that is still being written, until it is. `hold` says when whoever writes it is too
    /// far ahead. Only the first `indexed` bytes are touched, because a stored piece is freed.
    ///
    /// # Errors
    /// The store.
    pub async fn store_ahead(
        &mut self,
        repository: &Repository,
        folder: &Path,
        file: &str,
        is_written: watch::Receiver<bool>,
        hold: &watch::Sender<bool>,
        indexed: &AtomicU64,
    ) -> Result<(), Error> {
        let key = self.key();
        // One piece must always be whole, or nobody would ever go on.
        let most_waiting = MOST_WAITING.max(4 * self.piece);
        let is_paced = repository.is_directory() && repository.max_rate().is_none();
        let mut under_way = FuturesUnordered::new();
        let mut failure = None;
        let mut number = 0;
        while failure.is_none() && !*is_written.borrow() || !under_way.is_empty() {
            let job = Job {
                file: file.to_owned(),
                object: self.manifest.object(&names::piece(file, number)),
                from: number * self.piece,
                bytes: self.piece,
            };
            let length = length(&folder.join(file));
            if is_paced {
                let waits = length.saturating_sub(self.stored_bytes());
                hold.send_if_modified(|held| {
                    let is_over = waits > most_waiting || *held && waits > most_waiting / 2;
                    std::mem::replace(held, is_over) != is_over
                });
            }
            // One that ends with its first piece is none in pieces.
            let is_there = length.min(indexed.load(Ordering::Acquire)) > job.from + job.bytes;
            let is_wanted = failure.is_none() && !*is_written.borrow();
            if is_there && is_wanted && under_way.len() < at_once(repository) {
                number += 1;
                let key = key.clone();
                under_way.push(async move {
                    let stored = one(repository, folder, &job, key).await;
                    stored.map(|(_, piece)| (job, piece))
                });
                continue;
            }
            tokio::select! {
                Some(stored) = under_way.next() => match stored {
                    Ok((job, piece)) => {
                        give_free(folder, &job);
                        self.put_down(job.object, piece);
                    }
                    // What is under way besides is not lost.
                    Err(error) => drop(failure.get_or_insert(error)),
                },
                () = tokio::time::sleep(LOOK) => {}
            }
        }
        failure.map_or(Ok(()), Err)
    }

    /// What it has come to: the copy is whole now.
    pub fn describe(&mut self, facts: Manifest, files: &[String], folder: &Path) {
        let format = if facts.has_blocks() {
            BLOCKS_FORMAT
        } else {
            FORMAT
        };
        let key = self.manifest.key.take();
        self.manifest = Manifest {
            format,
            key,
            files: Vec::new(),
            ..facts
        };
        let sized = files
            .iter()
            .map(|name| (name.clone(), length(&folder.join(name))));
        self.files = sized.collect();
    }

    fn key(&self) -> Option<Recipient> {
        self.manifest.key.as_deref()?.parse().ok()
    }

    /// Stores what is missing, and the manifest after it. After an error the folder holds all that the next attempt needs.
    ///
    /// # Errors
    /// A file, the store, or another backup of this name is there.
    pub async fn store(
        mut self,
        repository: &Repository,
        folder: &Path,
    ) -> Result<Manifest, Error> {
        // Only what nobody has begun must not be there yet.
        let is_first = !folder.join(NOTE).exists();
        self.note(folder)?;
        let jobs = self.jobs();
        let key = self.key();
        let mut missing = jobs
            .iter()
            .filter(|job| !self.done.contains_key(&job.object))
            .collect::<Vec<_>>()
            .into_iter();
        let mut under_way = FuturesUnordered::new();
        let mut failure = None;
        loop {
            while failure.is_none()
                && under_way.len() < at_once(repository)
                && let Some(job) = missing.next()
            {
                let key = key.clone();
                under_way.push(async move { (job, one(repository, folder, job, key).await) });
            }
            match under_way.next().await {
                None => break,
                Some((job, Ok((Put::WasThere, _)))) if is_first => {
                    let why = format!("`{}` is in the repository already", job.object);
                    failure.get_or_insert(Error::Refused(why));
                }
                // Stored by whoever could not note it any more.
                Some((job, Ok((_, piece)))) => {
                    self.put_down(job.object.clone(), piece);
                    self.note(folder)?;
                    give_free(folder, job);
                }
                // What is under way besides is not lost.
                Some((_, Err(error))) => drop(failure.get_or_insert(error)),
            }
        }
        drop(under_way);
        match failure {
            Some(error) => Err(error),
            None => self.complete(repository, &jobs, is_first, folder).await,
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
                    _ => names::piece(file, number),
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
        folder: &Path,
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
            why: error.to_string(),
        })?;
        match repository.put_new(&name, text.into()).await? {
            Put::WasThere if is_first => Err(Error::Refused(format!(
                "a backup named {} is in the repository already",
                manifest.id
            ))),
            Put::Stored | Put::WasThere => {
                let note = folder.join(NOTE);
                std::fs::remove_file(&note).map_err(file("remove", &note))?;
                Ok(manifest)
            }
        }
    }

    /// Whole or not at all: a killed one leaves the note of before.
    fn note(&self, folder: &Path) -> Result<(), Error> {
        let (new, path) = (folder.join(format!("{NOTE}.new")), folder.join(NOTE));
        let text = serde_json::to_vec(self).map_err(|error| Error::Refused(error.to_string()))?;
        let written = std::fs::write(&new, text).and_then(|()| std::fs::rename(&new, &path));
        written.map_err(file("write", &path))
    }
}

fn at_once(repository: &Repository) -> usize {
    match repository.max_rate() {
        // The rate is that of one.
        Some(_) => 1,
        None => AT_ONCE,
    }
}

/// What is stored is not read again here. A volume that cannot do it keeps it until the copy is removed.
fn give_free(folder: &Path, job: &Job) {
    let Ok(file) = File::options().write(true).open(folder.join(&job.file)) else {
        return;
    };
    let how = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    // A file in one piece is small, and is removed with the spool.
    if length(&folder.join(&job.file)) > job.bytes {
        let _ = rustix::fs::fallocate(&file, how, job.from, job.bytes);
    }
}

fn length(file: &Path) -> u64 {
    std::fs::metadata(file).map_or(0, |entry| entry.len())
}

async fn one(
    repository: &Repository,
    folder: &Path,
    job: &Job,
    key: Option<Recipient>,
) -> Result<(Put, Piece), Error> {
    let part = streams::Part {
        path: folder.join(&job.file),
        from: job.from,
        bytes: job.bytes,
    };
    let (put, passed) = streams::store_part(repository, &job.object, part, key).await?;
    let piece = Piece {
        bytes: passed.bytes,
        sha256: passed.hash,
    };
    Ok((put, piece))
}

fn file(verb: &'static str, path: &Path) -> impl Fn(std::io::Error) -> Error + use<> {
    let path: PathBuf = path.to_owned();
    move |source| Error::File {
        verb,
        path: path.clone(),
        source,
    }
}

#[cfg(test)]
mod tests;
