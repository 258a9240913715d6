//! The gRPC service for in-place point-in-time recovery of the cluster and for standalone restores.

use std::time::Duration;

use cluster_backup::format::restore_messages::{RestoreProgress, RestoredTables};
use cluster_core::base::operation::{OperationKind, RestorePhase};
use cluster_core::features::restore::state::{RestoreSpec, RestoreTarget, RestoredCopy};
use cluster_core::{Lsn, MemberName, Restore, RestoreStage};
use cluster_proto::v1;
use cluster_proto::v1::restore_target::Target;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::ops;
use super::sandboxes::Sandbox;
use crate::api::access::attributed;
use crate::api::error::OpError;
use crate::api::grpc::ApiState;
use crate::features::backups::error::RestoreError;
use crate::reconcile::local_status::LocalStatus;

/// The progress messages that wait for a client.
const PROGRESS_BUFFER: usize = 16;

fn parse_target(params: Option<&v1::RestoreTarget>) -> Result<RestoreTarget, OpError> {
    let params = params.and_then(|target| target.target.as_ref());
    Ok(match params {
        None | Some(Target::Latest(false)) => {
            return Err(OpError::invalid("a recovery target is required"));
        }
        Some(Target::Latest(true)) => RestoreTarget::Latest,
        Some(Target::Time(text)) => {
            let at = cluster_host::time::parse(text)
                .map_err(|error| OpError::invalid(error.to_string()))?;
            RestoreTarget::Time(at.to_string())
        }
        Some(Target::Lsn(text)) => {
            let at = text.parse::<Lsn>();
            RestoreTarget::Lsn(at.map_err(|error| OpError::invalid(error.to_string()))?)
        }
        Some(Target::Xid(xid)) => RestoreTarget::Xid(*xid),
        Some(Target::Name(name)) if name.is_empty() => {
            return Err(OpError::invalid("the restore point name must not be empty"));
        }
        Some(Target::Name(name)) => RestoreTarget::Name(name.clone()),
    })
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// Returns the name and a description of the current stage.
fn stage(local_status: &LocalStatus, restore: &Restore) -> (&'static str, String) {
    let member = &restore.spec.member;
    let report = if *member == local_status.me {
        Some(&local_status.own)
    } else {
        local_status.reports.get(member).map(|seen| &*seen.report)
    };
    let Some(open) = local_status.state.open_restore() else {
        let (stage, text) = match &restore.stage {
            RestoreStage::Failed { why } => ("failed", why.as_str()),
            RestoreStage::Undone => ("undone", "the cluster has reverted to the pre-restore data"),
            _ => ("confirmed", "the pre-restore data is discarded"),
        };
        return (stage, text.to_owned());
    };
    let progress = report.and_then(|report| match open.kind {
        OperationKind::Restore(RestorePhase::Copying) => report.health.restore.restoring.clone(),
        OperationKind::Restore(RestorePhase::Promoting) => {
            Some(format!("{member}: {}", report.verdict))
        }
        _ => None,
    });
    (open.stage, progress.unwrap_or(open.next_step))
}

fn message(local_status: &LocalStatus, restore: &Restore) -> v1::Restore {
    let (stage, text) = stage(local_status, restore);
    let copy: Option<&RestoredCopy> = match &restore.stage {
        RestoreStage::Copied(copy) | RestoreStage::Turned { copy, .. } => Some(copy),
        RestoreStage::Copying
        | RestoreStage::Undoing(_)
        | RestoreStage::Undone
        | RestoreStage::Confirmed
        | RestoreStage::Failed { .. } => None,
    };
    let reports = local_status
        .reports
        .iter()
        .map(|(name, seen)| (name, &*seen.report));
    let reports = reports.filter(|(name, _)| **name != local_status.me);
    let all = reports.chain([(&local_status.me, &local_status.own)]);
    let keeping = all.filter(|(_, report)| report.health.restore.keeps_previous_data.is_some());
    let mut keep_aside: Vec<String> = keeping.map(|(name, _)| name.to_string()).collect();
    keep_aside.sort();
    v1::Restore {
        id: restore.id.to_string(),
        target: restore.spec.target.to_string(),
        member: restore.spec.member.to_string(),
        by: restore.spec.by.clone(),
        at_unix_ms: restore.at_unix_ms,
        stage: stage.to_owned(),
        text,
        backup: copy
            .map(|restored| restored.backup.clone())
            .unwrap_or_default(),
        end: copy
            .map(|restored| restored.end.to_string())
            .unwrap_or_default(),
        timeline: copy.map_or(0, |restored| restored.timeline.0),
        newest_commit_unix_ms: copy.and_then(|restored| restored.newest_commit_unix_ms),
        keep_aside,
    }
}

/// Returns the latest restore in its protobuf form.
fn latest_restore(local_status: &LocalStatus) -> Option<v1::Restore> {
    let restore = local_status.state.restore.as_ref()?;
    Some(message(local_status, restore))
}

fn tables_reply(restored: RestoredTables) -> v1::RestoreTablesReply {
    let tables = restored.tables.into_iter().map(|table| v1::RestoredTable {
        name: table.name,
        restored_as: table.restored_as,
        rows: table.rows,
    });
    v1::RestoreTablesReply {
        progress: String::new(),
        tables: tables.collect(),
        left_out: restored.left_out,
    }
}

impl ApiState {
    fn sandbox(&self, Sandbox { id, copy, until }: Sandbox) -> v1::Sandbox {
        v1::Sandbox {
            id,
            member: self.cluster.local_status().me.to_string(),
            folder: copy.folder,
            backup: copy.backup,
            at: copy.at.to_string(),
            newest_commit_unix_ms: copy.newest_commit_unix_ms,
            until_unix_ms: until.as_millisecond(),
        }
    }

    fn latest_restore(&self) -> Response<v1::Restore> {
        Response::new(latest_restore(&self.cluster.local_status()).unwrap_or_default())
    }
}

#[tonic::async_trait]
impl v1::restores_server::Restores for ApiState {
    async fn plan(
        &self,
        request: Request<v1::PlanRestoreRequest>,
    ) -> Result<Response<v1::RestorePlan>, Status> {
        let params = request.into_inner();
        let target = parse_target(params.target.as_ref())?;
        let backup = non_empty(params.backup);
        let planner = self.restores.as_ref();
        let (planned, notes) =
            ops::plan(&self.cluster, planner, &target, backup.as_deref()).await?;
        Ok(Response::new(v1::RestorePlan {
            member: self.cluster.local_status().me.to_string(),
            target: target.to_string(),
            backup: planned.backup,
            complete_unix_ms: planned.complete_unix_ms,
            timeline: planned.timeline.0,
            bytes: planned.bytes,
            notes,
        }))
    }

    async fn begin(
        &self,
        request: Request<v1::BeginRestoreRequest>,
    ) -> Result<Response<v1::Restore>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let target = parse_target(params.target.as_ref());
        let member: Result<MemberName, _> = params.member.parse();
        let (target, member) = match (target, member) {
            (Ok(target), Ok(member)) => (target, member),
            (target, member) => {
                let member = member.err().map(|error| format!("member: {error}"));
                let target = target.err().map(|error| error.to_string());
                return Err(OpError::Invalid(target.into_iter().chain(member).collect()).into());
            }
        };
        let spec = RestoreSpec {
            target,
            backup: non_empty(params.backup),
            member,
            by: params.by,
        };
        ops::begin(&self.cluster, &params.request_id, spec).await?;
        Ok(self.latest_restore())
    }

    async fn start_sandbox(
        &self,
        request: Request<v1::StartSandboxRequest>,
    ) -> Result<Response<v1::Sandbox>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let target = parse_target(params.target.as_ref())?;
        let backup = non_empty(params.backup);
        let sandbox = ops::start_sandbox(
            &self.cluster,
            self.restores.as_ref(),
            &target,
            backup.as_deref(),
            &params.databases,
            (params.keep_ms > 0).then(|| Duration::from_millis(params.keep_ms)),
            &params.by,
        )
        .await?;
        Ok(Response::new(self.sandbox(sandbox)))
    }

    async fn list_sandboxes(
        &self,
        _request: Request<v1::ListSandboxesRequest>,
    ) -> Result<Response<v1::ListSandboxesReply>, Status> {
        let running = self.restores.iter().flat_map(|it| it.sandboxes.list());
        let sandboxes = running.map(|it| self.sandbox(it)).collect();
        Ok(Response::new(v1::ListSandboxesReply { sandboxes }))
    }

    async fn stop_sandbox(
        &self,
        request: Request<v1::StopSandboxRequest>,
    ) -> Result<Response<v1::Sandbox>, Status> {
        let v1::StopSandboxRequest { id, by } = attributed(request, |message| &mut message.by);
        let planner = self
            .restores
            .as_ref()
            .ok_or_else(|| ops::no_repository(&self.cluster))?;
        let Some(stopped) = planner.sandboxes.stop(&id).await else {
            let me = self.cluster.local_status().me.clone();
            return Err(OpError::Refused(format!("{me} has no sandbox {id}")).into());
        };
        tracing::info!(id, by, "stopped a standalone restore");
        Ok(Response::new(self.sandbox(stopped)))
    }

    type RestoreTablesStream = ReceiverStream<Result<v1::RestoreTablesReply, Status>>;

    async fn restore_tables(
        &self,
        request: Request<v1::RestoreTablesRequest>,
    ) -> Result<Response<Self::RestoreTablesStream>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let target = parse_target(params.target.as_ref())?;
        if params.tables.is_empty() {
            return Err(OpError::invalid("a table is required").into());
        }
        let planner = self
            .restores
            .clone()
            .ok_or_else(|| ops::no_repository(&self.cluster))?;
        tracing::info!(%target, by = params.by, "restoring tables");
        let (sender, receiver) = mpsc::channel(PROGRESS_BUFFER);
        tokio::spawn(async move {
            let show = |progress: RestoreProgress| {
                // A slow client misses updates.
                let _ = sender.try_send(Ok(v1::RestoreTablesReply {
                    progress: progress.text,
                    ..Default::default()
                }));
            };
            let (backup, database) = (non_empty(params.backup), non_empty(params.database));
            let restoring = planner.restore_tables(
                &target,
                backup.as_deref(),
                database.as_deref(),
                &params.tables,
                &show,
            );
            let outcome = tokio::select! {
                outcome = restoring => outcome,
                () = sender.closed() => return,
            };
            // The error can quote the user's data, so it is not logged.
            let reply = outcome.map(tables_reply).map_err(|error| match error {
                RestoreError::Incomplete(message) => Status::aborted(message),
                error => OpError::Refused(error.to_string()).into(),
            });
            let _ = sender.send(reply).await;
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn get(
        &self,
        _request: Request<v1::GetRestoreRequest>,
    ) -> Result<Response<v1::GetRestoreReply>, Status> {
        let restore = latest_restore(&self.cluster.local_status());
        Ok(Response::new(v1::GetRestoreReply { restore }))
    }

    async fn confirm(
        &self,
        request: Request<v1::EndRestoreRequest>,
    ) -> Result<Response<v1::Restore>, Status> {
        let v1::EndRestoreRequest { by, dry_run } = attributed(request, |message| &mut message.by);
        Ok(match ops::confirm(&self.cluster, by, dry_run).await? {
            true => self.latest_restore(),
            false => Response::new(v1::Restore::default()),
        })
    }

    async fn undo(
        &self,
        request: Request<v1::EndRestoreRequest>,
    ) -> Result<Response<v1::Restore>, Status> {
        let v1::EndRestoreRequest { by, dry_run } = attributed(request, |message| &mut message.by);
        ops::undo(&self.cluster, self.lease.now(), by, dry_run).await?;
        Ok(self.latest_restore())
    }
}
