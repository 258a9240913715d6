//! `backup verify` and `backup prune`. A member's daemon does the work, because it has the
//! repository's credentials and keys. A dry run finds that member first.

use std::time::Duration;

use cluster_core::base::units::show_duration;
use cluster_core::features::backups::state::run::Verdict;
use cluster_proto::v1::{self, repository_client::RepositoryClient};
use tonic::Request;

use crate::client::is_broken_connection;
use crate::client::rpc::{Reply, Service, invoke};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::backups::args::{PruneBackups, VerifyBackup};
use crate::features::backups::dispatch::call_first_capable_member;
use crate::output::{Report, confirm};
use crate::request::requester;

/// A dry run lists the repository.
const PLAN_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn verify(context: &Context, args: &VerifyBackup) -> Result<(), CliError> {
    let (status, member) = (context.status().await?, args.job.member.as_deref());
    let message = |dry_run| v1::VerifyBackupRequest {
        by: requester(args.job.change.reason.as_deref()),
        dry_run,
        backup: args.backup.clone(),
        level: args.level.map(|level| level.as_str().to_owned()),
    };
    let call = RepositoryClient::verify_backup;
    let plan =
        call_first_capable_member(context, member, &status, PLAN_TIMEOUT, message(true), call);
    let plan = plan.await?;
    let v1::VerifyBackupReply { member, level, .. } = &plan;
    let subject = format!("backup {} at level {level} on {member}", plan.backup());
    if args.job.change.dry_run {
        let human = format!("Dry run: verify {subject}\nNothing was changed.\n");
        return context.write(&report(human, &plan, true));
    }
    eprintln!("Verifying {subject} …");
    let timeout = args.job.timeout;
    let reply = run_on(context, &status, member, timeout, message(false), call).await?;
    context.write(&report(reply.text.clone(), &reply, false))?;
    if reply.verdict() == Verdict::Successful.as_str() {
        return Ok(());
    }
    let remedy = "the backup could not be verified; fix the cause, or take a new backup with `clusterctl backup create --full`";
    Err(CliError::new(ExitKind::NotReady, remedy))
}

pub(super) async fn prune(context: &Context, args: &PruneBackups) -> Result<(), CliError> {
    let change = &args.job.change;
    confirm::require_terminal(context.global.yes || change.dry_run, "backup prune")?;
    let (status, member) = (context.status().await?, args.job.member.as_deref());
    let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let mut message = v1::PruneBackupsRequest {
        by: requester(change.reason.as_deref()),
        dry_run: true,
        keep_window_ms: args.keep_window.map(milliseconds),
        keep_at_least: args.keep_at_least,
    };
    let call = RepositoryClient::prune_backups;
    let dry_run = message.clone();
    let plan =
        call_first_capable_member(context, member, &status, PLAN_TIMEOUT, dry_run, call).await?;
    let window = show_duration(Duration::from_millis(plan.keep_window_ms));
    let text = format!(
        "Prune with keep_window={window} and keep_at_least={}\n{}",
        plan.keep_at_least, plan.text
    );
    if change.dry_run {
        let human = format!("{text}Nothing was changed.\n");
        return context.write(&report(human, &plan, true));
    }
    if !context.global.yes {
        confirm::prompt(&format!("{text}Deleting cannot be undone."))?;
    }
    // The confirmed retention applies even if the settings have changed since.
    message.keep_window_ms = Some(plan.keep_window_ms);
    message.keep_at_least = Some(plan.keep_at_least);
    message.dry_run = false;
    let timeout = args.job.timeout;
    let reply = run_on(context, &status, &plan.member, timeout, message, call).await?;
    if reply.has_failed {
        return Err(CliError::new(ExitKind::Failed, reply.text));
    }
    context.write(&report(format!("Done: {}\n", reply.text), &reply, false))
}

/// Sends the request once. The member continues the job if the connection is lost.
async fn run_on<S: Service, M, T>(
    context: &Context,
    status: &v1::Status,
    member: &str,
    timeout: Duration,
    message: M,
    call: impl AsyncFn(&mut S, Request<M>) -> Reply<T>,
) -> Result<T, CliError> {
    let address = &super::choose_member(status, Some(member))?.addresses().peer;
    let channel = context.client.channel(address).await?;
    let response = invoke(call, channel, context.client.authorised(message)?);
    match tokio::time::timeout(timeout, response).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(error)) if !is_broken_connection(&error) => Err(CliError::from_status(&error)),
        Ok(Err(_)) | Err(_) => Err(CliError::new(
            ExitKind::TimedOut,
            format!("no result from {member} yet; `clusterctl audit list` will show the outcome"),
        )),
    }
}

/// TSV has a column for each field of the reply.
fn report(human: String, reply: &impl serde::Serialize, dry_run: bool) -> Report {
    let mut data = serde_json::json!(reply);
    data["dry_run"] = dry_run.into();
    let cell = |value: &serde_json::Value| match value {
        serde_json::Value::Null => String::new(),
        serde_json::Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let fields = data.as_object().into_iter().flatten();
    let (header, cells) = fields
        .map(|(key, value)| (key.clone(), cell(value)))
        .unzip();
    let rows = vec![header, cells];
    Report { human, data, rows }
}
