//! Reads what a WAL archive holds, for every survey of surviving WAL. Fetches the WAL that a survivor
//! lacks, and after a quorum recovery stops earlier Raft generations from deleting.

mod deadline;
pub(crate) mod fetch;
mod inspect;
mod source;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use cluster_backup::format::generation::ClusterGeneration;
use cluster_backup::storage::{identity, owner};
use cluster_backup::{Options, Repository};
use cluster_core::features::quorum_recovery::survey::Finding;
use cluster_core::features::quorum_recovery::survey::archive::{ArchiveContents, ArchiveState};
use cluster_core::{ClusterState, Ledger, TimelineId, WalEnd};
use cluster_postgres::Postgres;

use deadline::{ANSWER_VALIDITY, Deadline};
use source::{Source, Store};

const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a forced failover waits for the first answer of an archive that may have been lost with the
/// primary.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a fetch waits for each file. A forced failover fails earlier, instead of discarding WAL.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3600);
const STOP_BUDGET: Duration = Duration::from_secs(60);

/// Where a member archives WAL.
#[derive(Clone)]
pub enum ArchiveLocation {
    /// The `[backup]` repository. It has everything that an external archiver has.
    Repository {
        /// Its path or URL.
        location: String,
        /// Options for writing to it.
        write_options: Box<Options>,
        /// Options for reading from it.
        read_options: Box<Options>,
    },
    /// The operator's `archive_command`.
    External {
        /// A standby's `restore_command`, without the timeline and the file.
        restore_command: Option<String>,
        /// The directory that it runs in.
        data_dir: PathBuf,
    },
}

/// A WAL archive, reopened for each operation.
#[derive(Clone)]
pub struct WalArchive {
    /// The archive.
    pub location: ArchiveLocation,
    /// Where a downloaded segment is examined.
    pub scratch: PathBuf,
}

impl WalArchive {
    /// How far the archive continues the WAL that ends at `own`. Gives up on one that is silent.
    pub async fn end(
        &self,
        postgres: &Postgres,
        state: &ClusterState,
        own: WalEnd,
        segment_bytes: u64,
    ) -> Finding {
        let deadline = Deadline::on_silence(FIRST_ANSWER_TIMEOUT, READ_TIMEOUT, postgres);
        let reading = self.inspect_within(state, Some((own, segment_bytes)), deadline.clone());
        // The reading thread cannot enforce the deadline while a mount blocks it.
        match deadline.limit(Box::pin(reading)).await {
            Ok((found, contents)) => Finding::of_archive(state, &found, &contents),
            Err(error) => Finding::Unknown(error.to_string()),
        }
    }

    /// Reads what the archive holds from `own` on, which is a position in this member's WAL and its
    /// WAL segment size.
    pub async fn inspect(
        &self,
        state: &ClusterState,
        own: Option<(WalEnd, u64)>,
    ) -> (ArchiveState, ArchiveContents) {
        self.inspect_within(state, own, Deadline::fixed(READ_TIMEOUT))
            .await
    }

    async fn inspect_within(
        &self,
        state: &ClusterState,
        own: Option<(WalEnd, u64)>,
        deadline: Deadline,
    ) -> (ArchiveState, ArchiveContents) {
        let is_archiving = state.settings.standby_cluster.is_none();
        let (Some(database), Some(identity), true) =
            (state.system_identifier, &state.identity, is_archiving)
        else {
            return (ArchiveState::Absent, ArchiveContents::default());
        };
        let (cluster, ledger) = (identity.id.0.clone(), state.ledger.clone());
        self.read(database, cluster, ledger, own, deadline).await
    }

    /// Reads the archive of the cluster that this standby cluster follows.
    pub async fn inspect_upstream(&self, database: u64, limit: Duration) -> ArchiveState {
        // Only the end counts, so no older timeline is read and no fork is traced.
        let ledger = Ledger {
            base: TimelineId(u32::MAX),
            entries: Vec::new(),
        };
        self.read(
            database,
            String::new(),
            ledger,
            None,
            Deadline::fixed(limit),
        )
        .await
        .0
    }

