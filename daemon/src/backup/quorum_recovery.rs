//! The repository's part in a quorum recovery: the end of its WAL archive, the WAL that a survivor
//! lacks, and the marker that stops an earlier Raft generation from pruning.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cluster_backup::format::lineage::{Segment, SegmentSize};
use cluster_backup::format::names::{self, WalName};
use cluster_backup::storage::identity;
use cluster_backup::wal::archive::timeline_of;
use cluster_backup::wal::wal_reader::{Segments, end_of_wal};
use cluster_backup::wal::{self, partial};
use cluster_backup::{Options, Repository};
use cluster_core::decide::quorum_recovery::ArchiveState;
use cluster_core::model::site::WalEnd;
use cluster_core::model::{ClusterState, Lsn};

use super::identity::RepositoryVerifier;
use super::require_own_repository;
use crate::postgres::Postgres;

const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Allows for a survivor that is many gigabytes behind the archive.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3600);
const STOP_BUDGET: Duration = Duration::from_secs(60);

/// A member's repository, reopened for each operation.
#[derive(Clone)]
pub struct RecoveryArchive {
    /// The location of the repository.
    pub location: String,
    /// Options for writing to it.
    pub write_options: Options,
    /// Options for reading from it.
    pub read_options: Options,
    /// Where a downloaded segment is examined.
    pub scratch: PathBuf,
}

impl RecoveryArchive {
    /// The system identifier under which this cluster archives here, if it does.
    fn database(&self, state: &ClusterState) -> Option<u64> {
        let is_own = require_own_repository(state, &self.location).is_ok();
        state.system_identifier.filter(|_| is_own)
    }

    /// Reads the end of the archive's newest timeline.
    pub async fn inspect(&self, state: &ClusterState) -> ArchiveState {
        let is_archiving = state.settings.standby_cluster.is_none();
        let Some(database) = self.database(state).filter(|_| is_archiving) else {
            return ArchiveState::Absent;
        };
        let scratch = self.scratch.clone();
        let read = move |repository: Repository| async move {
            let scratch = tempfile::tempdir_in(scratch)?;
            archive_end(&repository, database, scratch.path()).await
        };
        match self.run(&self.read_options, READ_TIMEOUT, read).await {
            Ok(Some(end)) => ArchiveState::Ends(end),
            Ok(None) => ArchiveState::Absent,
            Err(error) => ArchiveState::Unreadable(format!("{error:#}")),
        }
    }

    /// Records the generation of the latest recovery in the repository.
    ///
    /// # Errors
    /// The repository cannot be written.
    pub async fn mark_generation(&self, state: &ClusterState) -> Result<()> {
        let (Some(_), Some(name)) = (self.database(state), own_marker(state)) else {
            return Ok(());
        };
        let write = move |repository: Repository| async move {
            if repository.stanza().is_none() {
                repository.put_new(&name, "{}".into()).await?;
            }
            anyhow::Ok(())
        };
        self.run(&self.write_options, READ_TIMEOUT, write).await
    }

    /// Stops PostgreSQL and extends its `pg_wal` towards `until`. The next start replays that WAL.
    ///
    /// # Errors
    /// The server is not on that timeline, or the WAL cannot be fetched. No local WAL is lost.
    pub async fn fetch_wal(&self, postgres: &Postgres, until: WalEnd) -> Result<()> {
        postgres.stop_budgeted(STOP_BUDGET).await?;
        let control = postgres.control_data().await?;
        let fork = postgres.fork_of(until.timeline)?;
        let from = control.redo.max(fork.unwrap_or(Lsn::ZERO));
        let end = postgres.end_of_wal_on_disk(from, until.timeline).await?;
        if end >= until.lsn {
            return Ok(());
        }
        tracing::info!(%end, %until, "fetching the archived WAL that this member lacks");
        let local = Segments {
            directory: postgres.wal_directory(),
            timeline: until.timeline,
            size: control.wal_segment_bytes,
        };
        let database = control.system_identifier;
        let fetch = move |repository: Repository| async move {
            // Inside `pg_wal`, so that a segment can be renamed into place.
            let scratch = local.directory.join("clusterd-fetching");
            fs::create_dir_all(&scratch)?;
            let fetched = extend(&repository, database, &local, end, &scratch).await;
            fs::remove_dir_all(&scratch)?;
            fetched
        };
        self.run(&self.read_options, FETCH_TIMEOUT, fetch).await
    }

