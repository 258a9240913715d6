//! `restore`: in-place point-in-time recovery of the whole cluster, and its `status`, `confirm` and
//! `undo` subcommands.

use std::time::Duration;

use cluster_host::clock::now_unix_ms;
use cluster_proto::json::extend;
use cluster_proto::v1;
use cluster_proto::v1::restore_target::Target;
use cluster_proto::v1::restores_client::RestoresClient;
use serde_json::json;

use super::args::{Restore, RestoreCommand};
use super::{sandbox, tables};
use crate::client::Channel;
use crate::client::follow::{Deadline, Progress, follow};
use crate::client::quorum::until_open;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::backups::dispatch::{call_first_capable_member, switch_wal, target};
use crate::options::ChangeArgs;
use crate::output::text::stage;
use crate::output::{Report, confirm};
use crate::request::requester;
use crate::units::{format_bytes, format_duration, format_timestamp};

/// Long, because the member may have to search the WAL archive for a transaction.
const PLAN_TIMEOUT: Duration = Duration::from_secs(660);
/// Timeout for `confirm` and `undo`. Members revert by renaming directories, which is fast.
const FINISH_TIMEOUT: Duration = Duration::from_secs(120);
/// Time allowed for a member to learn of a restore that the leader has accepted.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `restore` or one of its subcommands.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn run(context: &Context, args: &Restore) -> Result<(), CliError> {
    match &args.command {
        None if args.sandbox => sandbox::start(context, args).await,
        None if !args.table.is_empty() => Box::pin(tables::restore(context, args)).await,
        None => begin(context, args).await,
        Some(RestoreCommand::Status(watch)) => {
            context
                .show(*watch, async |context| {
                    Ok(report(get(context).await?.as_ref()))
                })
                .await
        }
        Some(RestoreCommand::Confirm(change)) => {
            let question = "Keep the restored cluster, and let its scheduled jobs run. Any pre-restore data \
             directory is deleted permanently.";
            confirm_or_undo(context, change, question, true).await
        }
        Some(RestoreCommand::Sandboxes) => sandbox::list(context).await,
        Some(RestoreCommand::StopSandbox { id }) => sandbox::stop(context, id).await,
        Some(RestoreCommand::Undo(change)) => undo(context, change).await,
    }
}

pub(crate) async fn undo(context: &Context, change: &ChangeArgs) -> Result<(), CliError> {
    let question = "Revert to the state before the restore. Everything written since the restore is \
                    discarded, sessions are terminated and writes pause for a few seconds.";
    confirm_or_undo(context, change, question, false).await
}

async fn begin(context: &Context, args: &Restore) -> Result<(), CliError> {
    let yes = context.global.yes || args.change.dry_run;
    confirm::require_terminal(yes, "restore")?;
    let status = context.status().await?;
    let plan = plan(context, args, &status).await?;
    let text = describe_plan(&plan, &status);
    if args.change.dry_run {
        let human = format!("{text}Nothing was changed.\n");
        return context.write(&plan_report(&plan, human));
    }
    if !context.global.yes {
        eprint!("{text}");
        confirm::prompt(&format!(
            "Restore the whole cluster {} to {}. Its subscriptions are disabled, and its scheduled jobs are held back.",
            status.cluster, plan.target
        ))?;
    }
    switch_wal(context, &status).await;
    let mut confirmed = target(&args.target);
    // A relative time must not move between the plan and its confirmation.
    if let Some(Target::Time(time)) = &mut confirmed.target {
        time.clone_from(&plan.target);
    }
    let message = v1::BeginRestoreRequest {
        request_id: format!("{:016x}", rand::random::<u64>()),
        target: Some(confirmed),
        backup: plan.backup.clone(),
        member: plan.member.clone(),
        by: requester(args.change.reason.as_deref()),
    };
    let id = message.request_id.clone();
    context
        .client
        .change(None, message, RestoresClient::begin)
        .await?;
    let is_over = |restore: &v1::Restore| {
        // Another operator can confirm it between two polls.
        let has_ended = matches!(&*restore.stage, "open" | "confirmed" | "failed");
        restore.id == id && (args.no_wait || has_ended)
    };
    // Even with --no-wait, the polled member may learn of the restore slightly later.
    let timeout = if args.no_wait {
        PROPAGATION_TIMEOUT
    } else {
        args.timeout
    };
    follow_restore(context, timeout, is_over).await
}

async fn plan(
    context: &Context,
    args: &Restore,
    status: &v1::Status,
) -> Result<v1::RestorePlan, CliError> {
    let message = v1::PlanRestoreRequest {
        target: Some(target(&args.target)),
        backup: args.backup.clone().unwrap_or_default(),
    };
    let call = RestoresClient::plan;
    let member = args.member.as_deref();
    call_first_capable_member(context, member, status, PLAN_TIMEOUT, message, call).await
}

