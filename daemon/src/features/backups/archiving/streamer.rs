//! Uploads the current WAL segment in chunks as it is written, so that the archive lags by less
//! than a second.
//!
//! PostgreSQL's archiver still archives the complete segment and is not delayed by this.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::Repository;
use cluster_backup::format::names::WalName;
use cluster_backup::wal::partial;
use cluster_core::base::lease::BootTime;
use cluster_core::{Epoch, PostgresStatus};
use cluster_host::error_chain;
use cluster_postgres::{FlushPosition, FlushWatch};
use tokio::sync::watch;

use super::progress::ArchiveProgress;
use crate::features::backups::error::BackupError;
use crate::features::backups::identity::RepositoryVerifier;
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::local_status::LocalStatus;

/// The task that uploads partial segments.
#[derive(Clone)]
pub struct Streamer {
    /// The destination repository.
    pub verifier: Arc<RepositoryVerifier>,
    /// Receives the progress.
    pub progress: Arc<ArchiveProgress>,
    /// `pg_wal`.
    pub directory: PathBuf,
    /// The durable record, which holds the epoch in which the server was promoted.
    pub durable: DurableRecord,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// This host's boot clock.
    pub clock: fn() -> BootTime,
    /// Interval between uploads.
    pub interval: Duration,
}

/// How much of the current segment has been uploaded.
struct Sent {
    segment: WalName,
    offset: u64,
}

/// Uploaded chunks, to be deleted once their segment is archived.
type Superseded = Vec<(WalName, String)>;

impl Streamer {
    /// Runs until it is dropped.
    pub async fn run(self, mut flushed: FlushWatch) {
        let mut failure = String::new();
        let mut sent = None;
        let mut chunks = Some(Superseded::new());
        loop {
            tokio::time::sleep(self.interval).await;
            let is_primary = matches!(
                self.status.borrow().own.postgres,
                PostgresStatus::Primary(_)
            );
            if !is_primary {
                flushed.disconnect();
                sent = None;
                continue;
            }
            let at = (self.clock)();
            let done = match flushed.poll().await {
                Ok(Some(position)) => {
                    let result = self.send(&mut sent, &mut chunks, position, at).await;
                    let result = result.map_err(|error| error_chain(&error));
                    self.progress.set_stream_failure(result.clone().err());
                    result
                }
                Ok(None) => Ok(()),
                Err(error) => Err(error_chain(&error)),
            };
            let why = done.err().unwrap_or_default();
            if !why.is_empty() && failure != why {
                tracing::warn!(why, "could not stream WAL to the repository");
            }
            failure = why;
        }
    }

    async fn send(
        &self,
        sent: &mut Option<Sent>,
        chunks: &mut Option<Superseded>,
        position: FlushPosition,
        at: BootTime,
    ) -> Result<(), BackupError> {
        // At a segment boundary, PostgreSQL up to 16 returns the previous segment's name with the
        // offset in the next one.
        if position.offset == 0 {
            return Ok(());
        }
        let segment = WalName::parse(&position.segment)?;
        let from = match sent {
            Some(sent) if sent.segment == segment => sent.offset,
            Some(_) | None => 0,
        };
        if position.offset > from {
            let repository = self.verifier.repository().await?;
            let object = self
                .push(&repository, (&segment, from), position.offset)
                .await?;
            if let Some(chunks) = chunks {
                chunks.push((segment.clone(), object));
            }
            self.delete_superseded(&repository, chunks).await;
        }
        self.progress.streamed(&segment, position.offset, at);
        *sent = Some(Sent {
            segment,
            offset: position.offset.max(from),
        });
        Ok(())
    }

    async fn push(
        &self,
        repository: &Repository,
        (segment, from): (&WalName, u64),
        to: u64,
    ) -> Result<String, BackupError> {
        let epoch = self.durable.get().promoted;
        if epoch == Epoch::NONE {
            return Err(BackupError::NoEpoch);
        }
        let state = Arc::clone(&self.status.borrow().state);
        let database = state.database_of(epoch);
        let database = database.ok_or(BackupError::UnknownSystemIdentifier)?;
        let path = self.directory.join(segment.as_str());
        let read = tokio::task::spawn_blocking(move || {
            let mut content = vec![0; usize::try_from(to - from).unwrap_or(0)];
            let file = std::fs::File::open(path)?;
            file.read_exact_at(&mut content, from)?;
            Ok::<_, std::io::Error>(content)
        });
        let content = read.await?.map_err(|source| BackupError::ReadSegment {
            segment: segment.as_str().to_owned(),
            source,
        })?;
        Ok(partial::push(repository, database, epoch, (segment, from), content).await?)
    }

    /// Deletes chunks whose segment is archived. After a failure, such as missing permission, it
    /// stops trying and leaves them to pruning or a bucket lifecycle rule.
    async fn delete_superseded(&self, repository: &Repository, chunks: &mut Option<Superseded>) {
        let (Some(known), Some(archived)) = (chunks.as_mut(), self.progress.newest()) else {
            return;
        };
        let superseded = known.extract_if(.., |(segment, _)| *segment <= archived);
        for (_, object) in superseded.collect::<Vec<_>>() {
            if let Err(error) = repository.delete(&object).await {
                let why = error_chain(&error);
                tracing::info!(
                    why,
                    "could not delete partial WAL of archived segments; leaving it to the \
                     next prune"
                );
                *chunks = None;
                return;
            }
        }
    }
}
