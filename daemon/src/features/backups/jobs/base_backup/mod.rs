//! Takes and stores base backups of this member's server, and lists the repository.

mod worker;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::storage::chain::BackupType;
use cluster_backup::storage::pgbackrest;
use cluster_backup::storage::pgbackrest::{Server, Stanza};
use cluster_backup::storage::{manifest, usability};
use cluster_backup::take::messages::{Cause, Request, Stored};
use cluster_backup::take::policy::RequestedBackupType;
use cluster_backup::take::{interrupted_at, policy};
use cluster_backup::{Manifest, Repository};
use cluster_core::base::progress::Progress;
use cluster_core::features::backups::runner::CopyJob;
use cluster_core::features::backups::state::job::ManualJob;
use cluster_core::features::backups::state::run::FailedBackup;
use cluster_core::{CataloguedBackup, ClusterState, MemberName, PostgresStatus, RunKind};
use cluster_host::clock::{now_signed_ms, now_unix_ms};
use cluster_host::error_chain;
use cluster_host::formats::Formats;
use cluster_postgres::Postgres;
use clusterd_guard::sys::without_inherited_priority;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};

use super::catalog::CatalogUpdates;
use crate::features::backups::error::BackupError;
use crate::features::backups::identity::RepositoryVerifier;
use crate::features::backups::source;
use crate::reconcile::local_status::LocalStatus;
use worker::Worker;

/// In the state directory: the block indexes, and the record of an unfinished backup.
const CACHE: &str = "backup-previous";
/// For failures that another attempt can overcome at once.
const MAX_RETRIES: u32 = 3;

/// How long a retry waits for the end of a switchover, failover or restart.
const SETTLE_LIMIT: Duration = Duration::from_secs(300);
const SETTLE_INTERVAL: Duration = Duration::from_millis(250);

/// The result of listing backups.
#[derive(Clone, Debug)]
pub struct ListedBackups {
    /// The location of the repository.
    pub repository: String,
    /// The backups, oldest first.
    pub backups: Vec<CataloguedBackup>,
    /// Their conditions, if the repository could be read.
    pub conditions: cluster_backup::storage::usability::Conditions,
    /// The stored sizes, if they are known.
    pub sizes: Option<cluster_backup::storage::sizes::StoredSizes>,
    /// Set if the repository could not be read; `backups` then comes from the replicated catalog.
    pub read_error: Option<String>,
}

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
    /// Path of `clusterd-backup`.
    pub binary: PathBuf,
    /// Progress of the running backup, unless pgBackRest takes it.
    pub progress: watch::Sender<Option<Progress>>,
    /// A change cancels the running backup, which holds the only receiver.
    pub cancelled_by: watch::Sender<String>,
    /// Set if the latest backup failed.
    pub failure: watch::Sender<Option<FailedBackup>>,
    /// The manual jobs in this member's report.
    pub jobs: watch::Sender<Vec<ManualJob>>,
}

impl Backups {
    /// The backup that an earlier daemon process left unfinished.
    pub(crate) fn interrupted(postgres: &Postgres) -> Option<FailedBackup> {
        Some(FailedBackup {
            at_unix_ms: interrupted_at(&postgres.state_dir().join(CACHE))?,
            is_resumable: true,
        })
    }

    async fn take(self, by: String, requested: RequestedBackupType) -> Result<Stored, BackupError> {
        let _guard = source::lock(&self.backup_lock, &self.status)
            .await
            .ok_or_else(|| BackupError::Busy(self.me.clone()))?;
        let result = Box::pin(self.take_locked(&by, requested)).await;
        let has_advanced = self
            .progress
            .send_replace(None)
            .is_some_and(|it| it.bytes > 0);
        self.failure
            .send_replace(result.as_ref().err().map(|error| FailedBackup {
                at_unix_ms: now_unix_ms(),
                is_resumable: has_advanced && error.is_interruption(),
            }));
        let stored = result.inspect_err(|error| {
            tracing::warn!(by, why = error_chain(error), "base backup did not finish");
        })?;
        let entry = &stored.entry;
        self.catalog_updates.stored(entry.clone());
        tracing::info!(id = entry.id, by, end = %entry.end, kind = entry.kind, "base backup stored");
        Ok(stored)
    }

    async fn take_locked(
        &self,
        by: &str,
        requested: RequestedBackupType,
    ) -> Result<Stored, BackupError> {
        let state = Arc::clone(&self.status.borrow().state);
        let database = state
            .system_identifier
            .ok_or(BackupError::NotBootstrapped)?;
        // Check before anything is copied.
        Formats::of(self.postgres.major().0)?;
        self.postgres.volumes().require_all().await?;
        let findings =
            source::findings(&self.postgres, &self.status, CopyJob::Run(RunKind::Backup)).await?;
        self.require_database(database)?;
        let repository = Box::pin(self.verifier.repository_for(database)).await?;
        tracing::info!(by, "base backup started");
        if let Some(stanza) = repository.stanza() {
            let taken = self
                .take_with_pgbackrest(stanza, &repository, &state, requested)
                .await;
            let taken = taken.inspect_err(|error| {
                self.postgres
                    .scrubber()
                    .report_backup_error(&error_chain(error))
            })?;
            return Ok(Stored {
                findings,
                ..taken.into()
            });
        }
        let request = Request {
            repository: self.verifier.location().to_owned(),
            repository_id: self.verifier.await_verified().await?,
            writer: self.verifier.writer.options.clone(),
            reader: self.verifier.reader.options.clone(),
            cache: self.postgres.state_dir().join(CACHE),
            data: self.postgres.options().data_dir.clone(),
            id: String::new(),
            database,
            major: self.postgres.major().0,
            member: self.me.clone(),
            epoch: state.epoch(),
            findings,
            requested,
            settings: state.settings.recovery.clone(),
            catalog: state.catalogue.clone(),
            may_resume: true,
            full_because: None,
        };
        self.take_native(request).await
    }

