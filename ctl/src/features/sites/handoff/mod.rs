//! `handoff`: moves the database to this site after a disaster.

mod progress;
mod protect;
mod render;

use std::path::Path;
use std::time::Duration;

use cluster_core::features::sites::state::{Confirmation, HandoffStep};
use cluster_host::clock::millis;
use cluster_proto::v1::{self, handoffs_client::HandoffsClient};

use super::args::handoff::{
    HandoffCommand, HandoffDatabase, Protect, ReportTimestamp, ResetState, StepArgs,
};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::{Report, confirm, survey};
use progress::{Session, state_of, unchanged};

/// Time for a reply, in addition to reading the archive.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `database` may read the archive. A short `--timeout` must not cost archived WAL.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a subcommand of `handoff`.
///
/// # Errors
/// The step is refused, fails, or has not ended in time.
pub async fn run(context: &Context, command: &HandoffCommand) -> Result<(), CliError> {
    let (step, args) = match command {
        HandoffCommand::Status(watch) => {
            let report = async |context: &Context| {
                let status = progress::status(&context.client).await?;
                Ok(render::status(&status, context.paint))
            };
            return context.show(*watch, report).await;
        }
        HandoffCommand::ReportTimestamp(args) => return report_timestamp(context, args).await,
        HandoffCommand::ResetState(args) => return Box::pin(reset_state(context, args)).await,
        HandoffCommand::Database(args) => return Box::pin(database(context, args)).await,
        HandoffCommand::Finish(args) => return Box::pin(finish(context, args)).await,
        HandoffCommand::Protect(args) => return Box::pin(protect_site(context, args)).await,
        HandoffCommand::Deprovision(args) => (HandoffStep::Deprovisioning, args),
        HandoffCommand::Promote(args) => (HandoffStep::Promotion, args),
        HandoffCommand::Reprovision(args) => (HandoffStep::Reprovisioning, args),
        HandoffCommand::Migrate(args) => (HandoffStep::Migration, args),
    };
    if is_dangerous(step) {
        require_terminal(context, args)?;
    }
    let report = Box::pin(run_steps(context, &[step], args)).await?;
    context.write(&report)
}

fn is_dangerous(step: HandoffStep) -> bool {
    matches!(step, HandoffStep::Deprovisioning | HandoffStep::Promotion)
}

fn effect(step: HandoffStep) -> &'static str {
    match step {
        HandoffStep::Confirmation => "report the state that would survive",
        HandoffStep::Deprovisioning => "give up the other site; if paired, it stops its primary",
        HandoffStep::Resolution => "stop following the other site",
        HandoffStep::Promotion => "promote this site; commits that it has not received are lost",
        HandoffStep::Reprovisioning => "wait for the standbys and synchronous replication",
        HandoffStep::Migration => "copy the backup schedules and run on_handoff",
        HandoffStep::Protection => "take a full backup and verify it",
    }
}

fn require_terminal(context: &Context, args: &StepArgs) -> Result<(), CliError> {
    confirm::require_terminal(context.global.yes || args.change.dry_run, "handoff")
}

fn warn_of_live_source(is_source_primary: bool) {
    if is_source_primary {
        eprintln!(
            "clusterctl: warning: the source is a live primary, and its new commits would be \
             lost; `clusterctl site switchover` and `demote-cluster` lose nothing"
        );
    }
}

fn warn_of_differences(status: Option<&v1::HandoffStatus>) {
    for warning in status.iter().flat_map(|status| &status.warnings) {
        eprintln!("clusterctl: warning: {warning}");
    }
}

fn ask(context: &Context, effects: &[String]) -> Result<(), CliError> {
    if context.global.yes {
        return Ok(());
    }
    confirm::prompt(&format!("This will:\n  - {}", effects.join("\n  - ")))
}

fn report_request(members: &[String], limit: Duration) -> v1::HandoffReportRequest {
    v1::HandoffReportRequest {
        members: members.to_vec(),
        archive_timeout_ms: millis(limit),
    }
}

