//! The durable Raft log and vote. Nothing is acknowledged before it is on disk.
//!
//! A single writer thread takes all queued jobs, writes them as one durable batch, advances the
//! store mark, and then replies in arrival order. The whole log is also kept in memory, bounded by
//! snapshots, so the storage engine is read only on open. After one failed write, every later write
//! fails.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use cluster_core::Command;
use cluster_host::atomic_file;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{ErrorSubject, ErrorVerb, LogState, OptionalSend, RaftLogReader, StorageIOError};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, oneshot, watch};

use super::codec;
use super::engine::{Change, SledEngine};
use super::mark::{MarkFile, SYNC_EVERY_BATCHES, StoreMark};
use super::open::{self, Contents, StoreError, key};
use super::watchdog::watch_writes;
use crate::raft::failure::Failure;
use crate::raft::size;
use crate::raft::types::{Entry, Identity, LogId, StorageError, TypeConfig, Vote};

/// Capacity of the write queue. openraft waits for each append, so only a few are ever queued.
const QUEUE_CAPACITY: usize = 64;

/// The Raft log store. Clones share their state.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    contents: RwLock<Contents>,
    jobs: Mutex<Option<mpsc::Sender<Job>>>,
    failure: Failure,
    mark: watch::Receiver<StoreMark>,
    opened_at: StoreMark,
    directory: PathBuf,
    finished: watch::Receiver<bool>,
}

/// A write and its completion callback.
struct Job {
    changes: Vec<Change>,
    done: Completion,
}

enum Completion {
    Appended(LogFlushed<TypeConfig>),
    Reply(oneshot::Sender<io::Result<()>>),
}

impl LogStore {
    /// Opens the store in `directory`, or creates an empty one.
    ///
    /// `member` is used only in the remedy of error messages.
    ///
    /// # Errors
    ///
    /// The store is damaged, truncated, rolled back or foreign. This member must not vote.
    pub fn open(directory: &Path, member: &str, failure: Failure) -> Result<LogStore, StoreError> {
        let (records, mark_file, contents) = open::open(directory, member)?;
        LogStore::start(directory, records, mark_file, contents, failure)
    }

    /// Starts the writer thread on an opened store.
    fn start(
        directory: &Path,
        records: SledEngine,
        mark_file: MarkFile,
        contents: Contents,
        failure: Failure,
    ) -> Result<LogStore, StoreError> {
        let opened_at = contents.mark;
        let (jobs, queue) = mpsc::channel(QUEUE_CAPACITY);
        let (mark_sender, mark) = watch::channel(opened_at);
        let (finish, finished) = watch::channel(false);
        let watched = watch_writes(directory.to_owned(), failure.clone())?;
        let writer = Writer {
            watchdog: watched,
            records,
            mark_file,
            mark: opened_at,
            unsynced_batches: 0,
            mark_sender,
            failure: failure.clone(),
        };
        thread::Builder::new()
            .name("raft-store".to_owned())
            .spawn(move || {
                writer.run(queue);
                let _ = finish.send(true);
            })
            .map_err(|source| StoreError::Thread { source })?;
        Ok(LogStore {
            shared: Arc::new(Shared {
                contents: RwLock::new(contents),
                jobs: Mutex::new(Some(jobs)),
                failure,
                mark,
                opened_at,
                directory: directory.to_owned(),
                finished,
            }),
        })
    }

    /// The current durable store mark.
    pub fn mark(&self) -> StoreMark {
        *self.shared.mark.borrow()
    }

    /// The store mark at the time of opening.
    pub fn opened_at(&self) -> StoreMark {
        self.shared.opened_at
    }

    /// Durably prevents the store from being opened again. A peer forgets its proof when it restarts.
    pub fn record_rollback(&self, proof: &str) -> io::Result<()> {
        let path = self.shared.directory.join(open::REFUSAL_FILE);
        atomic_file::replace(&path, proof.as_bytes(), atomic_file::Options::private())
    }

    /// The store's identity; `None` for an empty store.
    pub fn identity(&self) -> Option<Identity> {
        self.read(|contents| contents.identity.clone())
    }

    /// Whether the store has never held a vote or a log entry.
    pub fn is_pristine(&self) -> bool {
        self.read(|contents| {
            contents.vote.is_none() && contents.entries.is_empty() && contents.purged.is_none()
        })
    }

