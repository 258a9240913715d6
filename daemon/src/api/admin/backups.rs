//! A base backup on its way, told until it is stored.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::replies::backup;
use crate::api::{BackupControl, BackupProgress, BackupWish};

/// In the metadata of a refusal: the member that can. `clusterctl` knows the same word.
const ONLY_MEMBER: &str = "clusterd-only-member";

/// How often it is told how far it is.
const TELL_EVERY: Duration = Duration::from_millis(500);

/// Takes one. Whoever listens may go: it does not end with him.
pub(super) fn take(
    backups: Arc<dyn BackupControl>,
    by: String,
    wish: BackupWish,
) -> ReceiverStream<Result<v1::Backup, Status>> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let taking = backups.create(&by, wish);
        tokio::pin!(taking);
        let mut tick = tokio::time::interval(TELL_EVERY);
        let taken = loop {
            tokio::select! {
                taken = &mut taking => break taken,
                _ = tick.tick() => {
                    // A slow reader sees the next one.
                    if let (Some(now), Ok(place)) = (backups.progress(), sender.try_reserve()) {
                        place.send(Ok(under_way(now)));
                    }
                }
            }
        };
        let last = taken.map(|it| backup(&it.entry()));
        let last = last.map_err(|why| refusal(why, backups.as_ref()));
        let _ = sender.send(last).await;
    });
    ReceiverStream::new(receiver)
}

fn refusal(why: String, backups: &dyn BackupControl) -> Status {
    let mut refused = Status::failed_precondition(why);
    let only = backups.only_taker().map(|name| name.as_str().parse());
    if let Some(Ok(name)) = only {
        refused.metadata_mut().insert(ONLY_MEMBER, name);
    }
    refused
}

fn under_way(now: BackupProgress) -> v1::Backup {
    v1::Backup {
        progress: Some(v1::BackupProgress {
            stored_bytes: now.stored_bytes,
            total_bytes: now.total_bytes,
        }),
        ..v1::Backup::default()
    }
}

pub(super) fn requested_type(request: &v1::CreateBackupRequest) -> Result<BackupWish, Status> {
    match (request.full, request.differential, request.incremental) {
        (false, false, false) => Ok(BackupWish::Usual),
        (true, false, false) => Ok(BackupWish::Full),
        (false, true, false) => Ok(BackupWish::Differential),
        (false, false, true) => Ok(BackupWish::Incremental),
        _ => Err(Status::invalid_argument(
            "only one of full, differential and incremental may be set",
        )),
    }
}
