//! Cluster snapshots on this member: it adds its description to each, takes those assigned to it,
//! keeps their files and reports lost ones. No backup repository is needed.
//!
//! A loop on a separate thread compares the cluster state with the snapshot directory and executes
//! one step at a time. It also detects and reports anything left by a killed daemon.

mod error;
mod job;
mod runner;
mod steps;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use cluster_core::MemberName;
use cluster_postgres::Postgres;
use tokio::sync::{Mutex, watch};

use crate::reconcile::local_status::{LocalStatus, Propose};
use crate::sys::tasks::auxiliary;
use runner::SnapshotRunner;

/// The snapshot directory. It may be a mount point or a link to a larger disk.
pub fn directory(state_dir: &Path) -> PathBuf {
    state_dir.join("snapshots")
}

/// The inputs to `start`.
#[derive(Clone)]
pub struct SnapshotContext {
    /// This member's name.
    pub me: MemberName,
    /// The local PostgreSQL; `None` on a witness.
    pub postgres: Option<Postgres>,
    /// The snapshot directory.
    pub directory: PathBuf,
    /// This member's configured backup repository.
    pub repository: Option<String>,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// Whether this member has applied everything that was committed when it started.
    pub is_current: watch::Receiver<bool>,
    /// Proposes commands to the leader.
    pub propose: Arc<dyn Propose>,
    /// Allows only one backup or snapshot of the server at a time.
    pub backup_lock: Arc<Mutex<()>>,
}

/// Starts the snapshot thread.
///
/// # Errors
/// The thread or its runtime could not be created.
pub fn start(context: SnapshotContext, shutdown: watch::Receiver<bool>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("could not create the snapshot runtime")?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new()
        .name("clusterd-snap".to_owned())
        .spawn(move || {
            runtime.block_on(auxiliary(
                "snapshots",
                (context, handle, shutdown),
                |(context, handle, stop)| SnapshotRunner::new(context, handle).run(stop),
            ));
            // A stalled disk must not delay the exit.
            runtime.shutdown_background();
        })
        .context("could not start the snapshot thread")?;
    Ok(())
}