    async fn read(
        &self,
        database: u64,
        cluster: String,
        ledger: Ledger,
        own: Option<(WalEnd, u64)>,
        deadline: Deadline,
    ) -> (ArchiveState, ArchiveContents) {
        let scratch = self.scratch.clone();
        let read = move |source: Source| async move {
            if let Store::Repository(repository, _) = &source.store
                && !cluster.is_empty()
                && !owner::has_belonged_to(repository, database, &cluster).await?
            {
                return Ok(ArchiveContents::default());
            }
            let scratch = tempfile::tempdir_in(scratch)?;
            let inspection = inspect::Inspection {
                source: &source,
                cluster: &cluster,
                ledger: &ledger,
                own,
                scratch: scratch.path(),
            };
            inspection.read().await
        };
        match self.run(database, false, deadline, read).await {
            Ok(contents) => {
                let end = contents.end();
                (
                    end.map_or(ArchiveState::Absent, ArchiveState::Ends),
                    contents,
                )
            }
            Err(error) => (
                ArchiveState::Unreadable(format!("{error:#}")),
                ArchiveContents::default(),
            ),
        }
    }

    /// Records the generation of the latest recovery in the repository.
    ///
    /// # Errors
    /// The repository cannot be written.
    pub async fn mark_generation(&self, state: &ClusterState) -> Result<()> {
        let is_repository = matches!(self.location, ArchiveLocation::Repository { .. });
        let generation = ClusterGeneration::of(state).filter(|_| state.quorum_recovery.is_some());
        let (Some(database), Some(generation), true) =
            (state.system_identifier, generation, is_repository)
        else {
            return Ok(());
        };
        let write = move |source: Source| async move {
            if let Store::Repository(repository, _) = &source.store
                && may_mark(repository, database, &generation).await
            {
                repository.mark_generation(database, &generation).await?;
            }
            anyhow::Ok(())
        };
        self.run(database, true, Deadline::fixed(READ_TIMEOUT), write)
            .await
    }

    /// Stops PostgreSQL and extends its `pg_wal` towards `until`. The next start replays that WAL.
    ///
    /// # Errors
    /// The server has diverged from that history, or the WAL cannot be fetched. No local WAL is lost.
    pub async fn fetch_wal(
        &self,
        postgres: &Postgres,
        ledger: &Ledger,
        until: WalEnd,
    ) -> Result<()> {
        postgres.stop_budgeted(STOP_BUDGET).await?;
        postgres.note_progress(ANSWER_VALIDITY);
        let control = postgres.control().read().await?;
        let ancestry = ledger.ancestry(until.timeline);
        let Some(missing) = fetch::missing_wal(postgres, &control, &ancestry, until).await? else {
            return Ok(());
        };
        tracing::info!(%until, "fetching the archived WAL that this member lacks");
        let fetch = move |source: Source| async move { missing.fetch(&source).await };
        let deadline = Deadline::on_silence(FETCH_TIMEOUT, FETCH_TIMEOUT, postgres);
        self.run(control.system_identifier, false, deadline, fetch)
            .await
    }

    /// Runs `work` on its own thread, because both the archive and the local disk may block.
    async fn run<T, F>(
        &self,
        database: u64,
        is_writing: bool,
        deadline: Deadline,
        work: impl FnOnce(Source) -> F + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + 'static,
    {
        let location = self.location.clone();
        let task = tokio::task::spawn_blocking(move || -> Result<T> {
            let source = Source {
                store: open(location, database, is_writing)?,
                deadline: deadline.clone(),
            };
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let working = Box::pin(async {
                // A directory that is not mounted must be neither read as empty nor written to.
                if let Store::Repository(repository, _) = &source.store
                    && repository.location().starts_with('/')
                {
                    identity::require_present(repository).await?;
                }
                Box::pin(work(source)).await
            });
            let result = runtime.block_on(deadline.limit(working));
            runtime.shutdown_background();
            result?
        });
        task.await?
    }
}

/// Put-only credentials cannot tell whose repository it is.
async fn may_mark(repository: &Repository, database: u64, own: &ClusterGeneration) -> bool {
    !matches!(
        owner::has_belonged_to(repository, database, &own.cluster).await,
        Ok(false)
    )
}

fn open(location: ArchiveLocation, database: u64, is_writing: bool) -> Result<Store> {
    match location {
        ArchiveLocation::Repository {
            location,
            write_options,
            read_options,
        } => {
            let options = if is_writing {
                write_options
            } else {
                read_options
            };
            let repository = Repository::open_with(&location, *options)?;
            Ok(Store::Repository(Box::new(repository), database))
        }
        ArchiveLocation::External {
            restore_command: Some(command),
            data_dir,
        } => Ok(Store::Command(command, data_dir)),
        ArchiveLocation::External { .. } => {
            bail!("postgres.archive_command is set without a restore_command")
        }
    }
}
