//! Begins and ends the maintenance of a member.

use cluster_core::features::planned_work::admission;
use cluster_core::features::planned_work::commands::MaintenanceSpec;
use cluster_core::{Command, Maintenance, MemberName};
use cluster_host::clock::now_unix_ms;
use jiff::Timestamp;

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::features::membership::absent;
use crate::peer::wire;

/// Maximum duration in seconds, so that a forgotten maintenance expires. It can be extended with
/// another request.
const MAX_DURATION_S: u64 = 30 * 24 * 3600;

/// Puts a member into maintenance for `for_s` seconds, or changes the end of its maintenance.
pub(crate) async fn begin(
    cluster: &ClusterHandle,
    member: &str,
    for_s: u64,
    force: bool,
    by: &str,
    dry_run: bool,
) -> Result<(MemberName, Maintenance), OpError> {
    let mut problems = Vec::new();
    let member = wire::member_name("member", member)
        .map_err(|error| problems.push(error.to_string()))
        .ok();
    if !(1..=MAX_DURATION_S).contains(&for_s) {
        problems.push(format!(
            "for_s: {for_s} is out of range, expected 1 to {MAX_DURATION_S} seconds (30 days)"
        ));
    }
    let (Some(member), true) = (member, problems.is_empty()) else {
        return Err(OpError::Invalid(problems));
    };
    if !force {
        absent::check(cluster, |view, down| {
            admission::maintenance(view, &member, down)
        })
        .await?;
    }
    let now_ms = now_unix_ms();
    let until_unix_ms = now_ms.saturating_add(for_s * 1000);
    let previous = current(cluster, &member);
    let command = Command::BeginMaintenance(Box::new(MaintenanceSpec {
        member: member.clone(),
        until_unix_ms,
        until: format_utc(until_unix_ms),
        force,
        by: by.to_owned(),
    }));
    cluster.change(command, dry_run).await?;
    let maintenance = Maintenance {
        by: by.to_owned(),
        since_unix_ms: previous.map_or(now_ms, |existing| existing.since_unix_ms),
        until_unix_ms,
    };
    Ok((member, maintenance))
}

/// Ends the maintenance of a member and returns it, if this member knew of it.
pub(crate) async fn end(
    cluster: &ClusterHandle,
    member: &MemberName,
    by: String,
    dry_run: bool,
) -> Result<Option<Maintenance>, OpError> {
    let previous = current(cluster, member);
    let member = member.clone();
    cluster
        .change(Command::EndMaintenance { member, by }, dry_run)
        .await?;
    Ok(previous)
}

fn current(cluster: &ClusterHandle, member: &MemberName) -> Option<Maintenance> {
    cluster
        .local_status()
        .state
        .maintenance
        .get(member)
        .cloned()
}

/// Formats a time in UTC, to the second.
fn format_utc(unix_ms: u64) -> String {
    let seconds = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    Timestamp::from_second(seconds).map_or_else(|_| unix_ms.to_string(), |at| at.to_string())
}
