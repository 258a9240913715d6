//! The daemon's life cycle around a quorum recovery.
//!
//! A survivor restarts with its new Raft store and fetches archived WAL before it seals. A member
//! that a recovery has excluded stops PostgreSQL and stays idle, also after a restart.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use cluster_core::cluster::view::DurableState;
use cluster_core::features::quorum_recovery::state::RaftGeneration;
use cluster_core::{ClusterState, MemberName};
use cluster_host::atomic_file;
use cluster_postgres::Postgres;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::from_config::read_options;
use crate::config::Config;
use crate::features::backups::wal_archive::{ArchiveLocation, WalArchive};
use crate::features::quorum_recovery::ops::Recoverer;
use crate::features::quorum_recovery::raft::RaftDirectory;
use crate::fencing::host_clock::now;
use crate::peer::client::Peers;
use crate::raft::ClusterStore;
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::reexec::Reexec;
use crate::sys::timers;

/// How often the members that are not reporting are asked for their generation.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for the reply to reach the caller before the daemon restarts.
const REPLY_GRACE: Duration = Duration::from_millis(300);
const MARK_RETRY_DELAY: Duration = Duration::from_secs(30);
const FETCH_ATTEMPTS: u32 = 3;
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(2);

pub(super) fn raft_directory(config: &Config) -> RaftDirectory {
    RaftDirectory::new(config.state_dir.join("raft"))
}

fn superseded_file(config: &Config) -> PathBuf {
    config.state_dir.join("superseded")
}

fn archive_location(config: &Config) -> Option<ArchiveLocation> {
    if let Some(backup) = &config.backup {
        return Some(ArchiveLocation::Repository {
            location: backup.repository.clone(),
            write_options: Box::new(backup.options.clone()),
            read_options: Box::new(read_options(backup)),
        });
    }
    let postgres = config.postgres.as_ref()?;
    config
        .has_external_archiver
        .then(|| ArchiveLocation::External {
            restore_command: postgres.external_restore_command.clone(),
            data_dir: postgres.data_dir.clone(),
        })
}

pub(super) fn own_archive(config: &Config) -> Option<WalArchive> {
    Some(WalArchive {
        location: archive_location(config)?,
        scratch: config.state_dir.clone(),
    })
}

/// The archive in the repository of the upstream cluster, which is never written.
pub(super) fn upstream_archive(config: &Config) -> Option<WalArchive> {
    let upstream = config.upstream_repository.as_ref()?;
    let options = Box::new(cluster_backup::Options {
        credentials: upstream.credentials.clone(),
        identity: upstream.identity.clone(),
        ..cluster_backup::Options::default()
    });
    Some(WalArchive {
        location: ArchiveLocation::Repository {
            location: upstream.repository.clone(),
            write_options: options.clone(),
            read_options: options,
        },
        scratch: config.state_dir.clone(),
    })
}

pub(super) fn recoverer(
    config: &Config,
    status: watch::Receiver<Arc<LocalStatus>>,
    durable: &DurableRecord,
    reexec: &Reexec,
    peers: Peers,
    postgres: Option<Postgres>,
    io_runtime: &Handle,
) -> Arc<Recoverer> {
    let archive = own_archive(config);
    Arc::new(Recoverer {
        me: config.name.clone(),
        store: OnceLock::new(),
        directory: raft_directory(config),
        status,
        durable: durable.clone(),
        archive,
        peers,
        postgres,
        io_runtime: io_runtime.clone(),
        reexec: reexec.clone(),
        staging: tokio::sync::Mutex::default(),
        restart: tokio::sync::Notify::new(),
    })
}

/// Serves recoveries from `store`, and restarts the daemon once a plan is stored or another
/// generation has excluded this member.
pub(super) fn start(config: &Config, recoverer: &Arc<Recoverer>, store: &ClusterStore) {
    recoverer.store.get_or_init(|| store.clone());
    let state = Arc::clone(&store.state().state);
    if let (Some(archive), Some(_)) = (&recoverer.archive, &state.quorum_recovery) {
        let marking = mark_repository(archive.clone(), Arc::clone(&state));
        recoverer.io_runtime.spawn(marking);
    }
    let (recoverer, store) = (Arc::clone(recoverer), store.clone());
    let file = superseded_file(config);
    tokio::spawn(crate::sys::tasks::essential(
        "quorum recovery",
        async move {
            tokio::select! {
                () = recoverer.restart.notified() => tokio::time::sleep(REPLY_GRACE).await,
                generation = Box::pin(superseded_by(&recoverer, &store)) => {
                    let text = format!("{generation}\n");
                    let writing = tokio::task::spawn_blocking(move || {
                        atomic_file::replace(&file, text.as_bytes(), atomic_file::Options::default())
                    });
                    // The kill must not wait for the disk. If either step fails, the next process
                    // repeats it.
                    let _ = kill(recoverer.postgres.clone(), &recoverer.io_runtime).await;
                    if let Ok(Err(error)) = writing.await {
                        tracing::error!(%error, "could not record that this member was excluded");
                    }
                }
            }
            recoverer.reexec.exec_or_exit().await;
        },
    ));
}