async fn report_timestamp(context: &Context, args: &ReportTimestamp) -> Result<(), CliError> {
    let message = report_request(&args.members, args.timeout);
    let call = HandoffsClient::report_timestamp;
    let limit = Some(args.timeout.saturating_add(REPLY_TIMEOUT));
    let report = context.client.change(limit, message, call).await;
    let report = report.map_err(unchanged)?;
    warn_of_live_source(report.is_source_primary);
    context.write(&render::report(&report, context.paint))?;
    if report.archive_error.is_none() {
        return Ok(());
    }
    let text = "the report is incomplete: the upstream archive is not counted";
    Err(CliError::new(ExitKind::Failed, text))
}

fn warn_of_archive(report: &v1::HandoffReport) {
    if let Some(error) = &report.archive_error {
        eprintln!("clusterctl: warning: the upstream archive is not counted: {error}");
    }
}

/// Reads the token from the JSON output of `report-timestamp`.
fn read_token(path: &Path) -> Result<String, CliError> {
    let invalid = |cause: String| {
        let text = format!("could not read the report {}: {cause}", path.display());
        CliError::new(ExitKind::Usage, text)
    };
    let text = if path == Path::new("-") {
        cluster_host::text::read_from(std::io::stdin())
    } else {
        cluster_host::text::read(path)
    };
    let text = text.map_err(|error| invalid(error.to_string()))?;
    let report: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let token = report["token"].as_str().map(str::to_owned);
    token.ok_or_else(|| invalid("expected the output of `report-timestamp -o json`".to_owned()))
}

async fn reset_state(context: &Context, args: &ResetState) -> Result<(), CliError> {
    require_terminal(context, &args.step)?;
    let token = match &args.report {
        Some(path) => read_token(path)?,
        None => args.token.clone().unwrap_or_default(),
    };
    let confirmation = token.trim().parse::<Confirmation>();
    let confirmation =
        confirmation.map_err(|error| CliError::new(ExitKind::Usage, error.to_string()))?;
    let token = confirmation.to_string();
    let mut session = Session::new(&context.client, &args.step);
    let message = |change| v1::ResetStateRequest {
        change: Some(change),
        token: token.clone(),
    };
    let call = HandoffsClient::reset_state;
    // The member reads the archive if the participants lack the reported position.
    let limit = Some(ARCHIVE_TIMEOUT + REPLY_TIMEOUT);
    let preview = session.send(limit, message(session.change(true)), call);
    let preview = preview.await.map_err(unchanged)?;
    warn_of_live_source(preview.is_source_primary);
    warn_of_differences(Some(&preview));
    let effects = [format!(
        "keep all WAL up to {} (last commit: {}) and {}",
        confirmation.end,
        render::time(confirmation.last_commit_unix_ms),
        effect(HandoffStep::Resolution)
    )];
    if args.step.change.dry_run {
        return context.write(&render::dry_run(&effects));
    }
    ask(context, &effects)?;
    session.restart_timer();
    let started = session.send(limit, message(session.change(false)), call);
    let started = started.await?;
    let status = session.wait(HandoffStep::Resolution, started).await?;
    context.write(&render::status(&status, context.paint))
}

async fn database(context: &Context, args: &HandoffDatabase) -> Result<(), CliError> {
    require_terminal(context, &args.step)?;
    let mut session = Session::new(&context.client, &args.step);
    let limit = Some(ARCHIVE_TIMEOUT + REPLY_TIMEOUT);
    let message = |change| v1::HandOffDatabaseRequest {
        change: Some(change),
        report: Some(report_request(&args.members, ARCHIVE_TIMEOUT)),
        oldest_acceptable: args.oldest_acceptable.clone(),
    };
    let call = HandoffsClient::hand_off_database;
    let is_previewed = args.step.change.dry_run || !context.global.yes;
    if is_previewed {
        let preview = session.send(limit, message(session.change(true)), call);
        let preview = preview.await.map_err(unchanged)?;
        warn_of_differences(preview.status.as_ref());
        let report = preview.report.unwrap_or_default();
        warn_of_live_source(report.is_source_primary);
        warn_of_archive(&report);
        let effects = [HandoffStep::Resolution, HandoffStep::Promotion];
        let effects = effects.map(|step| effect(step).to_owned());
        let shown = render::report(&report, context.paint);
        if args.step.change.dry_run {
            let mut plan = render::dry_run(&effects);
            plan.human.insert_str(0, &shown.human);
            plan.data["report"] = shown.data;
            return context.write(&plan);
        }
        eprint!("{}", shown.human);
        ask(context, &effects)?;
        session.restart_timer();
    }
    let reply = session.send(limit, message(session.change(false)), call);
    let reply = reply.await?;
    if let Some(report) = reply.report.as_ref().filter(|_| !is_previewed) {
        warn_of_live_source(report.is_source_primary);
        warn_of_archive(report);
        warn_of_differences(reply.status.as_ref());
        eprint!("{}", survey(&report.survey));
    }
    let started = reply.status.unwrap_or_default();
    let resolved = session.wait(HandoffStep::Resolution, started).await?;
    // The Raft leader starts the promotion.
    let status = session.wait(HandoffStep::Promotion, resolved).await?;
    context.write(&render::status(&status, context.paint))
}

