//! In-memory Raft storage: vote, log and applied index. Writes take no time and survive a daemon
//! crash, but not a disk wipe.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::{Cursor, Error};
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::storage::{LogFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{
    AnyError, EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, StorageError,
    StorageIOError,
};

use super::{Entry, LogId, Types};

type StoredMembership = openraft::StoredMembership<u64, openraft::EmptyNode>;
type SnapshotMeta = openraft::SnapshotMeta<u64, openraft::EmptyNode>;
type Snapshot = openraft::Snapshot<Types>;

/// A shared handle to one member's storage.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    vote: Option<openraft::Vote<u64>>,
    log: BTreeMap<u64, Entry>,
    committed: Option<LogId>,
    applied: Option<LogId>,
    /// The applied commands, as indexes into the world's entry arena.
    commands: Vec<(LogId, u32)>,
    memberships: Vec<StoredMembership>,
}

impl Disk {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the commands applied after the first `count`.
    pub fn applied_after(&self, count: usize) -> Vec<u32> {
        let contents = self.contents();
        let new = contents.commands.get(count..).unwrap_or_default();
        new.iter().map(|(_, entry_id)| *entry_id).collect()
    }

    /// Keeps only the first `count` commands as applied. The rest are applied again after a
    /// restart.
    pub fn forget_after(&self, count: usize) {
        let mut contents = self.contents();
        contents.commands.truncate(count);
        let applied = contents.commands.last().map(|(log_id, _)| *log_id);
        contents.applied = applied;
        contents
            .memberships
            .retain(|membership| *membership.log_id() <= applied);
    }
}

impl RaftLogReader<Types> for Disk {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, StorageError<u64>> {
        let contents = self.contents();
        Ok(contents
            .log
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }
}

impl RaftLogStorage<Types> for Disk {
    type LogReader = Disk;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError<u64>> {
        let contents = self.contents();
        Ok(LogState {
            last_purged_log_id: None,
            last_log_id: contents.log.values().next_back().map(|entry| entry.log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Disk {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &openraft::Vote<u64>) -> Result<(), StorageError<u64>> {
        self.contents().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<openraft::Vote<u64>>, StorageError<u64>> {
        Ok(self.contents().vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError<u64>> {
        self.contents().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError<u64>> {
        Ok(self.contents().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<Types>,
    ) -> Result<(), StorageError<u64>>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries = entries.into_iter().map(|entry| (entry.log_id.index, entry));
        self.contents().log.extend(entries);
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError<u64>> {
        self.contents().log.split_off(&log_id.index);
        Ok(())
    }

    async fn purge(&mut self, _: LogId) -> Result<(), StorageError<u64>> {
        Err(unsupported("unexpected log purge"))
    }
}

impl RaftStateMachine<Types> for Disk {
    type SnapshotBuilder = Disk;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId>, StoredMembership), StorageError<u64>> {
        let contents = self.contents();
        let membership = contents.memberships.last().cloned();
        Ok((contents.applied, membership.unwrap_or_default()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>, StorageError<u64>>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut contents = self.contents();
        let mut answers = Vec::new();
        for entry in entries {
            contents.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(entry_id) => contents.commands.push((entry.log_id, entry_id)),
                EntryPayload::Membership(membership) => {
                    let stored = StoredMembership::new(Some(entry.log_id), membership);
                    contents.memberships.push(stored);
                }
            }
            answers.push(());
        }
        Ok(answers)
    }

    async fn get_snapshot_builder(&mut self) -> Disk {
        self.clone()
    }

    async fn begin_receiving_snapshot(
        &mut self,
    ) -> Result<Box<Cursor<Vec<u8>>>, StorageError<u64>> {
        Err(unsupported("unexpected snapshot transfer"))
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta,
        _: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<u64>> {
        Err(unsupported("unexpected snapshot transfer"))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, StorageError<u64>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<Types> for Disk {
    async fn build_snapshot(&mut self) -> Result<Snapshot, StorageError<u64>> {
        Err(unsupported("unexpected snapshot build"))
    }
}

/// Returns the error for a snapshot operation. The simulation never compacts the log.
fn unsupported(message: &str) -> StorageError<u64> {
    StorageIOError::write(AnyError::new(&Error::other(message.to_owned()))).into()
}
