//! Takes and stores base backups of this member's server, and lists the repository.

mod capture;
mod parent;
mod policy;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use cluster_backup::storage::chain::BackupType;
use cluster_backup::storage::chunks;
use cluster_backup::storage::chunks::BackupUpload;
use cluster_backup::storage::manifest;
use cluster_backup::storage::pgbackrest;
use cluster_backup::storage::pgbackrest::{Server, Stanza};
use cluster_backup::{Extent, Manifest, Repository};
use cluster_core::model::operations::open::ManualJob;
use cluster_core::model::{ClusterState, Lsn, MemberName, TimelineId};
use cluster_host::clock::now_signed_ms;
use cluster_host::error_chain;
use cluster_postgres::Postgres;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};

use crate::backup::control::{
    BackupControl, BackupProgress, ListedBackups as Listed, RequestedBackupType,
};
use crate::backup::error::BackupError;
use crate::status::model::LocalStatus;

use super::catalog::CatalogUpdates;
use crate::backup::identity::RepositoryVerifier;
use crate::backup::require_own_repository;

/// Directory for a backup until it is uploaded, below the PostgreSQL state directory.
pub(crate) const SPOOL: &str = "backup-spool";

/// How long a copy that could not be uploaded is kept for the next backup to resume. Longer than a
/// typical repository outage, but limited because it is as large as the database.
const RESUME_WINDOW: Duration = Duration::from_secs(3600);

/// Takes and lists base backups.
#[derive(Clone)]
pub struct Backups {
    /// This member's name.
    pub me: MemberName,
    /// The destination repository.
    pub verifier: Arc<RepositoryVerifier>,
    /// The local PostgreSQL.
    pub postgres: Postgres,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// The backup runtime.
    pub runtime: Handle,
    /// Allows only one backup or snapshot at a time.
    pub backup_lock: Arc<Mutex<()>>,
    /// Queue for catalog updates.
    pub catalog_updates: Arc<CatalogUpdates>,
    /// Progress of the running backup.
    pub meter: Meter,
    /// The manual jobs in this member's report.
    pub jobs: watch::Sender<Vec<ManualJob>>,
}

/// Bytes uploaded so far, and the estimated total.
pub type Meter = Arc<std::sync::Mutex<Option<(Arc<AtomicU64>, u64)>>>;

impl Backups {
    fn set_progress(&self, progress: Option<(Arc<AtomicU64>, u64)>) {
        *self.meter.lock().unwrap_or_else(PoisonError::into_inner) = progress;
    }

    async fn take(
        self,
        by: String,
        requested: RequestedBackupType,
    ) -> Result<Manifest, BackupError> {
        let _guard = self
            .backup_lock
            .try_lock()
            .map_err(|_| BackupError::Busy(self.me.clone()))?;
        let state = Arc::clone(&self.status.borrow().state);
        let database = state
            .system_identifier
            .ok_or(BackupError::NotBootstrapped)?;
        // Check before anything is copied.
        require_own_repository(&state, self.verifier.location())?;
        if self.status.borrow().own.health.is_corrupt() {
            return Err(BackupError::Corrupt(self.me.clone()));
        }
        self.postgres.volumes().require_all().await?;
        let repository = self.verifier.repository().await?;
        let stored = match repository.stanza() {
            Some(stanza) => {
                self.take_with_pgbackrest(stanza, &repository, &state, requested)
                    .await
            }
            None => {
                let taken = self.take_native(&repository, database, &by, &state, requested);
                let taken = taken.await;
                self.set_progress(None);
                taken
            }
        };
        let stored = stored.inspect_err(|error| {
            self.postgres
                .scrubber()
                .report_backup_error(&error_chain(error))
        })?;
        self.catalog_updates.stored(stored.entry());
        let kind = stored.kind();
        tracing::info!(id = stored.id, by, end = %stored.end, kind, "base backup stored");
        Ok(stored)
    }