/// Resolves when a member that is not reporting turns out to be in a generation without this one.
async fn superseded_by(recoverer: &Recoverer, store: &ClusterStore) -> RaftGeneration {
    loop {
        let status = Arc::clone(&recoverer.status.borrow());
        let since_merged = now().since(status.merged_at);
        let is_silent = move |name: &MemberName| {
            let seen = status.reports.get(name);
            seen.is_none_or(|seen| seen.age + since_merged > status.times.lease)
        };
        if let Some(generation) = store.excluded_by(is_silent).await {
            return generation;
        }
        timers::sleep(CHECK_INTERVAL).await;
    }
}

/// Marks the repository with the generation of the latest recovery, as soon as it can be written.
async fn mark_repository(archive: WalArchive, state: Arc<ClusterState>) {
    while let Err(error) = archive.mark_generation(&state).await {
        let error = format!("{error:#}");
        tracing::warn!(
            error,
            "could not record the new generation in the repository; will retry"
        );
        tokio::time::sleep(MARK_RETRY_DELAY).await;
    }
}

async fn kill(postgres: Option<Postgres>, io_runtime: &Handle) -> anyhow::Result<()> {
    if let Some(postgres) = postgres {
        let killing = async move { postgres.kill("excluded by a quorum recovery").await };
        io_runtime.spawn(killing).await??;
    }
    Ok(())
}

/// If a recovery has excluded this member, stops PostgreSQL, says how to rejoin and returns true.
pub(super) async fn stop_if_superseded(
    config: &Config,
    postgres: Option<Postgres>,
    io_runtime: &Handle,
) -> anyhow::Result<bool> {
    let file = superseded_file(config);
    let exists = file.try_exists();
    if !exists.with_context(|| format!("could not read {}", file.display()))? {
        return Ok(false);
    }
    kill(postgres, io_runtime).await?;
    tracing::error!(
        reason = "superseded",
        "the cluster was recovered without this member; PostgreSQL stays stopped and its data is \
         kept. To rejoin, stop clusterd and clusterd-guard, run `clusterd --forget-cluster`, move \
         the data directory away, start both, and run `clusterctl members add {}`",
        config.name
    );
    Ok(true)
}

/// Before a survivor seals for the first primary of its new generation, fetches the archived WAL.
/// If no survivor can, the leader waits for an operator.
pub(super) async fn prepare_survivor(recoverer: Arc<Recoverer>, state: Arc<ClusterState>) {
    let (Some((recovery, survivors)), Some(archive), Some(postgres)) = (
        state.open_recovery(),
        &recoverer.archive,
        &recoverer.postgres,
    ) else {
        return;
    };
    // The applied state can be stale at startup, but the member record cannot.
    let record = recoverer.durable.get();
    if record.used > recovery.epoch || record.line > Some(recovery.epoch) {
        return;
    }
    let has_data = record.marker.is_none() && survivors.set.contains_key(&recoverer.me);
    let Some(until) = recovery.archived.filter(|_| has_data) else {
        return;
    };
    let position = state.ledger.position(until.timeline, until.lsn);
    let epoch = position.map(|position| position.epoch);
    for attempt in 1..=FETCH_ATTEMPTS {
        let fetching = async {
            // Otherwise WAL of a later timeline looks like the result of a manual promotion.
            let allow = move |record: &mut DurableState| {
                record.line = record.line.and(record.line.max(epoch));
            };
            recoverer.durable.change(allow).await?;
            archive.fetch_wal(postgres, &state.ledger, until).await
        };
        let Err(error) = Box::pin(fetching).await else {
            return;
        };
        let error = format!("{error:#}");
        tracing::warn!(error, attempt, "could not fetch the archived WAL");
        tokio::time::sleep(FETCH_RETRY_DELAY).await;
    }
}
