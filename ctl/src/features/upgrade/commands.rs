//! `upgrade`: a new major version of PostgreSQL, and its subcommands.

use std::fmt::Write as _;
use std::time::Duration;

use cluster_proto::json::extend;
use cluster_proto::v1;
use cluster_proto::v1::upgrades_client::UpgradesClient;
use serde_json::json;

use super::args::{Upgrade, UpgradeCommand};
use crate::client::follow::{Deadline, Progress, follow};
use crate::client::quorum::until_open;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::options::ChangeArgs;
use crate::output::{Report, confirm};
use crate::request::requester;
use crate::units::{format_duration, format_timestamp};

/// Timeout for `undo` and `confirm`. Members revert by renaming directories, which is fast.
const FINISH_TIMEOUT: Duration = Duration::from_secs(180);
/// The stages between the start of an upgrade and its first client.
const RUNNING: [&str; 4] = ["stopping", "converting", "relinking", "starting"];
/// The stages in which the old version serves again.
const REVERTED: [&str; 3] = ["undone", "cancelled", "failed"];

/// Runs `upgrade` or one of its subcommands.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn run(context: &Context, args: &Upgrade) -> Result<(), CliError> {
    match &args.command {
        None => start(context, args).await,
        Some(UpgradeCommand::Status(watch)) => {
            let show = async |context: &Context| Ok(report(get(context).await?.as_ref()));
            context.show(*watch, show).await
        }
        Some(UpgradeCommand::Undo(change)) => undo(context, change).await,
        Some(UpgradeCommand::Redo(change)) => redo(context, change).await,
        Some(UpgradeCommand::Confirm { change, timeout }) => keep(context, change, *timeout).await,
    }
}

async fn get(context: &Context) -> Result<Option<v1::Upgrade>, CliError> {
    let call = UpgradesClient::get_upgrade;
    Ok(context
        .client
        .read(v1::GetUpgradeRequest {}, call)
        .await?
        .upgrade)
}

/// Prints each stage on stderr until `is_over` accepts one.
async fn wait(
    context: &Context,
    id: &str,
    timeout: Duration,
    is_over: impl Fn(&v1::Upgrade) -> bool,
) -> Result<v1::Upgrade, CliError> {
    let poll = async || {
        Ok(match get(context).await?.filter(|it| it.id == id) {
            Some(upgrade) if is_over(&upgrade) => Progress::Done(upgrade),
            Some(upgrade) if upgrade.stage == "checked" => Progress::Stale,
            Some(upgrade) => Progress::Stage(upgrade.stage),
            None => Progress::Stale,
        })
    };
    let unfinished = |last: &str| {
        format!("the upgrade has not finished ({last}); follow it with `clusterctl upgrade status`")
    };
    follow(Deadline::after(timeout), poll, unfinished).await
}

async fn start(context: &Context, args: &Upgrade) -> Result<(), CliError> {
    let (to, dry_run) = (args.to.unwrap_or_default(), args.change.dry_run);
    confirm::require_terminal(context.global.yes || dry_run, "upgrade")?;
    // A repeated command follows the upgrade that it started.
    let is_begun = |it: &v1::Upgrade| {
        it.to == to && !dry_run && (RUNNING.contains(&&*it.stage) || it.stage == "unconfirmed")
    };
    let id = match get(context).await?.filter(is_begun) {
        Some(upgrade) => upgrade.id,
        None => {
            let checked = check(context, args).await?;
            if dry_run {
                send_undo(context, &checked, &args.change, false).await?;
                return write_dry_run(context, &checked, &describe_plan(&checked));
            }
            eprint!("{}", describe_plan(&checked));
            if let Err(error) = ask_and_start(context, &checked).await {
                // After a timeout the upgrade may have started.
                if matches!(error.kind, ExitKind::Usage | ExitKind::Refused) {
                    let _ = send_undo(context, &checked, &args.change, false).await;
                }
                return Err(error);
            }
            checked.id
        }
    };
    let is_over = |upgrade: &v1::Upgrade| {
        let stage = upgrade.stage.as_str();
        let has_ended = REVERTED.contains(&stage) || matches!(stage, "unconfirmed" | "confirmed");
        has_ended || args.no_wait && RUNNING.contains(&stage)
    };
    let upgrade = wait(context, &id, args.timeout, is_over).await?;
    if REVERTED.contains(&&*upgrade.stage) {
        let (from, cause) = (upgrade.from, upgrade.cause());
        let text = format!(
            "the upgrade ended ({}), and the cluster stays on PostgreSQL {from}: {cause}",
            upgrade.stage
        );
        return Err(CliError::new(ExitKind::Failed, text));
    }
    if !args.no_wait {
        until_open(&context.client, 0).await?;
    }
    context.write(&report(Some(&upgrade)))
}