    /// Fails unless both the cluster and this member have `database`.
    fn require_database(&self, database: u64) -> Result<(), BackupError> {
        let status = self.status.borrow();
        let mut known = [status.state.system_identifier, status.own.system_identifier]
            .into_iter()
            .flatten();
        if known.any(|known| known != database) {
            return Err(BackupError::OtherDatabase);
        }
        Ok(())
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
        let taken = stanza
            .back_up(&server, kind, without_inherited_priority)
            .await;
        taken.map_err(BackupError::PgBackRest)?;
        let mut backups = self.backups_of(repository, state).await?;
        backups.retain(|backup| known.iter().all(|known| known.id != backup.id));
        backups.pop().ok_or(BackupError::NotListed)
    }

    /// This cluster's backups in a stanza, oldest first.
    async fn backups_of(
        &self,
        repository: &Repository,
        state: &ClusterState,
    ) -> Result<Vec<Manifest>, BackupError> {
        let mut backups = usability::survey(repository, None).await?.backups;
        backups.retain(|backup| Some(backup.database) == state.system_identifier);
        Ok(backups)
    }

    /// Waits until the server runs in a role that is not about to change.
    async fn await_settled(&self) {
        loop {
            // The published status may be from before the change.
            let has_role = match Box::pin(self.postgres.observe()).await {
                PostgresStatus::Primary(primary) => primary.is_open,
                PostgresStatus::Standby(standby) => standby.follows.is_some(),
                _ => false,
            };
            if has_role && self.status.borrow().state.moving_request().is_none() {
                return;
            }
            tokio::time::sleep(SETTLE_INTERVAL).await;
        }
    }

    /// Each attempt has its own process and backup mode, and continues the one before it.
    async fn take_native(&self, mut request: Request) -> Result<Stored, BackupError> {
        let mut cancelled = self.cancelled_by.subscribe();
        self.progress.send_replace(Some(Progress::default()));
        let mut retries = 0;
        let was_running = matches!(
            self.status.borrow().own.postgres,
            PostgresStatus::Primary(_) | PostgresStatus::Standby(_)
        );
        loop {
            self.require_database(request.database)?;
            request.id = manifest::id_of(now_signed_ms(), &self.me, rand::random());
            request.epoch = self.status.borrow().state.epoch();
            let mut worker = Worker::spawn(&self.binary)?;
            let result = tokio::select! {
                result = worker.run(&request, &self.postgres, &self.progress) => result,
                _ = cancelled.changed() => Err(BackupError::Cancelled(self.cancelled_by.borrow().clone())),
            };
            worker.stop().await;
            let Err(BackupError::Capture(failure)) = &result else {
                return result;
            };
            let why = &failure.message;
            match failure.cause {
                Cause::UnreadableData => {
                    self.postgres.scrubber().report_unreadable_data(why);
                    return result;
                }
                Cause::Interrupted | Cause::Other => return result,
                // A long backup may outlive many short-lived credentials.
                Cause::CredentialsRenewed => continue,
                _ if retries == MAX_RETRIES => return result,
                Cause::ServerChanged if !was_running => return result,
                Cause::ServerChanged => tokio::select! {
                    () = self.await_settled() => {}
                    () = tokio::time::sleep(SETTLE_LIMIT) => return result,
                    _ = cancelled.changed() => return Err(BackupError::Cancelled(self.cancelled_by.borrow().clone())),
                },
                Cause::NotResumable => request.may_resume = false,
                Cause::BadParent => {
                    (request.may_resume, request.full_because) = (false, Some(why.clone()))
                }
            }
            retries += 1;
            tracing::warn!(why, "retrying the base backup");
        }
    }

    /// Takes a backup and returns once its manifest is stored in the repository.
    pub async fn create(
        &self,
        by: &str,
        requested: RequestedBackupType,
    ) -> Result<Stored, BackupError> {
        let take = self.clone().take(by.to_owned(), requested);
        let taken = self.runtime.spawn(take).await;
        taken.unwrap_or_else(|error| Err(error.into()))
    }

    /// Stops the running backup. Returns false if there is none that can be cancelled.
    pub async fn cancel(&self, by: &str) -> bool {
        let is_running = self.cancelled_by.send(by.to_owned()).is_ok();
        self.cancelled_by.closed().await;
        is_running
    }

    /// Returns the progress of the running backup.
    pub fn progress(&self) -> Option<Progress> {
        *self.progress.borrow()
    }

    /// Returns the member that must take the backup, if only one currently can.
    pub fn required_member(&self) -> Option<MemberName> {
        let status = self.status.borrow();
        let epoch_state = status.state.granted().filter(|epoch| epoch.is_activated)?;
        pgbackrest::is_stanza_location(self.verifier.location()).then(|| epoch_state.holder.clone())
    }

    /// Lists the backups in the repository.
    pub async fn list(&self) -> ListedBackups {
        let (verifier, binary) = (Arc::clone(&self.verifier), self.binary.clone());
        let read = async move { verifier.catalog(&binary, None).await };
        let read = self.runtime.spawn(read).await;
        let read = read.unwrap_or_else(|error| Err(error.into()));
        let repository = self.verifier.location().to_owned();
        match read {
            Ok((backups, conditions, sizes)) => ListedBackups {
                sizes,
                repository,
                backups,
                conditions,
                read_error: None,
            },
            Err(error) => ListedBackups {
                repository,
                backups: self.status.borrow().state.catalogue.clone(),
                conditions: Default::default(),
                sizes: None,
                read_error: Some(error_chain(&*error)),
            },
        }
    }
}