    /// Runs `work` on its own thread, because both the repository and the local disk may block.
    async fn run<T, F>(
        &self,
        options: &Options,
        limit: Duration,
        work: impl FnOnce(Repository) -> F + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + 'static,
    {
        let (location, options) = (self.location.clone(), options.clone());
        let task = tokio::task::spawn_blocking(move || -> Result<T> {
            let repository = Repository::open_with(&location, options)?;
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let working = Box::pin(async {
                // A directory that is not mounted must be neither read as empty nor written to.
                if location.starts_with('/') {
                    identity::require_present(&repository).await?;
                }
                work(repository).await
            });
            let result = runtime.block_on(async { tokio::time::timeout(limit, working).await });
            runtime.shutdown_background();
            result.context("the repository did not respond in time")?
        });
        task.await?
    }
}

async fn archive_end(
    repository: &Repository,
    database: u64,
    scratch: &Path,
) -> Result<Option<WalEnd>> {
    let mut objects = repository.list(&names::wal(database)).await?;
    if repository.stanza().is_none() {
        objects.extend(partial::list(repository, database).await?);
    }
    let files = objects.iter().filter_map(|name| partial::segment_of(name));
    let Some(last) = files.filter(WalName::is_segment).max() else {
        return Ok(None);
    };
    let path = scratch.join(last.as_str());
    let is_found = partial::fetch(repository, database, &last, None, &path).await?;
    let invalid = || format!("WAL segment {} is incomplete or invalid", last.as_str());
    anyhow::ensure!(is_found, invalid());
    let size = SegmentSize::new(fs::metadata(&path)?.len()).with_context(invalid)?;
    let begin = size.begin(size.segment(&last).with_context(invalid)?.number);
    let timeline = timeline_of(&last).with_context(invalid)?;
    let segments = Segments {
        directory: scratch.to_owned(),
        timeline,
        size: size.bytes(),
    };
    let lsn = end_of_wal(&segments, begin)?.unwrap_or(begin);
    Ok(Some(WalEnd { timeline, lsn }))
}

/// Installs the archived segments from the one that contains `end`, up to the first that is missing
/// or incomplete.
async fn extend(
    repository: &Repository,
    database: u64,
    local: &Segments,
    end: Lsn,
    scratch: &Path,
) -> Result<()> {
    let size = SegmentSize::new(local.size).context("invalid WAL segment size")?;
    let timeline = local.timeline;
    let fetched = Segments {
        directory: scratch.to_owned(),
        timeline,
        size: local.size,
    };
    let mut number = size.number(end);
    loop {
        let begin = size.begin(number);
        let name = WalName::parse(&size.name(Segment { timeline, number }))?;
        let path = fetched.path(begin);
        let is_complete = wal::fetch(repository, database, &name, &path).await?;
        if !is_complete {
            let is_found = partial::fetch(repository, database, &name, None, &path).await?;
            // The archived part of a segment may be shorter than the local one.
            if !is_found || (begin < end && end_of_wal(&fetched, begin)? <= Some(end)) {
                return Ok(());
            }
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        fs::rename(&path, local.path(begin))?;
        fs::File::open(&local.directory)?.sync_all()?;
        if !is_complete {
            return Ok(());
        }
        number += 1;
    }
}

fn marker_folder(state: &ClusterState) -> Option<String> {
    let (database, cluster) = (state.system_identifier?, &state.identity.as_ref()?.id);
    Some(format!("{database}/generation/{cluster}"))
}

/// The names of the markers sort by generation.
fn own_marker(state: &ClusterState) -> Option<String> {
    let generation = state.quorum_recovery.as_ref()?.generation.0;
    Some(format!("{}/{generation:016x}.json", marker_folder(state)?))
}

/// Fails if the repository has the marker of a later Raft generation than that of `state`. Also
/// writes this generation's marker, in case the repository was unavailable during the recovery.
pub(super) async fn require_latest_generation(
    verifier: &RepositoryVerifier,
    state: &ClusterState,
) -> Result<()> {
    let Some(folder) = marker_folder(state) else {
        return Ok(());
    };
    let reader = verifier.reader.repository().await?;
    if reader.stanza().is_some() {
        return Ok(());
    }
    let newest = match reader.list(&folder).await {
        // Only `prune` itself may have credentials that can list the repository.
        Err(error) if error.is_denied() => return Ok(()),
        listed => listed?.pop(),
    };
    let own = own_marker(state);
    if newest > own {
        bail!("the repository belongs to a later generation of this cluster; nothing was pruned");
    }
    if let Some(own) = own.filter(|own| newest.as_ref() != Some(own)) {
        let writer = verifier.repository().await?;
        writer.put_new(&own, "{}".into()).await?;
    }
    Ok(())
}
