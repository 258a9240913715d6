//! Runs a base backup and streams its progress to the client.

use std::time::Duration;

use cluster_backup::take::policy::RequestedBackupType;
use cluster_core::base::progress::Progress;
use cluster_core::features::backups::runner::{self, CopyJob};
use cluster_core::{MemberName, RunKind};
use cluster_host::error_chain;
use cluster_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::api::handle::ClusterHandle;
use crate::features::backups::error::BackupError;
use crate::features::backups::jobs::base_backup::Backups;
use crate::features::backups::manual_job::RunningJob;
use crate::features::backups::wire::backup;

/// Error metadata key naming the member that should take the backup. `clusterctl` reads the same
/// key.
const ONLY_MEMBER_KEY: &str = "clusterd-only-member";

/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// How long a failure may take to appear in this member's report.
const REPORT_LIMIT: Duration = Duration::from_secs(3);

/// Decides whether the client should ask another member.
pub(crate) struct Source {
    pub cluster: ClusterHandle,
    pub may_redirect: bool,
}

impl Source {
    fn better_member(&self) -> Option<MemberName> {
        let status = self.cluster.local_status();
        status.with_view(status.merged_at, |view| {
            let best = runner::choose(view, CopyJob::Run(RunKind::Backup), Some(&status.me))?;
            (self.may_redirect && best.member != status.me).then(|| best.member.clone())
        })
    }

    pub fn require_best(&self) -> Result<(), Status> {
        // A member that only backs up as the primary explains that itself.
        let is_free = !self
            .cluster
            .local_status()
            .own
            .health
            .backups
            .backs_up_primary_only;
        self.better_member()
            .filter(|_| is_free)
            .map_or(Ok(()), |name| {
                Err(refusal(format!("{name} is a better source"), Some(name)))
            })
    }

    /// Waits until the failure affects the choice of member, so that an immediate retry goes elsewhere.
    async fn explain(&self, error: BackupError, backups: &Backups) -> Status {
        let is_corrupt = matches!(error, BackupError::Corrupt(_));
        let mut other = backups.required_member();
        if other.is_none() && !matches!(error, BackupError::Busy(_)) {
            let mut status = self.cluster.subscribe();
            let reported = status.wait_for(|status| {
                let health = &status.own.health;
                if is_corrupt {
                    health.is_corrupt()
                } else {
                    health.backups.failed_backup.is_some()
                }
            });
            let _ = tokio::time::timeout(REPORT_LIMIT, reported).await;
            other = self.better_member().filter(|_| is_corrupt);
        }
        let mut message = error_chain(&error);
        if error.is_interruption() {
            message += "; the backup is unfinished, and repeating the command continues it";
        }
        refusal(message, other)
    }
}

/// Takes a backup in a separate task, so that it continues if the client disconnects.
pub(crate) fn create(
    backups: Backups,
    source: Source,
    by: String,
    backup_type: RequestedBackupType,
) -> ReceiverStream<Result<v1::Backup, Status>> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let job = RunningJob::begin(&backups, RunKind::Backup, &by);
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
        match &result {
            Err(error) if error.is_failed_attempt() => job.keep_result(Some(&error_chain(error))),
            // The catalog records a success.
            Ok(_) | Err(_) => drop(job),
        }
        let last = result.map(|stored| v1::Backup {
            findings: stored.findings,
            ..backup(&stored.entry)
        });
        let last = match last {
            Ok(stored) => Ok(stored),
            Err(error) => Err(source.explain(error, &backups).await),
        };
        let _ = sender.send(last).await;
    });
    ReceiverStream::new(receiver)
}

fn refusal(error: String, other: Option<MemberName>) -> Status {
    let mut status = Status::failed_precondition(error);
    if let Some(Ok(name)) = other.map(|name| name.as_str().parse()) {
        status.metadata_mut().insert(ONLY_MEMBER_KEY, name);
    }
    status
}

fn progress_message(progress: Progress) -> v1::Backup {
    v1::Backup {
        progress: Some(v1::BackupProgress {
            stored_bytes: progress.bytes,
            total_bytes: progress.total.unwrap_or(0),
            bytes_per_second: progress.bytes_per_second,
        }),
        ..v1::Backup::default()
    }
}

pub(crate) fn requested_type(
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
