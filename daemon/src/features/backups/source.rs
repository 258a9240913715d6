//! Locks and checks this member's data before a backup or a snapshot copies it.

use std::sync::Arc;

use cluster_core::features::backups::runner::{CopyJob, has_intact_alternative};
use cluster_core::features::sites::state::HandoffStep;
use cluster_postgres::{Postgres, ScrubError};
use tokio::sync::{Mutex, MutexGuard, watch};

use super::error::BackupError;
use crate::reconcile::local_status::LocalStatus;

/// Takes the lock for one copy, or returns `None` if another is running. The first backup of a
/// promoted site is awaited instead, because it starts by itself.
pub(crate) async fn lock<'a>(
    backup_lock: &'a Mutex<()>,
    status: &watch::Receiver<Arc<LocalStatus>>,
) -> Option<MutexGuard<'a, ()>> {
    let state = Arc::clone(&status.borrow().state);
    let handoff = state.site.handoff.as_ref();
    if handoff.is_some_and(|handoff| handoff.is_running(HandoffStep::Protection)) {
        return Some(backup_lock.lock().await);
    }
    backup_lock.try_lock().ok()
}

/// The findings that mark the copy. Fails if the data is corrupt and an intact member can run the job.
pub(crate) async fn findings(
    postgres: &Postgres,
    status: &watch::Receiver<Arc<LocalStatus>>,
    job: CopyJob,
) -> Result<Vec<String>, BackupError> {
    let integrity = status.borrow().own.health.scrubs.integrity.clone();
    let checked = match integrity.and_then(|integrity| integrity.damage) {
        Some(damage) => Err(ScrubError::Corrupt(damage.detail)),
        None => Box::pin(postgres.scrubber().check_files()).await,
    };
    let Err(finding) = checked else {
        return Ok(Vec::new());
    };
    let status = status.borrow();
    if matches!(finding, ScrubError::Corrupt(_))
        && status.with_view(status.merged_at, |view| {
            has_intact_alternative(view, job, &status.me)
        })
    {
        return Err(BackupError::Corrupt(status.me.clone()));
    }
    tracing::warn!(%finding, "copying data that may be corrupt");
    Ok(vec![finding.to_string()])
}