    /// Takes the backup with pgBackRest, which reads the server's files itself and works only on a
    /// primary.
    async fn take_with_pgbackrest(
        &self,
        stanza: &Stanza,
        repository: &Repository,
        state: &ClusterState,
        requested: RequestedBackupType,
    ) -> Result<Manifest, BackupError> {
        match self.required_member() {
            Some(primary) if primary == self.me => {}
            Some(primary) => return Err(BackupError::NotPrimary(primary)),
            None => return Err(BackupError::NoPrimary),
        }
        let options = self.postgres.options();
        let server = Server {
            data_dir: options.data_dir.clone(),
            socket_dir: options.socket_dir.clone(),
            port: options.port,
            user: options.superuser.clone(),
            member: self.me.clone(),
            epoch: state.epoch(),
        };
        let known = self.backups_of(repository, state).await?;
        // The last letter of a label is the backup's type.
        let describe = |backup: &Manifest| match backup.id.chars().last() {
            Some('F') => (BackupType::Full, backup.began_unix_ms),
            Some('D') => (BackupType::Differential, backup.began_unix_ms),
            _ => (BackupType::Incremental, backup.began_unix_ms),
        };
        let earlier: Vec<_> = known.iter().map(describe).collect();
        let kind = policy::choose(
            &state.settings.recovery,
            requested,
            &earlier,
            now_signed_ms(),
        );
        stanza.back_up(&server, kind).await?;
        let mut backups = self.backups_of(repository, state).await?;
        backups.retain(|backup| known.iter().all(|known| known.id != backup.id));
        backups.pop().ok_or(BackupError::NotListed)
    }

    async fn take_native(
        &self,
        repository: &Repository,
        database: u64,
        by: &str,
        state: &ClusterState,
        requested: RequestedBackupType,
    ) -> Result<Manifest, BackupError> {
        let stored = match self.interrupted(repository, database, state, requested) {
            Some(upload) => {
                let (id, bytes) = (&upload.manifest.id, upload.stored_bytes());
                tracing::info!(id, by, bytes, "resuming an interrupted base backup");
                self.store(repository, upload).await
            }
            None => {
                let began_unix_ms = now_signed_ms();
                let id = manifest::id_of(began_unix_ms, &self.me, rand::random());
                tracing::info!(id, by, "base backup started");
                let id_and_start = (id, began_unix_ms);
                self.copy_and_store(repository, database, id_and_start, state, requested)
                    .await
            }
        };
        match &stored {
            Err(error)
                if chunks::abandoned_for(&self.postgres.state_dir().join(SPOOL)).is_some() =>
            {
                tracing::warn!(
                    why = error_chain(error),
                    "could not upload the backup; keeping the copy for an hour so that the \
                     next backup can resume it"
                );
                self.runtime.spawn(self.clone().clear_spool_when_expired());
            }
            Ok(_) | Err(_) => self.clear_spool().await,
        }
        stored
    }

    async fn copy_and_store(
        &self,
        repository: &Repository,
        database: u64,
        (id, began_unix_ms): (String, i64),
        state: &ClusterState,
        requested: RequestedBackupType,
    ) -> Result<Manifest, BackupError> {
        let manifest = Manifest {
            format: 0,
            id,
            database,
            major: self.postgres.major().0,
            member: self.me.clone(),
            epoch: state.epoch(),
            timeline: TimelineId::FIRST,
            start: Lsn::ZERO,
            end: Lsn::ZERO,
            began_unix_ms,
            ended_unix_ms: 0,
            key: None,
            packed: None,
            findings: Vec::new(),
            extent: Extent::Full,
            files: Vec::new(),
        };
        let postgres = self.postgres.clone();
        let bytes = tokio::task::spawn_blocking(move || postgres.data().bytes()).await;
        let bytes = bytes.unwrap_or(0);
        let mut upload = BackupUpload::begin(repository, manifest.clone(), bytes).await?;
        self.set_progress(Some((upload.counter(), bytes)));
        let spool = self.postgres.state_dir().join(SPOOL);
        let captured = Box::pin(self.capture(repository, &mut upload, state, requested)).await;
        if captured.is_err() {
            parent::remove_index(self.index_dir(repository, &manifest.id)).await;
        }
        let (mut manifest, files) = captured.map_err(BackupError::Capture)?;
        // Rounded up, so that the completion time is never too early.
        manifest.ended_unix_ms = now_signed_ms() + 1;
        upload.describe(manifest, &files, &spool);
        self.store(repository, upload).await
    }

