//! `promote-cluster` and `demote-cluster`: swaps the roles of a primary cluster and its standby
//! cluster.

use std::time::Duration;

use cluster_proto::v1;

use super::args::{DemoteCluster, PromoteCluster};
use super::role::{self, Call};
use crate::client::follow::Deadline;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::settings;
use crate::features::status::wait;
use crate::options::ChangeArgs;
use crate::output::Report;
use crate::request::requester;

/// The wait for a standby leader after a demotion that took nearly all of its timeout.
const STANDBY_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops following the other cluster and waits until a member accepts writes. On a paired site, the
/// member that receives the change also begins a new site term.
///
/// # Errors
/// This is not a standby cluster, no member responds, or there is no primary before the timeout.
pub async fn promote(context: &Context, args: &PromoteCluster) -> Result<(), CliError> {
    let current = settings::commands::settings(context).await?;
    if upstream_cluster(&current).is_none() {
        return Err(CliError::new(
            ExitKind::Refused,
            "this is not a standby cluster, so it chooses its primary automatically (see \
             `clusterctl status`)",
        ));
    }
    let message = v1::ChangeSettingsRequest {
        accept_wal_loss: args.accept_wal_loss,
        ..source_change(&current, "", &args.change)
    };
    settings::commands::change(context, message, "promote-cluster").await?;
    if args.change.dry_run {
        return Ok(());
    }
    role::wait_for_primary(context, args.timeout).await
}

/// Shuts the primary down cleanly, verifies that the other cluster has all its WAL, and waits for a
/// standby leader.
///
/// # Errors
/// This is already a standby cluster, no member responds, the demotion is aborted, or there is no
/// standby leader before the timeout.
pub async fn demote(context: &Context, args: &DemoteCluster) -> Result<(), CliError> {
    let (change, verb) = (&args.change, "demote-cluster");
    let current = settings::commands::settings(context).await?;
    if let Some(other) = upstream_cluster(&current) {
        let text = format!("this is already a standby cluster of {other}");
        return Err(CliError::new(ExitKind::Refused, text));
    }
    let call = Call::Demote {
        to: args.to.clone(),
        force: args.force,
    };
    let Some(reply) = role::submit(context, &call, change, verb, args.timeout).await? else {
        return Ok(());
    };
    let deadline = Deadline::after(args.timeout);
    if !reply.request_id.is_empty() {
        let end = role::follow_demotion(context, &reply.request_id, deadline).await?;
        role::require_done("the demotion", &end)?;
    }
    context.write(&role::changes_report(&reply, false))?;
    let remaining = deadline
        .remaining()
        .max(args.timeout.min(STANDBY_LEADER_TIMEOUT));
    let status = wait::until(context, remaining, |status| match status.standby_leader() {
        Some(_) => Vec::new(),
        None => vec!["a standby leader (see `clusterctl status`)".to_owned()],
    })
    .await?;
    let leader = status
        .standby_leader()
        .map_or("", |member| member.name.as_str());
    context.write(&Report::single("standby_leader", leader))
}

fn upstream_cluster(current: &v1::SettingsReply) -> Option<&String> {
    current.settings.as_ref()?.standby_cluster.as_ref()
}

/// The request that sets `standby_cluster`.
fn source_change(
    current: &v1::SettingsReply,
    to: &str,
    change: &ChangeArgs,
) -> v1::ChangeSettingsRequest {
    v1::ChangeSettingsRequest {
        assignments: vec![v1::Assignment {
            key: "standby_cluster".to_owned(),
            value: to.to_owned(),
            member: String::new(),
        }],
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
        expected_revision: Some(current.revision),
        ..v1::ChangeSettingsRequest::default()
    }
}
