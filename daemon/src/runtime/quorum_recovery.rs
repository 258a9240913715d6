//! The daemon's life cycle around a quorum recovery.
//!
//! A survivor restarts with its new Raft store and fetches archived WAL before it seals. A member
//! that a recovery has excluded stops PostgreSQL and stays idle, also after a restart.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use cluster_core::model::operations::quorum_recovery::RaftGeneration;
use cluster_core::model::{ClusterState, MemberName};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::from_config::read_options;
use crate::backup::RecoveryArchive;
use crate::config::Config;
use crate::fencing::lease::now;
use crate::ops::quorum_recovery::Recoverer;
use crate::postgres::Postgres;
use crate::raft::ClusterStore;
use crate::raft::recovery::{RaftDirectory, SurvivorClient};
use crate::reconcile::durable::DurableRecord;
use crate::status::model::LocalStatus;
use crate::sys::reexec::Reexec;
use crate::sys::{atomic_file, timers};

/// How often the members that are not reporting are asked for their generation.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for the reply to reach the caller before the daemon restarts.
const REPLY_GRACE: Duration = Duration::from_millis(300);
const FETCH_ATTEMPTS: u32 = 3;
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(2);

pub(super) fn raft_directory(config: &Config) -> RaftDirectory {
    RaftDirectory::new(config.state_dir.join("raft"))
}

fn superseded_file(config: &Config) -> PathBuf {
    config.state_dir.join("superseded")
}

pub(super) fn recoverer(
    config: &Config,
    status: watch::Receiver<Arc<LocalStatus>>,
    durable: &DurableRecord,
    reexec: &Reexec,
) -> Arc<Recoverer> {
    let archive = config.backup.as_ref().map(|backup| RecoveryArchive {
        location: backup.repository.clone(),
        write_options: backup.options.clone(),
        read_options: read_options(backup),
        scratch: config.state_dir.clone(),
    });
    Arc::new(Recoverer {
        me: config.name.clone(),
        store: OnceLock::new(),
        directory: raft_directory(config),
        status,
        durable: durable.clone(),
        archive,
        reexec: reexec.clone(),
        staging: tokio::sync::Mutex::default(),
        restart: tokio::sync::Notify::new(),
    })
}

/// Serves recoveries from `store`, and restarts the daemon once a plan is stored or another
/// generation has excluded this member.
pub(super) fn start(
    config: &Config,
    recoverer: &Arc<Recoverer>,
    store: &ClusterStore,
    postgres: Option<Postgres>,
    io_runtime: &Handle,
) {
    recoverer.store.get_or_init(|| store.clone());
    let (recoverer, store) = (Arc::clone(recoverer), store.clone());
    let (file, io_runtime) = (superseded_file(config), io_runtime.clone());
    tokio::spawn(async move {
        tokio::select! {
            () = recoverer.restart.notified() => tokio::time::sleep(REPLY_GRACE).await,
            generation = Box::pin(superseded_by(&recoverer, &store)) => {
                let text = format!("{generation}\n");
                let writing = tokio::task::spawn_blocking(move || {
                    atomic_file::replace(&file, text.as_bytes(), atomic_file::Options::default())
                });
                // The kill must not wait for the disk. If either step fails, the next process
                // repeats it.
                let _ = kill(postgres, &io_runtime).await;
                if let Ok(Err(error)) = writing.await {
                    tracing::error!(%error, "could not record that this member was excluded");
                }
            }
        }
        recoverer.reexec.exec_or_exit();
    });
}

/// Resolves when a member that is not reporting turns out to be in a generation without this one.
async fn superseded_by(recoverer: &Recoverer, store: &ClusterStore) -> RaftGeneration {
    loop {
        let silent = silent_members(recoverer, store);
        let client = SurvivorClient::new(store);
        let mut answers = FuturesUnordered::new();
        for (name, address) in &silent {
            answers.push(client.superseded_by(name, address));
        }
        while let Some(answer) = answers.next().await {
            if let Ok(Some(generation)) = answer {
                return generation;
            }
        }
        timers::sleep(CHECK_INTERVAL).await;
    }
}

fn silent_members(recoverer: &Recoverer, store: &ClusterStore) -> Vec<(MemberName, String)> {
    let status = Arc::clone(&recoverer.status.borrow());
    let since_merged = now().since(status.merged_at);
    let is_silent = |name: &MemberName| {
        let seen = status.reports.get(name);
        seen.is_none_or(|seen| seen.age + since_merged > status.times.lease)
    };
    let applied = store.state();
    let members = applied.state.members.iter();
    members
        .filter(|(name, _)| **name != recoverer.me && is_silent(name))
        .map(|(name, member)| (name.clone(), member.addresses.peer.clone()))
        .collect()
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

/// Before a survivor seals for the first primary of its new generation, marks the repository and
/// fetches the archived WAL. After a failure, the grant records the WAL that was not replayed.
pub(super) async fn prepare_survivor(
    recoverer: Arc<Recoverer>,
    state: Arc<ClusterState>,
    postgres: Option<Postgres>,
) {
    let (Some((recovery, survivors)), Some(archive), Some(postgres)) =
        (state.open_recovery(), &recoverer.archive, postgres)
    else {
        return;
    };
    // The applied state can be stale at startup, but the member record cannot.
    let record = recoverer.durable.get();
    if record.used > recovery.epoch || record.line > Some(recovery.epoch) {
        return;
    }
    if let Err(error) = archive.mark_generation(&state).await {
        let error = format!("{error:#}");
        tracing::warn!(
            error,
            "could not record the new generation in the repository"
        );
    }
    let has_data = record.marker.is_none() && survivors.set.contains_key(&recoverer.me);
    let Some(until) = recovery.archived.filter(|_| has_data) else {
        return;
    };
    for attempt in 1..=FETCH_ATTEMPTS {
        let Err(error) = Box::pin(archive.fetch_wal(&postgres, until)).await else {
            return;
        };
        let error = format!("{error:#}");
        tracing::warn!(error, attempt, "could not fetch the archived WAL");
        tokio::time::sleep(FETCH_RETRY_DELAY).await;
    }
}