fn describe_plan(plan: &v1::RestorePlan, status: &v1::Status) -> String {
    let complete = u64::try_from(plan.complete_unix_ms).unwrap_or(0);
    let mut text = format!(
        "Restore plan for cluster {}, target {}\n  - {} restores backup {} (completed {}, \
         {}), then replays WAL along timeline {}\n",
        status.cluster,
        plan.target,
        plan.member,
        plan.backup,
        format_timestamp(complete),
        format_bytes(plan.bytes),
        plan.timeline
    );
    let verified = status.verifications.as_ref();
    let verified = verified.and_then(|job| job.newest_stored.as_ref()?.verification.as_ref());
    if let Some((result, rto)) =
        verified.and_then(|verification| Some((verification, verification.rto_ms?)))
    {
        text.push_str(&format!(
            "  - the latest verification restored {} in {}\n",
            format_bytes(result.bytes),
            format_duration(rto)
        ));
    }
    for note in &plan.notes {
        text.push_str(&format!("  - {note}\n"));
    }
    text
}

fn plan_report(plan: &v1::RestorePlan, human: String) -> Report {
    let columns = ["member", "target", "backup", "timeline", "bytes"];
    let (timeline, bytes) = (plan.timeline.to_string(), plan.bytes.to_string());
    let cells = [&*plan.member, &plan.target, &plan.backup, &timeline, &bytes];
    let data = extend(plan, json!({ "dry_run": true }));
    Report::record(human, data, columns, cells)
}

async fn get(context: &Context) -> Result<Option<v1::Restore>, CliError> {
    let reply = context
        .client
        .read(v1::GetRestoreRequest {}, RestoresClient::get)
        .await?;
    Ok(reply.restore)
}

/// Prints each change of progress on stderr until `is_over` returns true.
async fn follow_restore(
    context: &Context,
    timeout: Duration,
    is_over: impl Fn(&v1::Restore) -> bool,
) -> Result<(), CliError> {
    let poll = async || {
        Ok(match get(context).await? {
            Some(restore) if is_over(&restore) => Progress::Done(restore),
            Some(restore) => {
                Progress::Stage(format!("{}: {}", stage(&restore.stage), restore.text))
            }
            None => Progress::Stale,
        })
    };
    let unfinished = |last: &str| {
        format!("the restore has not finished ({last}); follow it with `clusterctl restore status`")
    };
    let restore = follow(Deadline::after(timeout), poll, unfinished).await?;
    if restore.stage == "failed" {
        return Err(CliError::new(ExitKind::Failed, restore.text));
    }
    if matches!(&*restore.stage, "open" | "undone") {
        until_open(&context.client, 0).await?;
    }
    context.write(&report(Some(&restore)))
}

async fn confirm_or_undo(
    context: &Context,
    change: &ChangeArgs,
    question: &str,
    should_keep: bool,
) -> Result<(), CliError> {
    if !change.dry_run && !context.global.yes {
        confirm::require_terminal(false, "restore")?;
        if let Some(restore) = get(context).await? {
            eprint!("{}", report(Some(&restore)).human);
        }
        confirm::prompt(question)?;
    }
    let message = v1::EndRestoreRequest {
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
    };
    let call = async |client: &mut RestoresClient<Channel>, request| {
        if should_keep {
            client.confirm(request).await
        } else {
            client.undo(request).await
        }
    };
    let response = context.client.change(None, message, call).await?;
    if response.id.is_empty() && should_keep {
        let text = match change.dry_run {
            true => "Dry run: the scheduled jobs would be released",
            false => "The scheduled jobs are released",
        };
        return context.write(&Report::single("text", text));
    }
    if change.dry_run {
        return context.write(&report(Some(&response)));
    }
    let ended = ["confirmed", "undone", "failed"];
    let is_over = |restore: &v1::Restore| {
        ended.contains(&restore.stage.as_str()) && restore.id == response.id
    };
    match follow_restore(context, FINISH_TIMEOUT, is_over).await {
        // An undo before anything was changed ends in stage `failed`, which is the requested
        // outcome.
        Err(error) if error.kind == ExitKind::Failed && !should_keep => {
            context.write(&Report::single("text", &error.message))
        }
        ended => ended,
    }
}

/// Renders `restore status`.
pub fn report(restore: Option<&v1::Restore>) -> Report {
    let Some(restore) = restore else {
        return Report::single("text", "The cluster has never been restored");
    };
    let mut human = format!(
        "Restore to {}: {}\n{}\nrequested {} ({} ago) by {}\n",
        restore.target,
        stage(&restore.stage),
        restore.text,
        format_timestamp(restore.at_unix_ms),
        format_duration(now_unix_ms().saturating_sub(restore.at_unix_ms)),
        restore.by
    );
    if !restore.end.is_empty() {
        let newest = restore.newest_commit_unix_ms;
        let newest = newest.map(|at| format!("; last commit at {}", format_timestamp(at)));
        human.push_str(&format!(
            "restored on {} from backup {}, up to {} on timeline {}{}\n",
            restore.member,
            restore.backup,
            restore.end,
            restore.timeline,
            newest.unwrap_or_default()
        ));
    }
    if !restore.keep_aside.is_empty() {
        let names = restore.keep_aside.join(", ");
        let state = match &*restore.stage {
            "confirmed" => "still being deleted",
            _ => "kept",
        };
        human.push_str(&format!(
            "pre-restore data directories are {state} on {names}\n"
        ));
    }
    let columns = ["id", "target", "stage", "text"];
    let cells = [&*restore.id, &restore.target, &restore.stage, &restore.text];
    Report::record(human, json!(restore), columns, cells)
}