async fn check(context: &Context, args: &Upgrade) -> Result<v1::Upgrade, CliError> {
    let message = v1::CheckUpgradeRequest {
        request_id: format!("{:016x}", rand::random::<u64>()),
        to: args.to.unwrap_or_default(),
        copy: args.copy,
        by: requester(args.change.reason.as_deref()),
    };
    let call = UpgradesClient::check_upgrade;
    let id = context.client.change(None, message, call).await?.id;
    let upgrade = wait(context, &id, args.timeout, |it| it.stage != "checking").await?;
    if upgrade.stage != "checked" {
        let text = format!(
            "the checks did not pass, and nothing was changed: {}",
            upgrade.cause()
        );
        return Err(CliError::new(ExitKind::Refused, text));
    }
    Ok(upgrade)
}

async fn ask_and_start(context: &Context, checked: &v1::Upgrade) -> Result<(), CliError> {
    if !context.global.yes {
        confirm::prompt(&format!(
            "Stop the database and upgrade it to PostgreSQL {}.",
            checked.to
        ))?;
    }
    let message = v1::StartUpgradeRequest {
        id: checked.id.clone(),
    };
    let call = UpgradesClient::start_upgrade;
    context.client.change(None, message, call).await.map(drop)
}

async fn send_undo(
    context: &Context,
    upgrade: &v1::Upgrade,
    change: &ChangeArgs,
    dry_run: bool,
) -> Result<(), CliError> {
    let message = v1::UndoUpgradeRequest {
        id: upgrade.id.clone(),
        discard_commits: upgrade.switched_unix_ms.is_some(),
        by: requester(change.reason.as_deref()),
        dry_run,
    };
    let call = UpgradesClient::undo_upgrade;
    context.client.change(None, message, call).await.map(drop)
}

async fn latest(context: &Context, change: &ChangeArgs) -> Result<v1::Upgrade, CliError> {
    confirm::require_terminal(context.global.yes || change.dry_run, "upgrade")?;
    let found = get(context).await?;
    found.ok_or_else(|| CliError::new(ExitKind::Refused, "no upgrade has been started"))
}

/// Shows what a command does, and asks. Returns whether to carry it out.
fn ask(
    context: &Context,
    change: &ChangeArgs,
    upgrade: &v1::Upgrade,
    effect: &str,
) -> Result<bool, CliError> {
    if change.dry_run {
        write_dry_run(context, upgrade, &format!("{effect}\n"))?;
    } else if context.global.yes {
        eprintln!("{effect}");
    } else {
        confirm::prompt(effect)?;
    }
    Ok(!change.dry_run)
}

