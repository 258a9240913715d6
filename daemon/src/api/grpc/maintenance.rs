//! gRPC handlers that begin and end the maintenance of a member.

use cluster_core::change::Command;
use cluster_core::change::command::MaintenanceSpec;
use cluster_core::model::{Maintenance, MemberName};
use cluster_proto::v1;
use jiff::Timestamp;
use tonic::Status;

use crate::api::grpc::admin::propose_error_status;
use crate::ops::handle::ClusterHandle;
use crate::ops::schedule::wall_clock;
use crate::peer::wire;

/// Maximum duration in seconds, so that a forgotten maintenance expires. It can be extended with
/// another request.
const MAX_DURATION_S: u64 = 30 * 24 * 3600;

pub(crate) async fn begin(
    cluster: &ClusterHandle,
    params: &v1::BeginMaintenanceRequest,
) -> Result<v1::MaintenanceReply, Status> {
    let mut problems = Vec::new();
    let member = wire::member_name("member", &params.member)
        .map_err(|error| problems.push(error.to_string()))
        .ok();
    if !(1..=MAX_DURATION_S).contains(&params.for_s) {
        problems.push(format!(
            "for_s: {} is out of range, expected 1 to {MAX_DURATION_S} seconds (30 days)",
            params.for_s
        ));
    }
    let (Some(member), true) = (member, problems.is_empty()) else {
        return Err(Status::invalid_argument(problems.join("\n")));
    };
    let now_ms = u64::try_from(wall_clock().as_millis()).unwrap_or(u64::MAX);
    let until_unix_ms = now_ms.saturating_add(params.for_s * 1000);
    let request = MaintenanceSpec {
        member: member.clone(),
        until_unix_ms,
        until: format_utc(until_unix_ms),
        force: params.force,
        by: params.by.clone(),
    };
    let previous = cluster
        .local_status()
        .state
        .maintenance
        .get(&member)
        .cloned();
    submit(
        cluster,
        Command::BeginMaintenance(Box::new(request)),
        params.dry_run,
    )
    .await?;
    let maintenance = Maintenance {
        by: params.by.clone(),
        since_unix_ms: previous.map_or(now_ms, |existing| existing.since_unix_ms),
        until_unix_ms,
    };
    Ok(reply(&member, &maintenance))
}

pub(crate) async fn end(
    cluster: &ClusterHandle,
    params: &v1::EndMaintenanceRequest,
) -> Result<v1::MaintenanceReply, Status> {
    let member = wire::member_name("member", &params.member)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let previous = cluster
        .local_status()
        .state
        .maintenance
        .get(&member)
        .cloned();
    let command = Command::EndMaintenance {
        member: member.clone(),
        by: params.by.clone(),
    };
    submit(cluster, command, params.dry_run).await?;
    Ok(match previous {
        Some(maintenance) => reply(&member, &maintenance),
        None => v1::MaintenanceReply { maintenance: None },
    })
}

async fn submit(cluster: &ClusterHandle, command: Command, dry_run: bool) -> Result<(), Status> {
    if dry_run {
        let result = cluster.dry_run(command);
        return result
            .map(drop)
            .map_err(|error| Status::failed_precondition(error.to_string()));
    }
    cluster
        .propose(command)
        .await
        .map(drop)
        .map_err(propose_error_status)
}

fn reply(member: &MemberName, maintenance: &Maintenance) -> v1::MaintenanceReply {
    v1::MaintenanceReply {
        maintenance: Some(wire::maintenance(member, maintenance)),
    }
}

/// Formats a time in UTC, to the second.
fn format_utc(unix_ms: u64) -> String {
    let seconds = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    Timestamp::from_second(seconds).map_or_else(|_| unix_ms.to_string(), |at| at.to_string())
}
