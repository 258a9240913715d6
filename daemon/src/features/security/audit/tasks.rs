//! The tasks that save the spool, append it through Raft and store the applied entries.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::security::commands::SecurityCommand;
use cluster_core::features::security::commands::audit::AuditCommand;
use cluster_core::features::security::state::audit::{AuditChain, AuditRecord};
use cluster_host::atomic_file;
use cluster_host::files::if_exists;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::files::prepare;
use super::log::AuditLog;
use super::spool::{Spool, loss};
use crate::features::status::topology;
use crate::fencing::host_clock::now;
use crate::reconcile::local_status::{LocalStatus, Propose};
use crate::sys::tasks::auxiliary;

const SPOOL_FILE: &str = "spool.json";
const DISK_RETRY: Duration = Duration::from_secs(5);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const PROPOSE_RETRY: Duration = Duration::from_secs(1);
/// How long a committed batch stays in the spool until this member has applied it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between batches, in which the members copy the entries from the replicated tail.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
/// How long refusals are counted before they are recorded. It doubles while they continue.
const FIRST_WINDOW: Duration = Duration::from_secs(2);
const LONGEST_WINDOW: Duration = Duration::from_secs(60);

type Status = watch::Receiver<Arc<LocalStatus>>;

/// Starts the tasks. They end with their runtimes.
pub fn start(log: &AuditLog, status: Status, propose: Arc<dyn Propose>, io_runtime: &Handle) {
    if let Some(directory) = log.shared.directory.clone() {
        io_runtime.spawn(auxiliary(
            "audit spool",
            (log.clone(), directory),
            |(log, directory)| save_spool(log, directory),
        ));
    }
    io_runtime.spawn(auxiliary(
        "audit files",
        (log.clone(), status.clone()),
        |(log, status)| store_entries(log, status),
    ));
    tokio::spawn(auxiliary("audit windows", log.clone(), close_windows));
    tokio::spawn(auxiliary(
        "audit replication",
        (log.clone(), status, propose),
        |(log, status, propose)| submit(log, status, propose),
    ));
}

/// Logs the first of consecutive failures. The readiness checks report a failing volume.
fn note_failure(result: &io::Result<()>, is_failing: &mut bool, operation: &str) {
    if let (Err(error), false) = (result, *is_failing) {
        tracing::warn!(%error, "could not {operation}; retrying");
    }
    *is_failing = result.is_err();
}

async fn save_spool(log: AuditLog, directory: PathBuf) {
    let mut revisions = log.shared.revision.subscribe();
    let (mut is_loaded, mut is_failing) = (false, false);
    loop {
        let revision = *revisions.borrow_and_update();
        let (log_copy, directory) = (log.clone(), directory.clone());
        let saving = tokio::task::spawn_blocking(move || {
            // The file must not be replaced before it has been read.
            if !is_loaded && let Err(error) = load(&log_copy, &directory) {
                return (false, Err(error));
            }
            // An unused log creates no files.
            if revision == 0 {
                return (true, Ok(()));
            }
            (true, save(&log_copy, &directory))
        });
        let Ok((has_loaded, result)) = saving.await else {
            return;
        };
        is_loaded = has_loaded;
        log.shared.attempted.send_replace(revision);
        note_failure(&result, &mut is_failing, "save the audit spool");
        tokio::select! {
            _ = revisions.changed() => {}
            () = sleep(DISK_RETRY), if is_failing => {}
        }
    }
}

fn load(log: &AuditLog, directory: &Path) -> io::Result<()> {
    let Some(content) = if_exists(std::fs::read(directory.join(SPOOL_FILE)))? else {
        return Ok(());
    };
    match serde_json::from_slice::<Spool>(&content) {
        Ok(saved) => log.update(|spool| spool.restore(saved)),
        Err(error) => {
            tracing::warn!(%error, "the audit spool is damaged; its records are lost");
            let record = loss("the spool file was damaged; the number of records is unknown");
            log.update(|spool| spool.push(record));
        }
    }
    log.shared.refused.notify_one();
    Ok(())
}

fn save(log: &AuditLog, directory: &Path) -> io::Result<()> {
    let spool = log.spool().clone();
    let options = atomic_file::Options::private();
    prepare(directory)?;
    let content = serde_json::to_vec(&spool)?;
    atomic_file::replace(&directory.join(SPOOL_FILE), &content, options)
}

async fn close_windows(log: AuditLog) {
    loop {
        log.shared.refused.notified().await;
        let mut length = FIRST_WINDOW;
        loop {
            sleep(length).await;
            if !log.spool().has_open_window() {
                break;
            }
            log.update(Spool::close_window);
            length = (length * 2).min(LONGEST_WINDOW);
        }
    }
}

/// A leader without a quorum would keep every attempt in its log.
fn can_append(status: &LocalStatus) -> bool {
    status.state.identity.is_some() && topology::is_current(status, now())
}

fn has_applied(status: &LocalStatus, record: &AuditRecord) -> bool {
    let tail = status.state.security.audit.tail(record.chain());
    tail.iter().any(|entry| entry.record.id == record.id)
}

async fn submit(log: AuditLog, mut status: Status, propose: Arc<dyn Propose>) {
    let mut revisions = log.shared.revision.subscribe();
    loop {
        let batch = log.next_batch();
        if batch.is_empty() {
            let _ = revisions.changed().await;
            continue;
        }
        let current = Arc::clone(&status.borrow_and_update());
        if !can_append(&current) {
            if status.changed().await.is_err() {
                return;
            }
            continue;
        }
        let command = SecurityCommand::Audit(AuditCommand::Append {
            member: current.me.clone(),
            records: batch.clone(),
        });
        if let Ok(Ok(())) = timeout(PROPOSE_TIMEOUT, propose.propose(command.into())).await {
            let applied =
                status.wait_for(|latest| batch.iter().all(|record| has_applied(latest, record)));
            let _ = timeout(APPLY_TIMEOUT, applied).await;
            log.update(|spool| spool.acknowledge(&batch));
            sleep(BATCH_INTERVAL).await;
        } else {
            tracing::debug!("could not append to the audit log; retrying");
            sleep(PROPOSE_RETRY).await;
        }
    }
}

async fn store_entries(log: AuditLog, mut status: Status) {
    let (mut stored, mut is_failing) = ([0_u64; 2], false);
    loop {
        let state = Arc::clone(&status.borrow_and_update().state);
        let lengths = AuditChain::ALL.map(|chain| state.security.audit.length(chain));
        if lengths != stored {
            let result = log.with_files(move |files| files.sync(&state)).await;
            note_failure(&result, &mut is_failing, "store the audit log");
            if is_failing {
                sleep(DISK_RETRY).await;
                continue;
            }
            stored = lengths;
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}
