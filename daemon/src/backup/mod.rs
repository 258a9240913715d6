//! WAL archiving, backups, restores and snapshots of this member's PostgreSQL.
//!
//! The `cluster-backup` crate implements the repository; this module has the parts that need the
//! running server and the cluster state. They run on a separate thread, so that a stalled
//! repository delays neither the member loop nor startup.

mod archiver;
mod auditor;
mod backlog;
mod capture;
mod cataloguer;
mod copier;
mod coverage;
pub mod external;
mod final_wal;
mod identity;
mod keeper;
mod parent;
mod policy;
mod programs;
mod rebuilder;
mod requests;
mod shelf;
mod streamer;
mod taker;
mod teller;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use cluster_core::model::lease::Moment;
use cluster_core::model::member::ArchiveReport;
use cluster_core::model::{ClusterState, MemberName};
use tokio::sync::watch;

use crate::board::Board;
use crate::postgres::{FlushWatch, Postgres};
use crate::reconcile::durable::DurableRecord;

use archiver::Archiver;
pub use archiver::command;
pub use auditor::Auditor;
pub use cataloguer::{Cataloguer, Tidings};
pub use copier::{Copier, CopyTo};
pub use keeper::Keeper;
pub use programs::Programs;
pub use rebuilder::{Followed, Planner, Rebuilder};
use shelf::Shelf;
use streamer::Streamer;
pub use taker::{Backups, now_unix_ms};
use teller::Teller;

/// Rejects the repository of the cluster that this one was restored from. Both have the same system
/// identifier and may reuse the same epoch and timeline numbers, so they must not share an archive.
///
/// # Errors
/// `repository` belongs to the original cluster.
fn require_own(state: &ClusterState, repository: &str) -> Result<(), String> {
    let normalize = |location: &str| location.trim_end_matches('/').to_owned();
    let Some(origin) = &state.origin else {
        return Ok(());
    };
    let mut foreign = origin
        .repositories
        .iter()
        .map(|location| normalize(location));
    match foreign.any(|location| location == normalize(repository)) {
        false => Ok(()),
        true => Err(format!(
            "{repository} is the repository of cluster {}, from whose snapshot {} this \
             cluster was restored; configure a different [backup] repository",
            origin.cluster, origin.snapshot
        )),
    }
}

/// The path of the archiver's socket.
pub fn socket(state_dir: &Path) -> PathBuf {
    state_dir.join("postgres/archive.sock")
}

/// The inputs to `start`.
pub struct Place {
    /// This member's name.
    pub me: MemberName,
    /// Location of the repository.
    pub repository: String,
    /// Options for writing to it.
    pub options: cluster_backup::Options,
    /// Options for reading from it.
    pub read_options: cluster_backup::Options,
    /// Interval for uploading the current partial segment; zero archives only complete segments.
    pub stream_interval: Duration,
    /// The daemon's state directory.
    pub state_dir: PathBuf,
    /// The local PostgreSQL.
    pub postgres: Postgres,
    /// The durable member record.
    pub durable: DurableRecord,
    /// The latest status.
    pub board: watch::Receiver<Arc<Board>>,
    /// This host's boot clock.
    pub clock: fn() -> Moment,
    /// Allows only one backup or snapshot of the server at a time.
    pub turn: Arc<tokio::sync::Mutex<()>>,
}

/// Handles to the running backup tasks.
pub struct Started {
    /// Takes backups.
    pub backups: Backups,
    /// Archiving progress, while this member is the primary.
    pub archive: watch::Receiver<Option<ArchiveReport>>,
}

/// Starts the backup thread and WAL archiving.
///
/// # Errors
/// The thread or its runtime could not be created.
pub fn start(context: Place, shutdown: watch::Receiver<bool>) -> anyhow::Result<Started> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("could not create the backup runtime")?;
    let verifier = Arc::new(identity::Verifier {
        reader: Shelf::new(context.repository.clone(), context.read_options),
        writer: Shelf::new(context.repository, context.options),
        postgres: context.postgres.clone(),
        board: context.board.clone(),
        verified: tokio::sync::Mutex::default(),
    });
    let report = watch::Sender::new(None);
    let archive = report.subscribe();
    let progress = Arc::new(Teller {
        directory: context.postgres.wal_directory(),
        board: context.board.clone(),
        clock: context.clock,
        told: report,
        known: Mutex::default(),
    });
    runtime.spawn(final_wal::run(
        Arc::clone(&verifier),
        context.durable.clone(),
    ));
    let archiver = Archiver {
        teller: Arc::clone(&progress),
        shelf: Arc::clone(&verifier),
        socket: socket(&context.state_dir),
        directory: context.postgres.wal_directory(),
        durable: context.durable,
        board: context.board.clone(),
    };
    let streamer = Streamer {
        shelf: Arc::clone(&verifier),
        teller: Arc::clone(&progress),
        directory: context.postgres.wal_directory(),
        durable: archiver.durable.clone(),
        board: context.board.clone(),
        clock: context.clock,
        interval: context.stream_interval,
    };
    let flushed = FlushWatch::of(context.postgres.clone());
    let backups = Backups {
        me: context.me,
        shelf: verifier,
        postgres: context.postgres,
        board: context.board,
        beside: runtime.handle().clone(),
        turn: context.turn,
        tidings: Arc::default(),
        meter: Arc::default(),
    };
    backups.beside.spawn(backups.clone().clear_left_over());
    std::thread::Builder::new()
        .name("clusterd-backup".to_owned())
        .spawn(move || {
            runtime.spawn(async move { progress.run().await });
            if !streamer.interval.is_zero() {
                runtime.spawn(streamer.run(flushed));
            }
            runtime.block_on(archiver.run(shutdown));
            // A stalled repository must not delay the exit.
            runtime.shutdown_background();
        })
        .context("could not start the backup thread")?;
    Ok(Started { backups, archive })
}