    /// The number of retained log entries.
    pub fn kept_entries(&self) -> usize {
        self.read(|contents| contents.entries.len())
    }

    /// The retained entries after `index`, and the id of the last entry.
    pub fn entries_after(&self, index: u64) -> (Vec<Entry>, Option<LogId>) {
        self.read(|contents| {
            let later = contents.entries.range(index + 1..);
            let later = later.map(|(_, entry)| entry.clone()).collect();
            (later, contents.last_log_id())
        })
    }

    /// The result of `pick` for the latest retained command that it accepts.
    pub fn last_command<T>(&self, mut pick: impl FnMut(&Command) -> Option<T>) -> Option<T> {
        self.read(|contents| {
            contents
                .entries
                .values()
                .rev()
                .find_map(|entry| match &entry.payload {
                    openraft::EntryPayload::Normal(stamp) => pick(&stamp.command),
                    openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => None,
                })
        })
    }

    /// Persists `identity` as the store's identity.
    ///
    /// # Errors
    ///
    /// The store already has another identity, or the write failed.
    pub async fn adopt(&self, identity: Identity) -> io::Result<()> {
        match self.identity() {
            Some(known) if known == identity => return Ok(()),
            Some(known) => {
                return Err(io::Error::other(format!(
                    "this Raft store belongs to node {} of cluster {}",
                    known.node_id, known.cluster_id
                )));
            }
            None => {}
        }
        let record = codec::encode(&identity).map_err(io::Error::other)?;
        self.write(vec![Change::Put(key::IDENTITY.to_vec(), record)])
            .await?;
        self.change(|contents| contents.identity = Some(identity));
        Ok(())
    }

    /// Stops the writer thread and waits until the files are closed.
    pub async fn close(&self) {
        drop(self.shared.jobs.lock().take());
        let mut finished = self.shared.finished.clone();
        // An error also means that the thread has exited.
        let _ = finished.wait_for(|is_finished| *is_finished).await;
    }

    fn entry(&self, index: u64) -> Option<Entry> {
        self.read(|contents| contents.entries.get(&index).cloned())
    }

    fn read<T>(&self, work: impl FnOnce(&Contents) -> T) -> T {
        work(&self.shared.contents.read())
    }

    fn change<T>(&self, work: impl FnOnce(&mut Contents) -> T) -> T {
        work(&mut self.shared.contents.write())
    }

    async fn submit(&self, job: Job) -> io::Result<()> {
        if let Some(cause) = self.shared.failure.cause() {
            return Err(io::Error::other(cause));
        }
        let jobs = self.shared.jobs.lock().clone();
        let closed = || io::Error::other("the Raft store is closed");
        jobs.ok_or_else(closed)?
            .send(job)
            .await
            .map_err(|_| closed())
    }

    async fn write(&self, changes: Vec<Change>) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.submit(Job {
            changes,
            done: Completion::Reply(sender),
        })
        .await?;
        receiver
            .await
            .map_err(|_| io::Error::other("the Raft store is closed"))?
    }
}

/// The state of the writer thread.
struct Writer {
    /// Notifies the watchdog thread before and after each batch.
    watchdog: std::sync::mpsc::Sender<()>,
    records: SledEngine,
    mark_file: MarkFile,
    mark: StoreMark,
    unsynced_batches: u64,
    mark_sender: watch::Sender<StoreMark>,
    failure: Failure,
}

impl Writer {
    fn run(mut self, mut queue: mpsc::Receiver<Job>) {
        let mut jobs = Vec::new();
        loop {
            jobs.clear();
            if queue.blocking_recv_many(&mut jobs, QUEUE_CAPACITY) == 0 {
                return;
            }
            let outcome = match self.failure.cause() {
                Some(cause) => Err(cause),
                None => self.write(&mut jobs).map_err(|error| {
                    let cause = format!("could not write the Raft store: {error}");
                    self.failure.fail(&cause);
                    cause
                }),
            };
            for job in jobs.drain(..) {
                let result = outcome.clone().map_err(io::Error::other);
                match job.done {
                    Completion::Appended(callback) => callback.log_io_completed(result),
                    // The caller may have stopped waiting.
                    Completion::Reply(sender) => drop(sender.send(result)),
                }
            }
        }
    }

