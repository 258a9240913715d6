//! Runs a base backup and streams its progress to the client.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::model::RunKind;
use cluster_host::error_chain;
use cluster_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::replies::backup;
use crate::backup::control::{BackupControl, BackupProgress, RequestedBackupType, RunningJob};

/// Error metadata key naming the only member that can take the backup. `clusterctl` reads the same
/// key.
const ONLY_MEMBER_KEY: &str = "clusterd-only-member";

/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Takes a backup in a separate task, so that it continues if the client disconnects.
pub(super) fn create(
    backups: Arc<dyn BackupControl>,
    by: String,
    backup_type: RequestedBackupType,
) -> ReceiverStream<Result<v1::Backup, Status>> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let job = RunningJob::begin(backups.as_ref(), RunKind::Backup, &by);
        let creating = backups.create(&by, backup_type);
        tokio::pin!(creating);
        let mut tick = tokio::time::interval(PROGRESS_INTERVAL);
        let result = loop {
            tokio::select! {
                result = &mut creating => break result,
                _ = tick.tick() => {
                    // Skip this update if the client has not read the previous one.
                    if let (Some(progress), Ok(permit)) = (backups.progress(), sender.try_reserve()) {
                        permit.send(Ok(progress_message(progress)));
                    }
                }
            }
        };
        drop(job);
        let last = result.map(|manifest| backup(&manifest.entry()));
        let last = last.map_err(|error| error_status(error_chain(&error), backups.as_ref()));
        let _ = sender.send(last).await;
    });
    ReceiverStream::new(receiver)
}

fn error_status(error: String, backups: &dyn BackupControl) -> Status {
    let mut status = Status::failed_precondition(error);
    let only = backups.required_member().map(|name| name.as_str().parse());
    if let Some(Ok(name)) = only {
        status.metadata_mut().insert(ONLY_MEMBER_KEY, name);
    }
    status
}

fn progress_message(progress: BackupProgress) -> v1::Backup {
    v1::Backup {
        progress: Some(v1::BackupProgress {
            stored_bytes: progress.stored_bytes,
            total_bytes: progress.total_bytes,
        }),
        ..v1::Backup::default()
    }
}

pub(super) fn requested_type(
    request: &v1::CreateBackupRequest,
) -> Result<RequestedBackupType, Status> {
    match (request.full, request.differential, request.incremental) {
        (false, false, false) => Ok(RequestedBackupType::Auto),
        (true, false, false) => Ok(RequestedBackupType::Full),
        (false, true, false) => Ok(RequestedBackupType::Differential),
        (false, false, true) => Ok(RequestedBackupType::Incremental),
        _ => Err(Status::invalid_argument(
            "only one of full, differential and incremental may be set",
        )),
    }
}