/// Runs the protection. A pairing is checked before the backup, and made after it.
async fn protect_site(context: &Context, args: &Protect) -> Result<(), CliError> {
    let mut pairing = protect::pair(context, args, true).await?;
    let report = Box::pin(run_steps(context, &[HandoffStep::Protection], &args.step)).await?;
    if !args.step.change.dry_run {
        let paired = protect::pair(context, args, false).await;
        pairing = paired.map_err(after_changes)?;
    }
    context.write(&protect::with_pairing(report, pairing))
}

/// Earlier steps of this command have changed the cluster, which these exit codes would deny.
fn after_changes(error: CliError) -> CliError {
    match error.kind {
        ExitKind::Refused => CliError::new(ExitKind::Failed, error.message),
        ExitKind::Unreachable => CliError::new(ExitKind::TimedOut, error.message),
        _ => error,
    }
}

async fn finish(context: &Context, args: &StepArgs) -> Result<(), CliError> {
    require_terminal(context, args)?;
    let status = progress::status(&context.client).await?;
    if state_of(&status, HandoffStep::Resolution) != "done" {
        let text = "the state is not resolved: run `clusterctl handoff reset-state` or \
                    `clusterctl handoff database` first";
        return Err(CliError::new(ExitKind::Refused, text));
    }
    let mut steps = HandoffStep::ALL.to_vec();
    steps.retain(|step| state_of(&status, *step) != "done");
    context.write(&run_steps(context, &steps, args).await?)
}

/// Runs the steps in order, and stops at the first that fails.
async fn run_steps(
    context: &Context,
    steps: &[HandoffStep],
    args: &StepArgs,
) -> Result<Report, CliError> {
    let mut session = Session::new(&context.client, args);
    let Some(first) = steps.first() else {
        let status = progress::status(&context.client).await?;
        return Ok(render::status(&status, context.paint));
    };
    let mut status = session.begin(*first, true).await.map_err(unchanged)?;
    let effects: Vec<String> = steps.iter().map(|step| effect(*step).to_owned()).collect();
    warn_of_live_source(status.is_source_primary);
    warn_of_differences(Some(&status));
    if args.change.dry_run {
        return Ok(render::dry_run(&effects));
    }
    if steps.iter().copied().any(is_dangerous) {
        ask(context, &effects)?;
        session.restart_timer();
    }
    for step in steps {
        let started = match session.begin(*step, false).await {
            Err(error) if step != first => return Err(after_changes(error)),
            result => result?,
        };
        status = session.wait(*step, started).await?;
    }
    Ok(render::status(&status, context.paint))
}

pub(crate) async fn cancel(context: &Context, args: &StepArgs) -> Result<(), CliError> {
    let session = Session::new(&context.client, args);
    let call = HandoffsClient::cancel_handoff;
    let before = session.send(None, session.change(true), call).await;
    let before = before.map_err(unchanged)?;
    let steps = [HandoffStep::Deprovisioning, HandoffStep::Promotion];
    if steps
        .iter()
        .any(|step| state_of(&before, *step) != "pending")
    {
        eprintln!(
            "clusterctl: warning: a paired site stays fenced; one of the two sites must then be \
             promoted"
        );
    }
    if args.change.dry_run {
        return context.write(&render::dry_run(&["cancel the handoff".to_owned()]));
    }
    let status = session.send(None, session.change(false), call).await?;
    context.write(&render::status(&status, context.paint))
}