    fn write(&mut self, jobs: &mut [Job]) -> io::Result<()> {
        let mut changes = Vec::new();
        for job in jobs {
            changes.append(&mut job.changes);
        }
        let next = StoreMark {
            sequence: self.mark.sequence + 1,
            ..self.mark
        };
        let record = codec::encode(&next).map_err(io::Error::other)?;
        changes.push(Change::Put(key::MARK.to_vec(), record));
        // The watchdog lives as long as this sender.
        let _ = self.watchdog.send(());
        let written = self.records.write(changes);
        let _ = self.watchdog.send(());
        written?;
        // Write the mark after the batch and before replying, so that it is never ahead of the
        // store or behind an acknowledgement.
        self.mark_file.write(next)?;
        self.unsynced_batches += 1;
        if self.unsynced_batches >= SYNC_EVERY_BATCHES {
            self.mark_file.sync()?;
            self.unsynced_batches = 0;
        }
        self.mark = next;
        self.mark_sender.send_replace(next);
        Ok(())
    }
}

pub(super) fn storage_error(
    subject: ErrorSubject<u64>,
    verb: ErrorVerb,
    error: &io::Error,
) -> StorageError {
    StorageIOError::new(subject, verb, openraft::AnyError::new(error)).into()
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        Ok(self.read(|contents| {
            contents
                .entries
                .range(range)
                .map(|(_, entry)| entry.clone())
                .collect()
        }))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let entries = (start..end).map_while(|index| self.entry(index));
        Ok(size::first_batch(entries))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        Ok(self.read(|contents| LogState {
            last_purged_log_id: contents.purged,
            last_log_id: contents.last_log_id(),
        }))
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let failed = |error: &io::Error| storage_error(ErrorSubject::Vote, ErrorVerb::Write, error);
        let record = codec::encode(vote).map_err(|error| failed(&io::Error::other(error)))?;
        self.write(vec![Change::Put(key::VOTE.to_vec(), record)])
            .await
            .map_err(|error| failed(&error))?;
        self.change(|contents| contents.vote = Some(*vote));
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(self.read(|contents| contents.vote))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        // Persisted with the next batch. It only affects how much is re-applied at startup.
        self.change(|contents| contents.committed = committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        Ok(self.read(|contents| contents.committed))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let failed = |error: &io::Error| storage_error(ErrorSubject::Logs, ErrorVerb::Write, error);
        let entries: Vec<Entry> = entries.into_iter().collect();
        let mut changes = Vec::with_capacity(entries.len() + 1);
        for entry in &entries {
            let record = codec::encode(entry).map_err(|error| failed(&io::Error::other(error)))?;
            changes.push(Change::Put(key::entry(entry.log_id.index), record));
        }
        let committed = self.change(|contents| {
            contents
                .entries
                .extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
            contents.committed
        });
        if let Some(committed) = committed {
            let record =
                codec::encode(&committed).map_err(|error| failed(&io::Error::other(error)))?;
            changes.push(Change::Put(key::COMMITTED.to_vec(), record));
        }
        let job = Job {
            changes,
            done: Completion::Appended(callback),
        };
        self.submit(job).await.map_err(|error| failed(&error))
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let cut: BTreeMap<u64, Entry> =
            self.change(|contents| contents.entries.split_off(&log_id.index));
        let changes = cut
            .keys()
            .map(|index| Change::Delete(key::entry(*index)))
            .collect();
        self.write(changes)
            .await
            .map_err(|error| storage_error(ErrorSubject::Log(log_id), ErrorVerb::Delete, &error))
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let failed =
            |error: &io::Error| storage_error(ErrorSubject::Log(log_id), ErrorVerb::Delete, error);
        let record = codec::encode(&log_id).map_err(|error| failed(&io::Error::other(error)))?;
        let mut changes = vec![Change::Put(key::PURGED.to_vec(), record)];
        self.read(|contents| {
            let purged = contents.entries.range(..=log_id.index);
            changes.extend(purged.map(|(index, _)| Change::Delete(key::entry(*index))));
        });
        self.write(changes).await.map_err(|error| failed(&error))?;
        self.change(|contents| {
            contents.purged = contents.purged.max(Some(log_id));
            contents.entries = contents.entries.split_off(&(log_id.index + 1));
        });
        Ok(())
    }
}
