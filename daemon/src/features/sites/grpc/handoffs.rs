//! The gRPC service for the handoff of the database to this site.

use std::time::Duration;

use cluster_core::features::sites::state::HandoffStep;
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use crate::api::access::attributed;
use crate::api::error::OpError;
use crate::api::grpc::ApiState;
use crate::features::sites::handoff::report::{HandoffReport, ReportRequest};
use crate::features::sites::handoff::steps::Change;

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

#[tonic::async_trait]
impl v1::handoffs_server::Handoffs for ApiState {
    async fn get_handoff(
        &self,
        _request: Request<v1::GetHandoffRequest>,
    ) -> Result<Response<v1::HandoffStatus>, Status> {
        Ok(Response::new(self.handoffs.status()))
    }

    async fn report_timestamp(
        &self,
        request: Request<v1::HandoffReportRequest>,
    ) -> Result<Response<v1::HandoffReport>, Status> {
        let request = read_report_request(request.into_inner());
        let report = self.handoffs.report(&request).await?;
        Ok(Response::new(report.encode()))
    }

    async fn reset_state(
        &self,
        request: Request<v1::ResetStateRequest>,
    ) -> Result<Response<v1::HandoffStatus>, Status> {
        let v1::ResetStateRequest { change, token } =
            attributed(request, |message| by(&mut message.change));
        self.handoffs.resolve(&token, &read_change(change)).await?;
        Ok(Response::new(self.handoffs.status()))
    }

    async fn begin_handoff_step(
        &self,
        request: Request<v1::BeginHandoffStepRequest>,
    ) -> Result<Response<v1::HandoffStatus>, Status> {
        let v1::BeginHandoffStepRequest { change, step } =
            attributed(request, |message| by(&mut message.change));
        let step = step.parse::<HandoffStep>();
        let step = step.map_err(|_| OpError::invalid("step: not a step of a handoff"))?;
        self.handoffs.begin(step, &read_change(change)).await?;
        Ok(Response::new(self.handoffs.status()))
    }

    async fn hand_off_database(
        &self,
        request: Request<v1::HandOffDatabaseRequest>,
    ) -> Result<Response<v1::HandOffDatabaseReply>, Status> {
        let params = attributed(request, |message| by(&mut message.change));
        let request = read_report_request(params.report.unwrap_or_default());
        let oldest = params.oldest_acceptable.as_deref();
        let change = read_change(params.change);
        let report = self.handoffs.hand_off_database(&request, oldest, &change);
        Ok(Response::new(v1::HandOffDatabaseReply {
            report: report.await?.as_ref().map(HandoffReport::encode),
            status: Some(self.handoffs.status()),
        }))
    }

    async fn cancel_handoff(
        &self,
        request: Request<v1::HandoffChange>,
    ) -> Result<Response<v1::HandoffStatus>, Status> {
        let change = read_change(Some(attributed(request, |message| &mut message.by)));
        self.handoffs.cancel(&change).await?;
        Ok(Response::new(self.handoffs.status()))
    }
}
