//! The gRPC service for the handoff of the database to this site.

use std::time::Duration;

use cluster_core::model::site::{HandoffStep, SurvivingWal};
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use crate::api::access::attributed;
use crate::ops::OpError;
use crate::ops::handoff::report::{HandoffContext, HandoffReport, ReportRequest};
use crate::ops::handoff::steps::Change;

pub(in crate::api) struct HandoffService {
    pub context: HandoffContext,
}

fn by(change: &mut Option<v1::HandoffChange>) -> &mut String {
    &mut change.get_or_insert_default().by
}

fn read_change(change: Option<v1::HandoffChange>) -> Change {
    let change = change.unwrap_or_default();
    Change {
        id: change.request_id,
        by: change.by,
        dry_run: change.dry_run,
    }
}

fn read_report_request(request: v1::HandoffReportRequest) -> ReportRequest {
    ReportRequest {
        members: request.members,
        archive_timeout: Duration::from_millis(request.archive_timeout_ms),
    }
}

fn wal_message(wal: SurvivingWal) -> v1::HandoffWal {
    v1::HandoffWal {
        timeline: wal.end.timeline.0,
        lsn: wal.end.lsn.to_string(),
        last_commit_unix_ms: wal.last_commit_unix_ms,
    }
}

fn report_message(report: &HandoffReport) -> v1::HandoffReport {
    let (survival, confirmation) = (&report.survival, &report.survival.confirmation);
    let members = survival.members.iter();
    let members = members.map(|(name, wal)| v1::HandoffMember {
        member: name.to_string(),
        replayed: Some(wal_message(wal.replayed)),
        received_lsn: wal.received.to_string(),
    });
    v1::HandoffReport {
        token: confirmation.to_string(),
        surviving: Some(wal_message(SurvivingWal {
            end: confirmation.end,
            last_commit_unix_ms: confirmation.last_commit_unix_ms,
        })),
        members: members.collect(),
        archive_state: report.archive.as_str().to_owned(),
        archive_wal: report.archive.wal().map(wal_message),
        archive_error: report.archive.error().map(str::to_owned),
        estimated_loss: survival.loss.map(|loss| v1::HandoffLoss {
            bytes: loss.bytes,
            ms: loss.ms,
            contact_unix_ms: loss.contact_unix_ms,
        }),
        is_source_primary: report.is_source_primary,
    }
}

impl HandoffService {
    fn status(&self) -> v1::HandoffStatus {
        let status = self.context.status();
        let steps = status.steps.into_iter();
        let steps = steps.map(|step| v1::HandoffStepStatus {
            step: step.step.to_string(),
            state: step.state.to_owned(),
            at_unix_ms: step.at_unix_ms,
            detail: step.detail,
        });
        v1::HandoffStatus {
            revision: status.revision,
            id: status.id,
            by: status.by,
            token: status.token,
            last_commit_unix_ms: status.last_commit_unix_ms,
            steps: steps.collect(),
            next_command: status.next_command,
            is_unprotected: status.is_unprotected,
            is_source_primary: status.is_source_primary,
        }
    }
}

#[tonic::async_trait]
impl v1::handoffs_server::Handoffs for HandoffService {
    async fn get_handoff(
        &self,
        _request: Request<v1::GetHandoffRequest>,
    ) -> Result<Response<v1::HandoffStatus>, Status> {
        Ok(Response::new(self.status()))
    }

    async fn report_timestamp(
        &self,
        request: Request<v1::HandoffReportRequest>,
    ) -> Result<Response<v1::HandoffReport>, Status> {
        let request = read_report_request(request.into_inner());
        let report = self.context.report(&request).await?;
        Ok(Response::new(report_message(&report)))
    }

    async fn reset_state(
        &self,
        request: Request<v1::ResetStateRequest>,
    ) -> Result<Response<v1::HandoffStatus>, Status> {
        let v1::ResetStateRequest { change, token } =
            attributed(request, |message| by(&mut message.change));
        self.context.resolve(&token, &read_change(change)).await?;
        Ok(Response::new(self.status()))
    }

    async fn begin_handoff_step(
        &self,
        request: Request<v1::BeginHandoffStepRequest>,
    ) -> Result<Response<v1::HandoffStatus>, Status> {
        let v1::BeginHandoffStepRequest { change, step } =
            attributed(request, |message| by(&mut message.change));
        let step = step.parse::<HandoffStep>();
        let step = step.map_err(|_| OpError::invalid("step: not a step of a handoff"))?;
        self.context.begin(step, &read_change(change)).await?;
        Ok(Response::new(self.status()))
    }

    async fn hand_off_database(
        &self,
        request: Request<v1::HandOffDatabaseRequest>,
    ) -> Result<Response<v1::HandOffDatabaseReply>, Status> {
        let params = attributed(request, |message| by(&mut message.change));
        let request = read_report_request(params.report.unwrap_or_default());
        let oldest = params.oldest_acceptable.as_deref();
        let change = read_change(params.change);
        let report = self.context.hand_off_database(&request, oldest, &change);
        Ok(Response::new(v1::HandOffDatabaseReply {
            report: report.await?.as_ref().map(report_message),
            status: Some(self.status()),
        }))
    }

    async fn cancel_handoff(
        &self,
        request: Request<v1::HandoffChange>,
    ) -> Result<Response<v1::HandoffStatus>, Status> {
        let change = read_change(Some(attributed(request, |message| &mut message.by)));
        self.context.cancel(&change).await?;
        Ok(Response::new(self.status()))
    }
}
