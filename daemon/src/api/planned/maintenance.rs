//! gRPC handlers that begin and end the maintenance of a member.

use cluster_core::change::Command;
use cluster_core::change::command::MaintenanceWish;
use cluster_core::model::{Maintenance, MemberName};
use cluster_proto::v1;
use jiff::Timestamp;
use tonic::Status;

use super::wall;
use crate::api::admin::not_proposed;
use crate::api::asks::Asks;
use crate::wire;

/// Maximum duration in seconds, so that a forgotten maintenance expires. It can be extended with
/// another request.
const LONGEST_S: u64 = 30 * 24 * 3600;

pub(super) async fn begin(
    cluster: &Asks,
    params: &v1::BeginMaintenanceRequest,
) -> Result<v1::MaintenanceReply, Status> {
    let mut problems = Vec::new();
    let member = wire::member_name("member", &params.member)
        .map_err(|error| problems.push(error.to_string()))
        .ok();
    if !(1..=LONGEST_S).contains(&params.for_s) {
        problems.push(format!(
            "for_s: {} is out of range, expected 1 to {LONGEST_S} seconds (30 days)",
            params.for_s
        ));
    }
    let (Some(member), true) = (member, problems.is_empty()) else {
        return Err(Status::invalid_argument(problems.join("\n")));
    };
    let now_ms = u64::try_from(wall().as_millis()).unwrap_or(u64::MAX);
    let until_unix_ms = now_ms.saturating_add(params.for_s * 1000);
    let request = MaintenanceWish {
        member: member.clone(),
        until_unix_ms,
        until: written(until_unix_ms),
        force: params.force,
        by: params.by.clone(),
    };
    let previous = cluster.board().state.maintenance.get(&member).cloned();
    carry_out(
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

pub(super) async fn end(
    cluster: &Asks,
    params: &v1::EndMaintenanceRequest,
) -> Result<v1::MaintenanceReply, Status> {
    let member = wire::member_name("member", &params.member)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let previous = cluster.board().state.maintenance.get(&member).cloned();
    let command = Command::EndMaintenance {
        member: member.clone(),
        by: params.by.clone(),
    };
    carry_out(cluster, command, params.dry_run).await?;
    Ok(match previous {
        Some(maintenance) => reply(&member, &maintenance),
        None => v1::MaintenanceReply { maintenance: None },
    })
}

async fn carry_out(cluster: &Asks, command: Command, dry_run: bool) -> Result<(), Status> {
    if dry_run {
        let result = cluster.rehearse(command);
        return result
            .map(drop)
            .map_err(|error| Status::failed_precondition(error.to_string()));
    }
    cluster
        .propose(command)
        .await
        .map(drop)
        .map_err(not_proposed)
}

fn reply(member: &MemberName, maintenance: &Maintenance) -> v1::MaintenanceReply {
    v1::MaintenanceReply {
        maintenance: Some(wire::maintenance(member, maintenance)),
    }
}

/// Formats a time in UTC, to the second.
fn written(unix_ms: u64) -> String {
    let seconds = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    Timestamp::from_second(seconds).map_or_else(|_| unix_ms.to_string(), |at| at.to_string())
}
