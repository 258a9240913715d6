//! Starts WAL archiving and the backup jobs of this member's PostgreSQL.
//!
//! The `cluster-backup` crate implements the repository; this module has the parts that need the
//! running server and the cluster state. They run on a separate thread, so that a stalled
//! repository delays neither the member loop nor startup.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cluster_core::MemberName;
use cluster_core::base::lease::BootTime;
use cluster_core::features::backups::state::archive_report::ArchiveReport;
use cluster_postgres::{FlushWatch, Postgres};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::archiving::archiver::Archiver;
use super::archiving::progress::ArchiveProgress;
use super::archiving::streamer::Streamer;
use super::jobs::base_backup::Backups;
use super::lazy_repository::LazyRepository;
use super::{archiving, identity, jobs};
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::tasks::auxiliary;

/// The inputs to `start`.
pub struct BackupContext {
    /// This member's name.
    pub me: MemberName,
    /// Location of the repository.
    pub repository: String,
    /// The repository of the cluster that this one follows.
    pub upstream: Option<String>,
    /// Options for writing to its own.
    pub options: cluster_backup::Options,
    /// Options for reading from it.
    pub read_options: cluster_backup::Options,
    /// Path of `clusterd-backup`.
    pub binary: PathBuf,
    /// Interval for uploading the current partial segment; zero archives only complete segments.
    pub stream_interval: Duration,
    /// The daemon's state directory.
    pub state_dir: PathBuf,
    /// The local PostgreSQL.
    pub postgres: Postgres,
    /// The durable member record.
    pub durable: DurableRecord,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// This host's boot clock.
    pub clock: fn() -> BootTime,
    /// Allows only one backup or snapshot of the server at a time.
    pub backup_lock: Arc<tokio::sync::Mutex<()>>,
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
pub fn start(context: BackupContext, shutdown: watch::Receiver<bool>) -> anyhow::Result<Started> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("could not create the backup runtime")?;
    let verifier = Arc::new(identity::RepositoryVerifier {
        reader: LazyRepository::new(context.repository.clone(), context.read_options),
        writer: LazyRepository::new(context.repository.clone(), context.options),
        postgres: context.postgres.clone(),
        status: context.status.clone(),
        upstream: context.upstream,
        verified: tokio::sync::Mutex::default(),
        stanza_database: tokio::sync::Mutex::default(),
        unsaved: watch::Sender::default(),
    });
    let report = watch::Sender::new(None);
    let archive = report.subscribe();
    let progress = Arc::new(ArchiveProgress {
        directory: context.postgres.wal().path(),
        status: context.status.clone(),
        clock: context.clock,
        published: report,
        state: Mutex::default(),
    });
    progress.carry_over(&context.state_dir, &context.repository);
    runtime.spawn(auxiliary(
        "final WAL",
        (Arc::clone(&verifier), context.durable.clone()),
        |(verifier, durable)| archiving::final_wal::run(verifier, durable),
    ));
    runtime.spawn(auxiliary(
        "upgrade records",
        Arc::clone(&verifier),
        jobs::succession::record_upgrades,
    ));
    runtime.spawn(auxiliary(
        "saved configuration",
        Arc::clone(&verifier),
        jobs::configuration::save_changes,
    ));
    let archiver = Archiver {
        progress: Arc::clone(&progress),
        verifier: Arc::clone(&verifier),
        socket: crate::config::archiving::archive_socket(&context.state_dir),
        directory: context.postgres.wal().path(),
        durable: context.durable,
        status: context.status.clone(),
    };
    let streamer = Streamer {
        verifier: Arc::clone(&verifier),
        progress: Arc::clone(&progress),
        directory: context.postgres.wal().path(),
        durable: archiver.durable.clone(),
        status: context.status.clone(),
        clock: context.clock,
        interval: context.stream_interval,
    };
    let sessions = context.postgres.sessions().clone();
    let interrupted = Backups::interrupted(&context.postgres);
    let backups = Backups {
        me: context.me,
        verifier,
        postgres: context.postgres,
        status: context.status,
        runtime: runtime.handle().clone(),
        backup_lock: context.backup_lock,
        catalog_updates: Arc::default(),
        binary: context.binary,
        progress: watch::Sender::default(),
        cancelled_by: watch::Sender::default(),
        failure: watch::Sender::new(interrupted),
        jobs: watch::Sender::default(),
    };
    let postgres = backups.postgres.clone();
    runtime.spawn_blocking(move || {
        if let Err(error) = postgres.state_dir().remove_backup_spool() {
            tracing::warn!(%error, "could not remove the backup spool of an earlier release");
        }
    });
    std::thread::Builder::new()
        .name("clusterd-backup".to_owned())
        .spawn(move || {
            runtime.spawn(auxiliary(
                "archive progress",
                (progress, sessions.clone()),
                |(it, sessions)| async move {
                    tokio::join!(it.run(), it.complete_first_segment(&sessions));
                },
            ));
            if !streamer.interval.is_zero() {
                runtime.spawn(auxiliary(
                    "WAL streaming",
                    (streamer, sessions),
                    |(it, sessions)| it.run(FlushWatch::new(sessions)),
                ));
            }
            runtime.block_on(auxiliary("archiver", (archiver, shutdown), |(it, stop)| {
                it.run(stop)
            }));
            // A stalled repository must not delay the exit.
            runtime.shutdown_background();
        })
        .context("could not start the backup thread")?;
    Ok(Started { backups, archive })
}
