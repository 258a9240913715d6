//! The gRPC service that starts scrubs (data corruption checks) and lists their results.

use cluster_core::features::scrubs;
use cluster_core::{ClusterView, MemberName};
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use super::ops;
use crate::api::access::attributed;
use crate::api::grpc::ApiState;

#[tonic::async_trait]
impl v1::scrubs_server::Scrubs for ApiState {
    async fn start_scrub(
        &self,
        request: Request<v1::StartScrubRequest>,
    ) -> Result<Response<v1::StartScrubReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let index = ops::start(&self.cluster, params.by).await?;
        Ok(Response::new(v1::StartScrubReply { index }))
    }

    async fn list_scrubs(
        &self,
        request: Request<v1::ListScrubsRequest>,
    ) -> Result<Response<v1::ListScrubsReply>, Status> {
        let since = request.into_inner().since_index;
        let members = self
            .cluster
            .local_status()
            .with_view(self.lease.now(), |view| {
                view.state
                    .databases()
                    .map(|(name, _)| member_scrub(view, name, since))
                    .collect()
            });
        Ok(Response::new(v1::ListScrubsReply { members }))
    }
}

fn member_scrub(view: &ClusterView, name: &MemberName, since: u64) -> v1::MemberScrub {
    let seen = view
        .reports
        .get(name)
        .filter(|seen| seen.age <= view.times.lease);
    let report = seen.map(|seen| &*seen.report);
    let integrity = report.and_then(|report| report.integrity());
    let last = integrity.and_then(|integrity| integrity.last_scrub.as_ref());
    let last = last.filter(|last| last.index >= since);
    let obstacle = match report {
        None => Some("the member is unreachable".to_owned()),
        Some(report) => scrubs::leader::scrub_obstacle(report),
    };
    let damage = report.and_then(|report| report.health.scrubs.integrity.as_ref()?.damage.as_ref());
    let (result, detail) = match (damage, last.map(|last| &last.error)) {
        (Some(damage), _) if damage.is_confirmed => ("corrupt", Some(damage.detail.clone())),
        (_, Some(Some(error))) => ("failed", Some(error.clone())),
        (Some(damage), _) => ("suspect", Some(damage.detail.clone())),
        (None, Some(None)) => ("clean", None),
        (None, None) => ("unknown", obstacle.clone()),
    };
    let is_running = integrity.is_some_and(|integrity| integrity.is_scrubbing);
    let coverage = last.map(|last| last.coverage.clone()).unwrap_or_default();
    v1::MemberScrub {
        member: name.to_string(),
        result: result.to_owned(),
        detail,
        is_running,
        is_pending: since > 0 && last.is_none() && (is_running || obstacle.is_none()),
        ended_unix_ms: last.map(|last| last.ended_unix_ms),
        bytes: coverage.bytes,
        has_checksums: coverage.has_checksums,
        databases: coverage.databases,
        amcheck_databases: coverage.amcheck_databases,
    }
}
