//! Takes one snapshot: checks disk space, copies the server, collects the members' descriptions,
//! packs the file and reports the outcome.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::Recipient;
use cluster_backup::snapshot::{self, SnapshotMetadata};
use cluster_core::features::backups::runner::CopyJob;
use cluster_core::features::snapshots::state::SnapshotFile;
use cluster_core::{ClusterState, Command, Snapshot, SnapshotId};
use cluster_host::clock::now_signed_ms;
use cluster_host::{disk_space, error_chain};
use cluster_postgres::{Postgres, Progress};
use tokio::sync::watch;

use super::error::SnapshotError;
use super::{SnapshotContext, steps};
use crate::features::backups::source;
use crate::peer::messages::ProposeError;

/// How long to wait after the copy for the members' descriptions; later ones are left out.
const PARTS_LIMIT: Duration = Duration::from_secs(10);

/// Delay before retrying a proposal. The leader fails a snapshot whose backup member stays unreachable.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Bytes that must stay free in addition to twice the database size.
const RESERVE: u64 = 64 << 20;

/// A snapshot in progress.
pub(super) struct SnapshotJob {
    pub context: Arc<SnapshotContext>,
    pub id: SnapshotId,
}

impl SnapshotJob {
    /// Runs until the outcome is in the cluster state. `refused` is an error that prevents the
    /// snapshot from starting.
    pub async fn run(self, refused: Option<SnapshotError>) {
        tracing::info!(id = %self.id, "snapshot started");
        let taken = match refused {
            Some(error) => Err(error),
            None => self.take().await,
        };
        // The copy is as large as the database and no longer needed, whatever the outcome.
        let spool = self.context.directory.join(steps::spool(&self.id));
        let _ = tokio::task::spawn_blocking(move || std::fs::remove_dir_all(spool)).await;
        let command = match taken {
            Ok(file) => {
                tracing::info!(id = %self.id, bytes = file.bytes, end = %file.end, "snapshot completed");
                Command::CompleteSnapshot {
                    id: self.id.clone(),
                    member: self.context.me.clone(),
                    file,
                }
            }
            Err(error) => {
                let why = error_chain(&error);
                tracing::warn!(id = %self.id, why, "snapshot failed");
                Command::FailSnapshot {
                    id: self.id.clone(),
                    why,
                }
            }
        };
        self.report_outcome(command).await;
    }