async fn undo(context: &Context, change: &ChangeArgs) -> Result<(), CliError> {
    let upgrade = latest(context, change).await?;
    if upgrade.stage == "undone" {
        return context.write(&report(Some(&upgrade)));
    }
    if REVERTED.contains(&&*upgrade.stage) {
        let text = format!(
            "there is nothing to undo: the cluster runs PostgreSQL {}",
            upgrade.from
        );
        return Err(CliError::new(ExitKind::Refused, text));
    }
    send_undo(context, &upgrade, change, true).await?;
    let effect = match upgrade.switched_unix_ms.map(format_timestamp) {
        None => format!("Stay on PostgreSQL {}. No commit is lost.", upgrade.from),
        Some(since) => format!(
            "Return to PostgreSQL {} with the data on {}. Every transaction committed since {since} \
             is discarded. Sessions are terminated, and the members that shared files with the new \
             version are cloned; until then there may be no synchronous standby. Subscriptions are \
             disabled, because their publishers do not resend the discarded changes.",
            upgrade.from, upgrade.keeper
        ),
    };
    if !ask(context, change, &upgrade, &effect)? {
        return Ok(());
    }
    send_undo(context, &upgrade, change, false).await?;
    let has_failed = |it: &v1::Upgrade| {
        it.stage == "unconfirmed" && it.last_switch_unix_ms > upgrade.last_switch_unix_ms
    };
    let is_over = |it: &v1::Upgrade| REVERTED.contains(&&*it.stage) || has_failed(it);
    let ended = wait(context, &upgrade.id, FINISH_TIMEOUT, is_over).await?;
    if has_failed(&ended) {
        let text = format!(
            "the cluster stays on PostgreSQL {}: {}",
            ended.to,
            ended.cause()
        );
        return Err(CliError::new(ExitKind::Failed, text));
    }
    if ended.stage == "undone" {
        until_open(&context.client, 0).await?;
    }
    context.write(&report(Some(&ended)))
}

async fn redo(context: &Context, change: &ChangeArgs) -> Result<(), CliError> {
    let upgrade = latest(context, change).await?;
    let discarded_since = upgrade
        .last_switch_unix_ms
        .filter(|_| upgrade.stage == "undone");
    let send = async |dry_run| {
        let message = v1::RedoUpgradeRequest {
            id: upgrade.id.clone(),
            discard_commits: discarded_since.is_some(),
            by: requester(change.reason.as_deref()),
            dry_run,
        };
        let call = UpgradesClient::redo_upgrade;
        context.client.change(None, message, call).await
    };
    send(true).await?;
    let mut effect = format!(
        "Return to PostgreSQL {} with the data from before the undo.",
        upgrade.to
    );
    if let Some(since) = discarded_since.map(format_timestamp) {
        let _ = write!(
            effect,
            " Every transaction committed since {since} is discarded."
        );
    }
    if !ask(context, change, &upgrade, &effect)? {
        return Ok(());
    }
    send(false).await?;
    let poll = async || {
        let status = context.status().await?;
        let is_open = status.open_primary().is_some();
        Ok(match get(context).await? {
            Some(upgrade) if is_open && upgrade.stage == "unconfirmed" => Progress::Done(upgrade),
            _ => Progress::Stage("waiting for a primary".to_owned()),
        })
    };
    let unfinished =
        |_: &str| "the new version has no primary yet; see `clusterctl status`".to_owned();
    let upgrade = follow(Deadline::after(FINISH_TIMEOUT), poll, unfinished).await?;
    context.write(&report(Some(&upgrade)))
}

async fn wait_for_backup(context: &Context, timeout: Duration) -> Result<(), CliError> {
    let poll = async || {
        Ok(match get(context).await? {
            Some(upgrade) if upgrade.awaits_backup => Progress::Stage(
                "waiting for the backup of the new database to be taken and verified".to_owned(),
            ),
            _ => Progress::Done(()),
        })
    };
    let unfinished = |last: &str| format!("the upgrade is not confirmed: still {last}");
    follow(Deadline::after(timeout), poll, unfinished).await
}

async fn keep(context: &Context, change: &ChangeArgs, timeout: Duration) -> Result<(), CliError> {
    let upgrade = latest(context, change).await?;
    if !change.dry_run {
        wait_for_backup(context, timeout).await?;
    }
    let send = async |dry_run| {
        let (id, by) = (upgrade.id.clone(), requester(change.reason.as_deref()));
        let message = v1::ConfirmUpgradeRequest { id, by, dry_run };
        let call = UpgradesClient::confirm_upgrade;
        context.client.change(None, message, call).await
    };
    send(true).await?;
    let effect = format!(
        "Keep PostgreSQL {}. The data directories of version {} are deleted permanently, and the \
         upgrade can no longer be undone.",
        upgrade.to, upgrade.from
    );
    if !ask(context, change, &upgrade, &effect)? {
        return Ok(());
    }
    send(false).await?;
    let upgrade = wait(context, &upgrade.id, FINISH_TIMEOUT, |it| {
        it.stage == "confirmed"
    })
    .await?;
    context.write(&report(Some(&upgrade)))
}

