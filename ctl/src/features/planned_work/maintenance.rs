//! `maintenance`: takes a member out of service so that it can be stopped without affecting
//! clients.

use cluster_proto::json::extend;
use cluster_proto::v1;
use cluster_proto::v1::planned_client::PlannedClient;
use serde_json::json;

use super::args::{MaintenanceOff, MaintenanceOn};
use crate::client::follow::{Deadline, Progress, follow};
use crate::context::Context;
use crate::exit::CliError;
use crate::output::Report;
use crate::request::requester;
use crate::units::format_timestamp;

/// Runs `maintenance on`.
///
/// # Errors
/// The request is refused, reaches no member, or commits still depend on the member at the timeout.
pub async fn on(context: &Context, args: &MaintenanceOn) -> Result<(), CliError> {
    let message = v1::BeginMaintenanceRequest {
        member: args.member.clone(),
        for_s: args.length.as_secs(),
        force: args.force,
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
    };
    let reply = context
        .client
        .change(None, message, PlannedClient::begin_maintenance)
        .await?;
    let window = reply.maintenance.unwrap_or_default();
    let (member, until) = (&window.member, format_timestamp(window.until_unix_ms));
    if args.change.dry_run {
        let human =
            format!("Would start maintenance of {member} until {until}\nNothing was changed.\n");
        return context.write(&report(&window, human, true));
    }
    if args.waiting.no_wait || args.force {
        let human = format!(
            "Started maintenance of {member} until {until}; commits may still depend on it (see \
             `clusterctl status`)\n"
        );
        return context.write(&report(&window, human, false));
    }
    wait_until_safe_to_stop(context, args).await?;
    let human = format!(
        "{member} is safe to stop until {until}: no commit waits for it and it will not be promoted\n"
    );
    context.write(&report(&window, human, false))
}

/// Waits until the member is in no sync quorum.
async fn wait_until_safe_to_stop(context: &Context, args: &MaintenanceOn) -> Result<(), CliError> {
    let poll = async || {
        let reason = still_needed_reason(&context.status().await?, &args.member);
        Ok(reason.map_or(Progress::Done(()), Progress::Waiting))
    };
    follow(Deadline::after(args.waiting.timeout), poll, |reason| {
        format!(
            "maintenance has started, but the member is not safe to stop yet: {reason}; see \
             `clusterctl status`"
        )
    })
    .await
}

/// Returns why the member is not safe to stop yet, if there is a reason.
fn still_needed_reason(status: &v1::Status, member: &str) -> Option<String> {
    if !status
        .maintenance
        .iter()
        .any(|entry| entry.member == member)
    {
        return Some(format!(
            "{} has not applied the change yet",
            status.answered_by
        ));
    }
    let includes_member = |quorum: &&v1::Rule| quorum.members.iter().any(|name| name == member);
    let sync_quorum = status.rules.iter().find(includes_member)?;
    Some(format!(
        "{member} may still acknowledge commits (sync quorum {})",
        sync_quorum.id
    ))
}

/// Runs `maintenance off`.
///
/// # Errors
/// The request is refused, reaches no member or times out.
pub async fn off(context: &Context, args: &MaintenanceOff) -> Result<(), CliError> {
    let message = v1::EndMaintenanceRequest {
        member: args.member.clone(),
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
    };
    let reply = context
        .client
        .change(None, message, PlannedClient::end_maintenance)
        .await?;
    let window = reply.maintenance.unwrap_or_default();
    let verb = if args.change.dry_run {
        "Would end"
    } else {
        "Ended"
    };
    let human = format!("{verb} maintenance of {}\n", args.member);
    context.write(&report(&window, human, args.change.dry_run))
}

fn report(window: &v1::Maintenance, human: String, dry_run: bool) -> Report {
    let data = extend(window, json!({ "dry_run": dry_run }));
    let until = format_timestamp(window.until_unix_ms);
    let cells = [&*window.member, &until, &window.by];
    Report::record(human, data, ["member", "until", "by"], cells)
}
