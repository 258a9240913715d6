//! The storage engine of the Raft log, on sled: atomic durable batches and a full scan.
//!
//! The implementation works around five properties of sled:
//!
//! - On a full disk it blocks forever. Free space is therefore checked before every batch, and the
//!   log store has a watchdog.
//! - `flush()` alone loses acknowledged data on power failure, because it neither commits the file
//!   size nor flushes the drive. It must be followed by `fdatasync`.
//! - It syncs neither its blob files (see `blobs`) nor any directory.
//! - If it is killed while writing a page table snapshot, it reads the partial file at the next
//!   start and reports corruption. Such files are removed first.
//! - Its threads may hold the file lock briefly after it is closed.

use std::fs::{self, File, TryLockError};
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use cluster_host::disk_space::FreeSpace;
use cluster_host::files::{self, if_exists};
use clusterd_guard::mutants::{self, Mutant};

use super::reserve::{MIN_FREE_BYTES, Reserve};
use super::{blobs, durable};

/// One change in a batch. The last change to a key wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets a key.
    Put(Vec<u8>, Vec<u8>),
    /// Removes a key.
    Delete(Vec<u8>),
}

impl Change {
    fn size(&self) -> usize {
        match self {
            Change::Put(key, value) => key.len() + value.len(),
            Change::Delete(key) => key.len(),
        }
    }
}

/// A storage engine backed by a dedicated sled database.
pub struct SledEngine {
    // Must be declared before `file`, so that it is dropped first.
    database: sled::Db,
    file: DataFile,
    directory: PathBuf,
}

/// A second handle to sled's data file. Dropping it waits until sled has released its lock.
struct DataFile(File);