fn describe_plan(upgrade: &v1::Upgrade) -> String {
    let mut lines = Vec::new();
    for member in &upgrade.members {
        let work = match member.method.as_str() {
            "convert" => "runs pg_upgrade with hard links",
            "copy" => "runs pg_upgrade, then copies the database during the outage",
            "relink" => "links its own files to the new catalogs",
            _ => "is cloned afterwards",
        };
        let is_keeper = member.member == upgrade.keeper;
        let keeps = if is_keeper {
            ", and keeps the old data for `upgrade undo`"
        } else {
            ""
        };
        lines.push(format!("{} {work}{keeps}", member.member));
    }
    lines.extend(upgrade.rehearsal_ms.map(|ms| {
        format!(
            "the rehearsal took {}; expect an outage of that plus a few seconds",
            format_duration(ms)
        )
    }));
    if !upgrade.has_standby_at_start && upgrade.members.len() > 1 {
        let text = "WARNING: clients return without a synchronous standby until a clone is ready (see --copy)";
        lines.push(text.to_owned());
    }
    lines.extend(upgrade.losses.iter().map(|loss| format!("WARNING: {loss}")));
    lines.extend(upgrade.notes.iter().cloned());
    let title = format!("Upgrade from PostgreSQL {} to {}", upgrade.from, upgrade.to);
    format!("{title}\n  - {}\n", lines.join("\n  - "))
}

fn record(upgrade: &v1::Upgrade, human: String, data: serde_json::Value) -> Report {
    let (from, to) = (upgrade.from.to_string(), upgrade.to.to_string());
    let cells = [&*upgrade.id, &from, &to, &upgrade.stage];
    Report::record(human, data, ["id", "from", "to", "stage"], cells)
}

fn write_dry_run(context: &Context, upgrade: &v1::Upgrade, text: &str) -> Result<(), CliError> {
    let data = extend(upgrade, json!({ "dry_run": true }));
    context.write(&record(
        upgrade,
        format!("{text}Nothing was changed.\n"),
        data,
    ))
}

fn report(upgrade: Option<&v1::Upgrade>) -> Report {
    let Some(upgrade) = upgrade else {
        return Report::single("text", "No upgrade has been started");
    };
    let (from, to, stage) = (upgrade.from, upgrade.to, &upgrade.stage);
    let mut human = format!("Upgrade from PostgreSQL {from} to {to}: {stage}\n");
    let _ = writeln!(
        human,
        "requested {} by {}",
        format_timestamp(upgrade.at_unix_ms),
        upgrade.by
    );
    if let Some(cause) = &upgrade.cause {
        let _ = writeln!(human, "cause: {cause}");
    }
    for member in upgrade
        .members
        .iter()
        .filter(|_| upgrade.next_step.is_some())
    {
        let major = member
            .major
            .map_or("unknown".to_owned(), |it| it.to_string());
        let keeps = if member.keeps_old_data {
            ", keeps the old data"
        } else {
            ""
        };
        let problem = member
            .problem
            .as_ref()
            .map(|why| format!(" ({why})"))
            .unwrap_or_default();
        let _ = writeln!(
            human,
            "  {}: {}{problem}, version {major}{keeps}",
            member.member, member.method
        );
    }
    if upgrade.switched_unix_ms.is_some() {
        let state = if upgrade.is_analyzed {
            "collected"
        } else {
            "being collected"
        };
        let _ = writeln!(human, "planner statistics: {state}");
        human.extend(upgrade.notes.iter().map(|note| format!("note: {note}\n")));
    }
    if upgrade.stage == "undone" {
        human += "note: subscriptions that the new version ran are disabled (see pg_subscription); empty \
                  their tables and create them again\n";
    }
    if let Some(next) = &upgrade.next_step {
        let _ = writeln!(human, "next: {next}");
    }
    record(upgrade, human, json!(upgrade))
}
