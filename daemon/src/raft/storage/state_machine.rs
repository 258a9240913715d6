//! The Raft state machine: applies committed entries to `ClusterState` and takes snapshots.
//!
//! The state lives in memory and is rebuilt from the latest snapshot and the log. The lease
//! [`Granter`] is under the same lock, so applying an entry and confirming a renewal exclude each
//! other, and a renewal is never confirmed for an epoch that is being revoked.

use std::io::{self, Cursor};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::lease::Granter;
use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::cluster::{self, invariants};
use cluster_core::{ClusterState, Command};
use cluster_host::atomic_file;
use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, ErrorSubject, ErrorVerb, OptionalSend, RaftSnapshotBuilder};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::codec;
use super::log_store::storage_error;
use super::open::StoreError;
use crate::raft::boottime;
use crate::raft::failure::Failure;
use crate::raft::types::{
    ApplyResult, Entry, LogId, Snapshot, SnapshotMeta, StorageError, StoredMembership, TypeConfig,
};

const SNAPSHOT_FILE: &str = "snapshot";

/// The state after an applied entry.
#[derive(Clone, Debug, Default)]
pub struct AppliedState {
    /// Index of the last applied entry; 0 before the first.
    pub index: u64,
    /// The cluster state as of that entry.
    pub state: Arc<ClusterState>,
}

/// The state protected by the state machine's lock.
#[derive(Debug)]
pub struct MachineState {
    /// The replicated cluster state.
    pub state: ClusterState,
    /// The leader's side of the lease.
    pub granter: Granter,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    snapshot: Option<(SnapshotMeta, Vec<u8>)>,
}

impl MachineState {
    /// Advances the granter's clock.
    ///
    /// One call credits slightly less than `stop_hard`, the margin by which the guard kills a
    /// primary before its lease ends, so that a forward clock jump cannot end the wait while the
    /// old primary still runs. The leader's ticker calls this more often than that.
    pub fn advance_clock(&mut self) {
        let stop_hard = self.state.settings.times().stop_hard;
        let max_credit = stop_hard.saturating_sub(Duration::from_millis(10));
        self.granter
            .advance_to(crate::raft::boottime(), max_credit / 2);
    }
}

/// The contents of a snapshot file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SnapshotFile {
    meta: SnapshotMeta,
    state: ClusterState,
}

/// The state machine. Clones share their state.
#[derive(Clone)]
pub struct StateMachine {
    inner: Arc<Mutex<MachineState>>,
    applied: Arc<watch::Sender<Arc<AppliedState>>>,
    path: Arc<PathBuf>,
    /// Held while a snapshot is built or installed. openraft builds in a task of its own, which
    /// could otherwise overwrite a newer snapshot received from the leader.
    snapshot_lock: Arc<tokio::sync::Mutex<()>>,
    failure: Failure,
}

impl StateMachine {
    /// Loads the state machine from the snapshot in `directory`, if there is one.
    ///
    /// # Errors
    ///
    /// The snapshot is damaged or was written by a newer version.
    pub fn open(
        directory: &Path,
        member: &str,
        failure: Failure,
    ) -> Result<StateMachine, StoreError> {
        let path = directory.join(SNAPSHOT_FILE);
        let stored = read_snapshot(&path, directory, member)?;
        let (state, snapshot) = match stored {
            None => (ClusterState::default(), None),
            Some((stored, bytes)) => (stored.state, Some((stored.meta, bytes))),
        };
        let meta = snapshot
            .as_ref()
            .map(|(meta, _)| meta.clone())
            .unwrap_or_default();
        let applied = Arc::new(AppliedState {
            index: meta.last_log_id.map_or(0, |last| last.index),
            state: Arc::new(state.clone()),
        });
        Ok(StateMachine {
            inner: Arc::new(Mutex::new(MachineState {
                state,
                granter: Granter::started(boottime()),
                last_applied: meta.last_log_id,
                membership: meta.last_membership,
                snapshot,
            })),
            applied: Arc::new(watch::channel(applied).0),
            path: Arc::new(path),
            snapshot_lock: Arc::default(),
            failure,
        })
    }

    /// Locks the state. Never hold the guard across an await.
    pub fn lock(&self) -> MutexGuard<'_, MachineState> {
        self.inner.lock()
    }

    /// Watches the applied state.
    pub fn watch(&self) -> watch::Receiver<Arc<AppliedState>> {
        self.applied.subscribe()
    }

    fn publish(&self, inner: &MachineState) {
        self.applied.send_replace(Arc::new(AppliedState {
            index: inner.last_applied.map_or(0, |last| last.index),
            state: Arc::new(inner.state.clone()),
        }));
    }

    #[allow(clippy::result_large_err, reason = "the error type is openraft's")]
    fn apply_one(
        &self,
        inner: &mut MachineState,
        entry: Entry,
    ) -> Result<ApplyResult, StorageError> {
        let log_id = entry.log_id;
        inner.last_applied = Some(log_id);
        match entry.payload {
            EntryPayload::Blank => Ok(ApplyResult::default()),
            EntryPayload::Membership(membership) => {
                inner.membership = StoredMembership::new(Some(log_id), membership);
                Ok(ApplyResult::default())
            }
            EntryPayload::Normal(stamp) => {
                if stamp.version > COMMAND_VERSION {
                    let cause = format!(
                        "Raft log entry {log_id} has command version {}, but this clusterd \
                         supports up to {COMMAND_VERSION}; upgrade clusterd",
                        stamp.version
                    );
                    self.failure.fail(&cause);
                    let error = io::Error::other(cause);
                    return Err(storage_error(
                        ErrorSubject::Apply(log_id),
                        ErrorVerb::Read,
                        &error,
                    ));
                }
                let outcome = cluster::apply::apply(&mut inner.state, log_id.index, &stamp);
                for violation in invariants::check(&inner.state) {
                    tracing::error!(
                        index = log_id.index,
                        reason = violation,
                        "cluster state invariant violated"
                    );
                }
                if outcome.is_ok() && matches!(stamp.command, Command::Grant(_)) {
                    inner.granter.granted();
                }
                Ok(ApplyResult {
                    outcome: Some(outcome),
                })
            }
        }
    }

    /// Durably replaces the snapshot file with `bytes`.
    async fn write_snapshot(&self, bytes: Vec<u8>) -> io::Result<()> {
        let path = Arc::clone(&self.path);
        let options = atomic_file::Options {
            suffix: ".tmp",
            ..Default::default()
        };
        tokio::task::spawn_blocking(move || atomic_file::replace(&path, &bytes, options))
            .await
            .map_err(io::Error::other)?
    }

    fn snapshot_write_failed(&self, error: &io::Error) -> StorageError {
        self.failure.fail(&format!(
            "could not write Raft snapshot {}: {error}",
            self.path.display()
        ));
        storage_error(ErrorSubject::Snapshot(None), ErrorVerb::Write, error)
    }
}