    /// An interrupted backup that can be resumed. One from another epoch cannot, because its WAL
    /// may belong to an abandoned timeline.
    fn interrupted(
        &self,
        repository: &Repository,
        database: u64,
        state: &ClusterState,
        requested: RequestedBackupType,
    ) -> Option<BackupUpload> {
        let spool = self.postgres.state_dir().join(SPOOL);
        if chunks::abandoned_for(&spool)? > RESUME_WINDOW {
            return None;
        }
        let upload = chunks::interrupted_upload(repository, &spool)?;
        let is_wanted = match BackupType::of_chain(upload.manifest.builds_on()) {
            BackupType::Full => true,
            BackupType::Differential => requested != RequestedBackupType::Full,
            BackupType::Incremental => {
                matches!(
                    requested,
                    RequestedBackupType::Auto | RequestedBackupType::Incremental
                )
            }
        };
        let is_same =
            (upload.manifest.database, upload.manifest.epoch) == (database, state.epoch());
        (is_same && is_wanted).then_some(upload)
    }

    /// Cleans up what an earlier daemon left in the spool.
    pub(crate) async fn clear_left_over(self) {
        let guard = self.backup_lock.clone().lock_owned().await;
        self.postgres.state_dir().kill_leftover_backup(SPOOL);
        if chunks::abandoned_for(&self.postgres.state_dir().join(SPOOL)).is_none() {
            self.clear_spool().await;
        }
        drop(guard);
        self.clear_spool_when_expired().await;
    }

    /// Removes an interrupted backup once it has expired.
    async fn clear_spool_when_expired(self) {
        let spool = self.postgres.state_dir().join(SPOOL);
        while let Some(age) = chunks::abandoned_for(&spool) {
            let until_expiry = RESUME_WINDOW.saturating_sub(age);
            tokio::time::sleep(until_expiry.max(Duration::from_secs(60))).await;
            let is_expired = chunks::abandoned_for(&spool).is_some_and(|age| age >= RESUME_WINDOW);
            if is_expired && let Ok(_guard) = self.backup_lock.try_lock() {
                self.clear_spool().await;
            }
        }
    }

    pub(crate) async fn clear_spool(&self) {
        let spool = self.postgres.state_dir().join(SPOOL);
        let removed = tokio::task::spawn_blocking(move || std::fs::remove_dir_all(spool)).await;
        if let Ok(Err(error)) = removed
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "could not remove the backup spool directory");
        }
    }

    async fn store(
        &self,
        repository: &Repository,
        upload: BackupUpload,
    ) -> Result<Manifest, BackupError> {
        let spool = self.postgres.state_dir().join(SPOOL);
        self.set_progress(Some((upload.counter(), upload.bytes())));
        let stored = upload.store(repository, &spool).await?;
        self.require_parent(&stored).await?;
        self.prune_indexes(repository, &stored).await;
        Ok(stored)
    }
}

#[async_trait]
impl BackupControl for Backups {
    async fn create(
        &self,
        by: &str,
        requested: RequestedBackupType,
    ) -> Result<Manifest, BackupError> {
        let take = self.clone().take(by.to_owned(), requested);
        let taken = self.runtime.spawn(take).await;
        taken.unwrap_or_else(|error| Err(error.into()))
    }

    fn jobs(&self) -> &watch::Sender<Vec<ManualJob>> {
        &self.jobs
    }

    fn progress(&self) -> Option<BackupProgress> {
        let meter = self.meter.lock().unwrap_or_else(PoisonError::into_inner);
        meter.as_ref().map(|(stored, total)| BackupProgress {
            stored_bytes: stored.load(Ordering::Relaxed),
            total_bytes: *total,
        })
    }

    fn required_member(&self) -> Option<MemberName> {
        let status = self.status.borrow();
        let epoch_state = status.state.granted().filter(|epoch| epoch.is_activated)?;
        pgbackrest::is_stanza_location(self.verifier.location()).then(|| epoch_state.holder.clone())
    }

    async fn list(&self) -> Listed {
        let verifier = Arc::clone(&self.verifier);
        let read = async move {
            let repository = verifier.reader().await?;
            Ok::<_, BackupError>(
                cluster_backup::storage::usability::survey(&repository, None).await?,
            )
        };
        let read = self.runtime.spawn(read).await;
        let read = read.unwrap_or_else(|error| Err(error.into()));
        let repository = self.verifier.location().to_owned();
        match read {
            Ok(listed) => Listed {
                repository,
                backups: listed.backups.iter().map(Manifest::entry).collect(),
                conditions: listed.conditions,
                read_error: None,
            },
            Err(error) => Listed {
                repository,
                backups: self.status.borrow().state.catalogue.clone(),
                conditions: Default::default(),
                read_error: Some(error_chain(&error)),
            },
        }
    }
}
