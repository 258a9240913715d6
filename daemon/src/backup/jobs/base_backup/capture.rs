//! Copies this member's server into the spool, completely or as the blocks that differ from a parent.

use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use cluster_backup::blocks::{self, FullIndexer, Scan, Source, Stamps, Stopped};
use cluster_backup::format::lineage::SegmentSize;
use cluster_backup::storage::chunks::BackupUpload;
use cluster_backup::{Error, Extent, Manifest, Repository};
use cluster_core::model::ClusterState;
use cluster_host::clock::now_signed_ms;
use cluster_host::error_chain;
use cluster_postgres::Progress;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::backup::control::RequestedBackupType;

use super::parent::Parent;
use super::{Backups, SPOOL, policy};

/// The largest file of a full backup.
const BASE: &str = "base.tar";

/// The description of a backup, and the names of its files in the spool.
type Captured = (Manifest, Vec<String>);

impl Backups {
    /// Falls back to a full backup if no other is possible, unless the cause is a damaged page.
    pub(crate) async fn capture(
        &self,
        repository: &Repository,
        upload: &mut BackupUpload,
        state: &ClusterState,
        requested: RequestedBackupType,
    ) -> Result<Captured> {
        let manifest = upload.manifest.clone();
        let changes = async {
            match self.parent(repository, state, requested).await? {
                Some(parent) => self
                    .capture_changes(repository, manifest, parent)
                    .await
                    .map(Some),
                None => Ok(None),
            }
        };
        upload.manifest.extent = match Box::pin(changes).await {
            Ok(Some(captured)) => return Ok(captured),
            Ok(None) => Extent::Full,
            Err(error) if matches!(error.downcast_ref(), Some(Error::InvalidPage { .. })) => {
                return Err(error);
            }
            Err(error) => {
                let why = error_chain(&*error).replace('\n', " ");
                tracing::warn!(why, "falling back to a full backup");
                Extent::FullBecause(why)
            }
        };
        let needs_index = policy::uses_parents(&state.settings.recovery)
            || matches!(
                requested,
                RequestedBackupType::Differential | RequestedBackupType::Incremental
            );
        self.capture_all(repository, upload, needs_index).await
    }

    async fn capture_changes(
        &self,
        repository: &Repository,
        manifest: Manifest,
        parent: Parent,
    ) -> Result<Captured> {
        self.clear_spool().await;
        let spool = self.postgres.state_dir().join(SPOOL);
        let created = std::fs::DirBuilder::new().mode(0o700).create(&spool);
        created.with_context(|| format!("could not create {}", spool.display()))?;
        let stamps = self.stamps().await?;
        let mode = self
            .postgres
            .sessions()
            .start_backup_mode(&manifest.id)
            .await?;
        ensure!(
            mode.block_size == blocks::BLOCK as u64,
            "block_size is not 8 kB"
        );
        let scan = Scan {
            source: self.source(),
            stamps,
            parent: parent.index,
            index: self.index_dir(repository, &manifest.id),
            spool,
            start: mode.start,
            has_checksums: mode.has_checksums,
            segment_blocks: mode.segment_blocks,
        };
        let scanned = spawn_blocking(move || scan.run()).await??;
        self.postgres.volumes().require_all().await?;
        let ended = mode.stop().await?;
        let stopped = Stopped {
            label: ended.label,
            tablespace_map: ended.tablespace_map,
            end: ended.end,
            timeline: ended.timeline,
            wal_end: ended.wal_end,
            segment_size: SegmentSize::new(mode.wal_segment_bytes)
                .context("wal_segment_size is invalid")?,
        };
        let manifest =
            spawn_blocking(move || scanned.finish(&stopped, parent.chain, manifest)).await??;
        // Only now may the server recycle the backup's WAL.
        drop(mode);
        Ok((manifest, blocks::FILES.map(str::to_owned).into()))
    }

    /// Runs `pg_basebackup`, and indexes and uploads its output as it arrives.
    async fn capture_all(
        &self,
        repository: &Repository,
        upload: &mut BackupUpload,
        needs_index: bool,
    ) -> Result<Captured> {
        // The files of an earlier attempt must not be taken for new ones.
        self.clear_spool().await;
        let (manifest, spool) = (
            upload.manifest.clone(),
            self.postgres.state_dir().join(SPOOL),
        );
        let (written, is_written) = watch::channel(false);
        let indexed = Arc::new(AtomicU64::new(0));
        let mut indexer = None;
        if needs_index {
            indexer = Some(FullIndexer {
                spool: spool.clone(),
                index: self.index_dir(repository, &manifest.id),
                // Without stamps, the next backup reads every file.
                stamps: self.stamps().await.unwrap_or_default(),
                is_written: is_written.clone(),
                position: Arc::clone(&indexed),
            });
        }
        let indexing = async {
            let result =
                spawn_blocking(move || indexer.as_ref().map_or(Ok(()), FullIndexer::run)).await;
            indexed.store(u64::MAX, Ordering::Release);
            anyhow::Ok(result??)
        };
        let copying = async {
            let progress = watch::channel(Progress::default()).0;
            let copied = self
                .postgres
                .base_backup_into(&spool, &manifest.id, progress)
                .await;
            written.send_replace(true);
            copied
        };
        let (hold, is_held) = watch::channel(false);
        let storing = async {
            // Dropping the sender resumes the copy in every case.
            let hold = hold;
            upload
                .store_while_writing(repository, &spool, BASE, is_written, &hold, &indexed)
                .await
        };
        let pacing = self.postgres.state_dir().pace_copy(SPOOL, is_held);
        let (copied, stored, index, ()) = tokio::join!(copying, storing, indexing, pacing);
        if let Err(error) = stored {
            let why = error_chain(&error);
            tracing::warn!(
                why,
                "could not upload the backup while it is being copied; uploading it afterwards"
            );
        }
        let copied = copied?;
        if let Err(error) = index {
            let why = error_chain(&*error);
            tracing::warn!(why, "could not write the block index of a full backup");
        }
        let manifest = Manifest {
            timeline: copied.timeline,
            start: copied.start,
            end: copied.end,
            ..manifest
        };
        Ok((manifest, copied.files))
    }

    fn source(&self) -> Source {
        Source {
            data: self.postgres.options().data_dir.clone(),
            major: self.postgres.major().0,
        }
    }

    async fn stamps(&self) -> Result<Stamps> {
        let source = self.source();
        Ok(spawn_blocking(move || source.stamps(now_signed_ms())).await??)
    }
}