/// Writes the first snapshot of a store that is being built. The caller syncs it.
pub(crate) fn create_snapshot(
    directory: &Path,
    meta: SnapshotMeta,
    state: ClusterState,
) -> io::Result<()> {
    let bytes = codec::encode(&SnapshotFile { meta, state }).map_err(io::Error::other)?;
    std::fs::write(directory.join(SNAPSHOT_FILE), bytes)
}

fn read_snapshot(
    path: &Path,
    directory: &Path,
    member: &str,
) -> Result<Option<(SnapshotFile, Vec<u8>)>, StoreError> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => {
            return Err(StoreError::Io {
                path: path.to_owned(),
                source,
            });
        }
    };
    match codec::decode::<SnapshotFile>(&bytes) {
        Ok(stored) => Ok(Some((stored, bytes))),
        Err(
            error @ (codec::CodecError::Version { .. } | codec::CodecError::Unsupported { .. }),
        ) => Err(StoreError::TooNew {
            path: path.to_owned(),
            why: error.to_string(),
        }),
        Err(error) => Err(StoreError::Damaged {
            path: path.to_owned(),
            directory: directory.to_owned(),
            member: member.to_owned(),
            why: error.to_string(),
        }),
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot, StorageError> {
        let _exclusive = self.snapshot_lock.lock().await;
        let stored = {
            let inner = self.lock();
            let index = inner.last_applied.map_or(0, |last| last.index);
            SnapshotFile {
                meta: SnapshotMeta {
                    last_log_id: inner.last_applied,
                    last_membership: inner.membership.clone(),
                    snapshot_id: format!("{index}-{:08x}", rand::random::<u32>()),
                },
                state: inner.state.clone(),
            }
        };
        let bytes = codec::encode(&stored)
            .map_err(|error| self.snapshot_write_failed(&io::Error::other(error)))?;
        self.write_snapshot(bytes.clone())
            .await
            .map_err(|error| self.snapshot_write_failed(&error))?;
        self.lock().snapshot = Some((stored.meta.clone(), bytes.clone()));
        Ok(Snapshot {
            meta: stored.meta,
            snapshot: Box::new(Cursor::new(bytes)),
        })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        let inner = self.lock();
        Ok((inner.last_applied, inner.membership.clone()))
    }

    #[allow(clippy::result_large_err, reason = "the error type is openraft's")]
    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ApplyResult>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut inner = self.lock();
        let answers = entries
            .into_iter()
            .map(|entry| self.apply_one(&mut inner, entry))
            .collect();
        self.publish(&inner);
        answers
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let _exclusive = self.snapshot_lock.lock().await;
        let bytes = snapshot.into_inner();
        let stored: SnapshotFile = codec::decode(&bytes).map_err(|error| {
            let cause =
                format!("could not decode the Raft snapshot received from the leader: {error}");
            self.failure.fail(&cause);
            let error = io::Error::other(cause);
            storage_error(
                ErrorSubject::Snapshot(Some(meta.signature())),
                ErrorVerb::Read,
                &error,
            )
        })?;
        self.write_snapshot(bytes.clone())
            .await
            .map_err(|error| self.snapshot_write_failed(&error))?;
        let mut inner = self.lock();
        inner.state = stored.state;
        inner.last_applied = meta.last_log_id;
        inner.membership = meta.last_membership.clone();
        inner.snapshot = Some((meta.clone(), bytes));
        self.publish(&inner);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, StorageError> {
        Ok(self.lock().snapshot.clone().map(|(meta, bytes)| Snapshot {
            meta,
            snapshot: Box::new(Cursor::new(bytes)),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_concurrent_build_does_not_replace_an_installed_snapshot() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let open = || StateMachine::open(directory.path(), "a", Failure::new(Arc::new(|_| {})));
        for index in 1..=20 {
            let meta = SnapshotMeta {
                last_log_id: Some(LogId::new(openraft::CommittedLeaderId::new(1, 1), index)),
                ..SnapshotMeta::default()
            };
            let received = codec::encode(&SnapshotFile {
                meta: meta.clone(),
                state: ClusterState::default(),
            })?;
            let mut machine = open()?;
            let mut builder = machine.clone();
            let (installed, built) = tokio::join!(
                machine.install_snapshot(&meta, Box::new(Cursor::new(received))),
                builder.build_snapshot(),
            );
            installed?;
            built?;
            assert_eq!(open()?.lock().last_applied, meta.last_log_id);
        }
        Ok(())
    }
}
