//! Serves `archive_command`: receives a WAL file name on a socket and answers "ok" once the file is
//! in the repository. Files waiting behind it are uploaded concurrently.
//!
//! Archiving requires an epoch: WAL from a server that was never granted one must not reach the
//! repository.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::Epoch;
use cluster_host::error_chain;
use cluster_host::pid_file::{PidFile, ServerStatus};
use clusterd_guard::mutants::{self, Mutant};
use tokio::sync::watch;

use super::backlog::{Backlog, Uploader};
use super::progress::ArchiveProgress;
use super::requests::{self, Request};
use crate::features::backups::error::BackupError;
use crate::features::backups::identity::RepositoryVerifier;
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::local_status::LocalStatus;

const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The task that archives WAL files.
#[derive(Clone)]
pub struct Archiver {
    /// The destination repository.
    pub verifier: Arc<RepositoryVerifier>,
    /// Receives the results.
    pub progress: Arc<ArchiveProgress>,
    /// The socket to listen on.
    pub socket: PathBuf,
    /// `pg_wal`.
    pub directory: PathBuf,
    /// The durable record, which holds the epoch in which the server was promoted.
    pub durable: DurableRecord,
    /// The latest status, which holds the system identifier.
    pub status: watch::Receiver<Arc<LocalStatus>>,
}

impl Archiver {
    /// Runs until `shutdown`; PostgreSQL retries any unanswered request.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        let listener = tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => return,
            listener = requests::listen(&self.socket) => listener,
        };
        let mut backlog = Backlog::new();
        let mut failure = String::new();
        loop {
            let request = tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                request = Request::accept(&listener) => request,
            };
            let outcome = self.push(&request, &mut backlog).await;
            let outcome = outcome.map_err(|error| error_chain(&error));
            let archived = request.name().ok().filter(|_| outcome.is_ok());
            // Under a low bandwidth limit, every attempt may outlast `archive_command`.
            if !request.reply(&outcome).await
                && let Some(name) = archived
            {
                backlog.record_sent(name);
            }
            match outcome {
                Ok(()) => failure.clear(),
                Err(error) => {
                    self.progress.failed(&error);
                    if failure != error {
                        tracing::warn!(error, "could not archive a WAL file");
                    }
                    failure = error;
                }
            }
        }
    }

    async fn push(&self, request: &Request, backlog: &mut Backlog) -> Result<(), BackupError> {
        let name = request.name()?;
        let sender = self.uploader().await?;
        backlog.switch_to(sender.database);
        let mut sending = Box::pin(async {
            if backlog.has_sent(&name).await {
                backlog.upload_ahead_of(&name, &sender);
            } else {
                // The requested file is the first to queue for a job.
                let ahead = async { backlog.upload_ahead_of(&name, &sender) };
                futures_util::future::join(sender.send(&name), ahead)
                    .await
                    .0?;
            }
            Ok::<(), BackupError>(())
        });
        loop {
            // A shutdown, and so a switchover, waits for the archiver.
            sender.repository.lift_limit_if(|| self.is_stopping());
            if let Ok(sent) = tokio::time::timeout(STOP_CHECK_INTERVAL, &mut sending).await {
                sent?;
                break;
            }
        }
        drop(sending);
        backlog.finish_history_of(&name, &sender).await;
        self.progress.archived(&name);
        Ok(())
    }

    fn is_stopping(&self) -> bool {
        let file = PidFile::read(&self.verifier.postgres.options().data_dir)
            .ok()
            .flatten();
        file.is_some_and(|file| file.status == Some(ServerStatus::Stopping))
    }

    async fn uploader(&self) -> Result<Uploader, BackupError> {
        let epoch = self.durable.get().promoted;
        if epoch == Epoch::NONE && !mutants::is_on(Mutant::ArchivesWithoutEpoch) {
            return Err(BackupError::NoEpoch);
        }
        let state = Arc::clone(&self.status.borrow().state);
        let database = state.database_of(epoch);
        let database = database.ok_or(BackupError::UnknownSystemIdentifier)?;
        Ok(Uploader {
            repository: Box::pin(self.verifier.repository_for(database)).await?,
            database,
            epoch,
            directory: self.directory.as_path().into(),
        })
    }
}