    /// Proposes the outcome until it is applied or rejected.
    async fn report_outcome(&self, mut command: Command) {
        loop {
            match self.context.propose.propose(command.clone()).await {
                Ok(()) => break,
                Err(ProposeError::Rejected(why)) => {
                    let Command::CompleteSnapshot { id, .. } = command else {
                        break;
                    };
                    let why = why.to_string();
                    tracing::warn!(%id, why, "snapshot failed");
                    command = Command::FailSnapshot { id, why };
                }
                Err(ProposeError::NoLeader(_) | ProposeError::Unknown) => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
        // Wait for the local state, or the loop would treat the snapshot as abandoned.
        let mut status = self.context.status.clone();
        let is_over = |state: &ClusterState| {
            state
                .snapshots
                .get(&self.id)
                .is_none_or(|snapshot| !snapshot.is_open())
        };
        let _ = status.wait_for(|status| is_over(&status.state)).await;
    }

    fn record(&self, state: &ClusterState) -> Result<Snapshot, SnapshotError> {
        let found = state.snapshots.get(&self.id);
        let found = found.ok_or(SnapshotError::Deleted)?;
        if !found.is_open() {
            let (status, why) = found.status();
            let why = why.unwrap_or_default().to_owned();
            return Err(SnapshotError::Ended { status, why });
        }
        // A copy that spans a failover mixes two histories, and a copy of a standby that was
        // promoted meanwhile has the wrong one.
        if state.epoch() == found.epoch {
            Ok(found.clone())
        } else {
            Err(SnapshotError::EpochChanged)
        }
    }

    async fn take(&self) -> Result<SnapshotFile, SnapshotError> {
        let context = &self.context;
        let postgres = context.postgres.as_ref().ok_or(SnapshotError::NoPostgres)?;
        let state = || Arc::clone(&context.status.borrow().state);
        let recipients = self.recipients(&state())?;
        let began_unix_ms = now_signed_ms();
        let _guard = source::lock(&context.backup_lock, &context.status)
            .await
            .ok_or_else(|| SnapshotError::Busy(context.me.clone()))?;
        self.require_disk_space(postgres).await?;
        let findings = source::findings(postgres, &context.status, CopyJob::Snapshot).await?;
        let spool = context.directory.join(steps::spool(&self.id));
        let copied = self.copy(postgres, &spool, findings.is_empty()).await;
        let copied = copied
            .inspect_err(|error| postgres.scrubber().report_backup_error(&error_chain(error)))?;
        // Rounded up, so that the completion time is never too early.
        let ended_unix_ms = now_signed_ms() + 1;
        self.wait_for_parts().await?;
        let state = state();
        self.record(&state)?;
        let primary_timeline = state.granted().map(|epoch_state| epoch_state.timeline);
        if primary_timeline != Some(copied.timeline) {
            return Err(SnapshotError::WrongTimeline(copied.timeline));
        }
        let facts = SnapshotMetadata {
            id: self.id.clone(),
            state: (*state).clone(),
            backup_member: context.me.clone(),
            major: postgres.major().0,
            timeline: copied.timeline,
            end: copied.end,
            began_unix_ms,
            ended_unix_ms,
            recipients,
            findings,
        };
        let into = context.directory.join(steps::file(&self.id));
        let (major, start) = (facts.major, copied.start);
        let (timeline, end) = (copied.timeline, copied.end);
        let files = copied.files;
        let packed =
            tokio::task::spawn_blocking(move || snapshot::pack(&facts, &spool, &files, &into));
        let packed = packed.await??;
        Ok(SnapshotFile {
            bytes: packed.bytes,
            sha256: packed.sha256,
            timeline,
            start,
            end,
            major,
        })
    }

    fn recipients(&self, state: &ClusterState) -> Result<Vec<Recipient>, SnapshotError> {
        let wanted = self.record(state)?.recipients;
        let parsed = wanted
            .iter()
            .map(|recipient| recipient.parse::<Recipient>());
        parsed
            .collect::<Result<_, _>>()
            .map_err(SnapshotError::InvalidRecipient)
    }

    /// Requires twice the database size: the copy and its compressed form coexist, and then that
    /// form and the final file.
    async fn require_disk_space(&self, postgres: &Postgres) -> Result<(), SnapshotError> {
        let (postgres, directory) = (postgres.clone(), self.context.directory.clone());
        let sizes = tokio::task::spawn_blocking(move || {
            let size = postgres.data().bytes();
            (size, disk_space::available([directory.as_path()]))
        });
        let (size, available) = sizes.await?;
        let available =
            available.map_err(|error| SnapshotError::io("use", &self.context.directory, error))?;
        let needed = size * 2 + RESERVE;
        if available < needed {
            Err(SnapshotError::DiskSpace {
                directory: self.context.directory.clone(),
                needed,
                available,
            })
        } else {
            Ok(())
        }
    }

    async fn copy(
        &self,
        postgres: &Postgres,
        spool: &Path,
        verifies_checksums: bool,
    ) -> Result<cluster_postgres::BaseBackup, SnapshotError> {
        let (progress, _) = watch::channel(Progress::default());
        let label = format!("snapshot {}", self.id);
        let copying = postgres.base_backup_into(spool, &label, verifies_checksums, progress);
        tokio::pin!(copying);
        let mut status = self.context.status.clone();
        let invalidated = async {
            let invalidated = status.wait_for(|status| self.record(&status.state).is_err());
            let status = invalidated.await.ok();
            let error = status.and_then(|status| self.record(&status.state).err());
            error.unwrap_or(SnapshotError::ShuttingDown)
        };
        let error = tokio::select! {
            copied = &mut copying => return Ok(copied?),
            error = invalidated => error,
        };
        // Report the failure now, but let the copy finish: the guard request that stops it would
        // also stop a rewind.
        let fail = Command::FailSnapshot {
            id: self.id.clone(),
            why: error_chain(&error),
        };
        let _ = self.context.propose.propose(fail).await;
        let _ = copying.await;
        Err(error)
    }

    /// Waits, with a timeout, until every member has added its description.
    async fn wait_for_parts(&self) -> Result<(), SnapshotError> {
        let mut status = self.context.status.clone();
        let is_ready = |state: &ClusterState| match self.record(state) {
            Ok(record) => record
                .asked
                .iter()
                .all(|member| record.parts.contains_key(member)),
            Err(_) => true,
        };
        let ready = status.wait_for(|status| is_ready(&status.state));
        // Late members are listed as missing in the catalog.
        let _ = tokio::time::timeout(PARTS_LIMIT, ready).await;
        let state = Arc::clone(&self.context.status.borrow().state);
        if self.record(&state)?.parts.contains_key(&self.context.me) {
            Ok(())
        } else {
            Err(SnapshotError::NoDescription)
        }
    }
}
