//! `site switchover`, `abort`, `confirm-active` and `discard`, and the calls that they share with
//! `demote-cluster`.
//!
//! The client chooses the id of a demotion and polls any member for its progress, so the loss of a
//! member does not interrupt the command.

use std::cell::Cell;
use std::time::Duration;

use cluster_proto::v1;
use cluster_proto::v1::DemotionOutcome;
use cluster_proto::v1::site_roles_client::SiteRolesClient;
use tonic::{Request, Response, Status};

use super::args::role::SiteRoleCommand;
use crate::client::Channel;
use crate::client::follow::{Deadline, Progress, follow, resend};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::settings;
use crate::features::status::args::Wait;
use crate::features::status::wait;
use crate::options::ChangeArgs;
use crate::output::{Report, confirm};
use crate::request::requester;

/// A call that changes the role of the site.
#[derive(Clone)]
pub(super) enum Call {
    Switchover,
    Demote { to: String, force: bool },
    Abort,
    ConfirmActive,
    Discard,
}

/// Runs a subcommand of `site` that changes the role of the site.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn run(context: &Context, command: &SiteRoleCommand) -> Result<(), CliError> {
    let (call, verb, args) = match command {
        SiteRoleCommand::Switchover(args) => (Call::Switchover, "site switchover", args),
        SiteRoleCommand::ConfirmActive(args) => (Call::ConfirmActive, "site confirm-active", args),
        SiteRoleCommand::Discard(args) => (Call::Discard, "site discard", args),
    };
    confirm::require_terminal(context.global.yes || args.change.dry_run, verb)?;
    let Some(reply) = submit(context, &call, &args.change, verb, args.timeout).await? else {
        return Ok(());
    };
    let (id, deadline) = (&reply.request_id, Deadline::after(args.timeout));
    match command {
        SiteRoleCommand::Switchover(_) => {
            let end = follow_demotion(context, id, deadline).await?;
            require_done("the site switchover", &end)?;
            context.write(&outcome_report(id, "done", &end))
        }
        SiteRoleCommand::ConfirmActive(_) => wait_for_primary(context, args.timeout).await,
        SiteRoleCommand::Discard(_) => {
            wait_until_discarded(context, deadline).await?;
            context.write(&changes_report(&reply, false))
        }
    }
}

/// Ends a site switchover or demotion, so that this site accepts writes again.
pub async fn abort(
    context: &Context,
    change: &ChangeArgs,
    timeout: Duration,
) -> Result<(), CliError> {
    let Some(reply) = submit(context, &Call::Abort, change, "cancel", timeout).await? else {
        return Ok(());
    };
    let id = &reply.request_id;
    let end = follow_demotion(context, id, Deadline::after(timeout)).await?;
    if end.outcome() != DemotionOutcome::Aborted {
        let text = format!("it was too late to abort: {}", end.text);
        return Err(CliError::new(ExitKind::Failed, text));
    }
    context.write(&outcome_report(id, "aborted", &end))
}

/// Asks for confirmation and sends the call, or prints the result of a dry run and returns `None`.
pub(super) async fn submit(
    context: &Context,
    call: &Call,
    change: &ChangeArgs,
    verb: &str,
    timeout: Duration,
) -> Result<Option<v1::SiteRoleReply>, CliError> {
    let is_abort = matches!(call, Call::Abort);
    let mut message = v1::SiteRoleRequest {
        request_id: String::new(),
        by: requester(change.reason.as_deref()),
        dry_run: true,
    };
    if change.dry_run || !context.global.yes {
        let preview = send(context, call, &message).await?;
        if change.dry_run {
            context.write(&changes_report(&preview, true))?;
            return Ok(None);
        }
        confirm::require_terminal(false, verb)?;
        confirm::prompt(&[preview.changes, preview.warnings].concat().join("\n"))?;
        // Abort only the demotion that the operator has seen.
        message.request_id = preview.request_id;
    }
    if !is_abort {
        message.request_id = format!("{:016x}", rand::random::<u64>());
    }
    message.dry_run = false;
    let is_repeatable = matches!(call, Call::Switchover | Call::Demote { force: false, .. });
    let if_unknown = if is_repeatable {
        timeout
    } else {
        Duration::ZERO
    };
    let attempt = async || send(context, call, &message).await;
    resend(Duration::ZERO, if_unknown, attempt).await.map(Some)
}

/// Sends the call once.
async fn send(
    context: &Context,
    call: &Call,
    message: &v1::SiteRoleRequest,
) -> Result<v1::SiteRoleReply, CliError> {
    let invoke =
        async |client: &mut SiteRolesClient<Channel>, request| invoke(call, client, request).await;
    context.client.change(None, message.clone(), invoke).await
}