/// How many times to poll for sled's threads to release a closed database. The next opener also
/// waits.
const UNLOCK_POLLS: u32 = 5000;
const UNLOCK_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl DataFile {
    fn open(path: &Path) -> io::Result<DataFile> {
        File::open(path).map(DataFile)
    }

    /// Whether the database file is unlocked.
    fn is_free(&self) -> io::Result<bool> {
        match self.0.try_lock() {
            Ok(()) => self.0.unlock().map(|()| true),
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl Drop for DataFile {
    fn drop(&mut self) {
        for _ in 0..UNLOCK_POLLS {
            match self.is_free() {
                Ok(false) => thread::sleep(UNLOCK_POLL_INTERVAL),
                Ok(true) | Err(_) => return,
            }
        }
    }
}

/// sled's cache size in bytes. It can be small, because the log store keeps the log in memory and
/// reads sled only on open.
const CACHE_BYTES: u64 = 1024 * 1024;

impl SledEngine {
    /// Opens or creates the database in `directory`.
    ///
    /// This runs in a separate thread, because sled panics on some damaged files.
    pub fn open(directory: &Path) -> io::Result<SledEngine> {
        let directory = directory.to_owned();
        let is_new = !directory.join("db").exists();
        let opened = thread::Builder::new()
            .name("raft-store-open".to_owned())
            .spawn(move || {
                panic::catch_unwind(AssertUnwindSafe(|| open_database(&directory, is_new)))
            })?
            .join();
        match opened {
            Ok(Ok(result)) => result,
            Ok(Err(panic)) | Err(panic) => Err(io::Error::other(panic_text(&panic))),
        }
    }

    /// All keys and values, in key order.
    pub fn load(&self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.commit(Vec::new(), |database| {
            database
                .iter()
                .map(|pair| pair.map(|(key, value)| (key.to_vec(), value.to_vec())))
                .collect()
        })
    }

    /// Writes a batch atomically and durably.
    pub fn write(&mut self, changes: Vec<Change>) -> io::Result<()> {
        let bytes = changes.iter().map(Change::size).sum();
        ensure_free_space(&self.directory, bytes)?;
        if mutants::is_on(Mutant::VotesWithoutSync) {
            return Ok(self.database.apply_batch(batch(changes))?);
        }
        self.commit(changes, |_| Ok(()))
    }

    /// Applies `changes` and calls `read`. All that sled writes for either is durable on return.
    fn commit<T>(
        &self,
        changes: Vec<Change>,
        read: impl FnOnce(&sled::Db) -> sled::Result<T>,
    ) -> io::Result<T> {
        let result = catch_panic(|| {
            blobs::apply_and_flush(&self.database, &self.directory, batch(changes), read)
        })?;
        self.file.0.sync_data()?;
        Ok(result)
    }
}

fn open_database(directory: &Path, is_new: bool) -> io::Result<SledEngine> {
    if is_new {
        create_database(directory)?;
    }
    let path: PathBuf = directory.join("db");
    let file = DataFile::open(&path)?;
    // Otherwise another process is changing the files, and sled refuses to open them.
    if file.is_free()? {
        remove_partial_snapshots(directory)?;
        // Recovery writes a durable snapshot of whatever a killed process left in the page cache.
        durable::sync_tree(directory)?;
    }
    let database = sled_at(directory)?;
    // It has renamed that snapshot, and removed the blobs of an incomplete batch.
    File::open(directory)?.sync_all()?;
    File::open(directory.join("blobs"))?.sync_all()?;
    Ok(SledEngine {
        database,
        file,
        directory: directory.to_owned(),
    })
}

/// Removes the `snap.N.generating` files of a killed process. This is safe: sled deletes the
/// previous snapshot only after renaming the new one, and its log is authoritative.
fn remove_partial_snapshots(directory: &Path) -> io::Result<()> {
    for path in files::with_extension(directory, &["generating"])? {
        fs::remove_file(&path)?;
        tracing::info!(path = %path.display(), "removed incomplete sled snapshot from the Raft store");
    }
    Ok(())
}

fn sled_at(directory: &Path) -> io::Result<sled::Db> {
    ensure_free_space(directory, 0)?;
    sled::Config::new()
        .path(directory)
        .flush_every_ms(None)
        .cache_capacity(CACHE_BYTES)
        .open()
        .map_err(io::Error::from)
}

/// Creates an empty database in a temporary directory and renames it into place once it is durable.
///
/// sled creates its files in several steps and rejects a partial set, so a member killed during its
/// first start would otherwise have to be replaced.
fn create_database(directory: &Path) -> io::Result<()> {
    let temporary = directory.with_extension("new");
    if_exists(fs::remove_dir_all(&temporary))?;
    durable::create_dir(&temporary)?;
    let database = sled_at(&temporary)?;
    let file = DataFile::open(&temporary.join("db"))?;
    database.flush().map_err(io::Error::from)?;
    drop(database);
    drop(file);
    durable::sync_tree(&temporary)?;
    fs::rename(&temporary, directory)?;
    files::sync_parent(directory)
}

/// Fails if the database in the directory `path` has no space for a batch of `bytes`, even with the reserve.
fn ensure_free_space(path: &Path, bytes: usize) -> io::Result<()> {
    let need = MIN_FREE_BYTES.saturating_add(2 * bytes as u64);
    if let Some(raft_dir) = path.parent() {
        Reserve::in_directory(raft_dir).release_for_raft(need);
    }
    let left = FreeSpace::of(path)?.bytes;
    if left >= need {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::StorageFull,
        format!(
            "the disk is full: {} has {left} bytes free, but {need} are needed",
            path.display()
        ),
    ))
}

fn batch(changes: Vec<Change>) -> sled::Batch {
    let mut batch = sled::Batch::default();
    for change in changes {
        match change {
            Change::Put(key, value) => batch.insert(key, value),
            Change::Delete(key) => batch.remove(key),
        }
    }
    batch
}

/// Turns a panic of sled into an error.
fn catch_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    panic::catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|panic| Err(io::Error::other(panic_text(&panic))))
}

fn panic_text(panic: &Box<dyn std::any::Any + Send>) -> String {
    let text = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("no message");
    format!("the storage engine panicked: {text}")
}