async fn invoke(
    call: &Call,
    client: &mut SiteRolesClient<Channel>,
    request: Request<v1::SiteRoleRequest>,
) -> Result<Response<v1::SiteRoleReply>, Status> {
    match call {
        Call::Switchover => client.switch_site(request).await,
        Call::Demote { to, force } => {
            let request = request.map(|message| v1::DemoteSiteRequest {
                request_id: message.request_id,
                by: message.by,
                dry_run: message.dry_run,
                to: to.clone(),
                force: *force,
            });
            client.demote_site(request).await
        }
        Call::Abort => client.abort_demotion(request).await,
        Call::ConfirmActive => client.confirm_active(request).await,
        Call::Discard => client.discard_diverged(request).await,
    }
}

/// Shows the stages of a demotion on stderr until its outcome is known.
pub(super) async fn follow_demotion(
    context: &Context,
    id: &str,
    deadline: Deadline,
) -> Result<v1::DemotionProgress, CliError> {
    let is_in_doubt = Cell::new(false);
    let poll = async || {
        let request_id = id.to_owned();
        let message = v1::GetDemotionRequest { request_id };
        let read = context.client.read(message, SiteRolesClient::get_demotion);
        let progress = read.await?;
        Ok(match progress.outcome() {
            DemotionOutcome::Done | DemotionOutcome::Aborted | DemotionOutcome::Superseded => {
                Progress::Done(progress)
            }
            outcome @ (DemotionOutcome::Running | DemotionOutcome::InDoubt) => {
                is_in_doubt.set(outcome == DemotionOutcome::InDoubt);
                Progress::Stage(progress.text)
            }
            DemotionOutcome::Unspecified => Progress::Stale,
        })
    };
    follow(deadline, poll, |last| {
        unfinished(id, last, is_in_doubt.get())
    })
    .await
}

fn unfinished(id: &str, stage: &str, is_in_doubt: bool) -> String {
    if is_in_doubt {
        format!(
            "the site switchover is in doubt: {stage}. It completes or aborts when the sites reach \
             each other. Until then, run `clusterctl site status` on the other site; only if that \
             site is passive or fenced, run `clusterctl promote-cluster` on this one"
        )
    } else {
        format!(
            "request {id} has not finished ({stage}) and is still running; follow it with \
             `clusterctl site status` on both sites. Until the other site has taken over, \
             `clusterctl cancel demotion` ends it"
        )
    }
}

/// Fails unless the demotion has succeeded.
pub(super) fn require_done(operation: &str, end: &v1::DemotionProgress) -> Result<(), CliError> {
    if end.outcome() == DemotionOutcome::Done {
        return Ok(());
    }
    let text = format!("{operation} was aborted: {}", end.text);
    Err(CliError::new(ExitKind::Failed, text))
}

/// Waits until a member accepts writes, and prints its name.
pub(super) async fn wait_for_primary(context: &Context, timeout: Duration) -> Result<(), CliError> {
    let wanted = Wait {
        healthy: false,
        primary: None,
        streaming: false,
        open: true,
        timeout,
    };
    let status = wait::until(context, timeout, |status| wait::unmet(status, &wanted)).await?;
    wait::write_primary(context, &status)
}

/// Waits until every member reports that it has no copy of diverged data.
async fn wait_until_discarded(context: &Context, deadline: Deadline) -> Result<(), CliError> {
    let poll = async || {
        let read = context
            .client
            .read(v1::ListDivergedRequest {}, SiteRolesClient::list_diverged);
        let listing = read.await?;
        let kept = listing.directories.iter();
        let kept = kept.map(|kept| format!("{} still has {}", kept.member, kept.path));
        let unknown = listing.unreachable.iter();
        let unknown = unknown.map(|member| format!("{member} is unreachable"));
        Ok(match kept.chain(unknown).collect::<Vec<_>>().as_slice() {
            [] => Progress::Done(()),
            remaining => Progress::Waiting(remaining.join("; ")),
        })
    };
    follow(deadline, poll, |last| {
        format!("the removal is recorded, but {last}")
    })
    .await
}

/// Renders what was, or would be, changed, in the format of `settings set`.
pub(super) fn changes_report(reply: &v1::SiteRoleReply, is_dry_run: bool) -> Report {
    let reply = v1::ChangeSettingsReply {
        changes: reply.changes.clone(),
        lowers: reply.warnings.clone(),
        notes: reply.notes.clone(),
        ..v1::ChangeSettingsReply::default()
    };
    settings::commands::changed(&reply, is_dry_run)
}

fn outcome_report(id: &str, outcome: &str, end: &v1::DemotionProgress) -> Report {
    let columns = ["request", "outcome", "primary", "text"];
    let cells = [id, outcome, end.primary(), end.text.as_str()];
    let data = serde_json::json!({
        "request": id, "outcome": outcome, "primary": end.primary, "text": end.text,
    });
    Report::record(format!("Done: {}\n", end.text), data, columns, cells)
}
