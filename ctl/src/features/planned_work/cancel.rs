//! `cancel`: ends an open operation of any kind.
//!
//! Each kind is cancelled through its own RPC, which determines the role that the caller needs.

use std::time::Duration;

use cluster_core::base::operation::OperationKind as Kind;
use cluster_proto::v1::unschedule_request::What;
use cluster_proto::v1::{self, schedule::Work, snapshots_client::SnapshotsClient};

use super::args::Cancel;
use super::schedule;
use crate::client::Admin;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::sites::args::handoff::StepArgs;
use crate::features::sites::{handoff, role};
use crate::features::{backups, drills, restore};
use crate::options::Format;
use crate::output::{Report, confirm};
use crate::request::requester;

/// How long to wait for a site to return to its previous role.
const SITE_TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) async fn run(mut context: Context, args: &Cancel) -> Result<(), CliError> {
    // Fail before contacting any member if the token is missing.
    context.client.authorised(())?;
    let (wanted, change, timeout) = (&args.request, args.change.clone(), SITE_TIMEOUT);
    let reason = args.change.reason.as_deref();
    let status = context.client.status().await?;
    let found = select(&status, wanted)?;
    if change.dry_run {
        return context.write(&preview(&status, found, wanted)?);
    }
    let Some(open) = found else {
        // The leader may know a request that an older or lagging member does not list.
        return cancel_request(&context, wanted, &format!("request {wanted}"), reason).await;
    };
    let kind = open.kind.parse().map_err(|_| not_cancellable(open))?;
    if matches!(kind, Kind::Restore(_) | Kind::Demotion | Kind::Handoff(_)) && !context.global.yes {
        confirm::require_terminal(false, "cancel")?;
        confirm::prompt(&format!(
            "Cancel the {} ({}).",
            open.description, open.stage
        ))?;
        // It may have advanced or been replaced while the prompt was open.
        select(&context.client.status().await?, &open.id)?.ok_or_else(|| not_open(&open.id))?;
        context.global.yes = true;
    }
    let context = &context;
    match kind {
        Kind::Switchover
        | Kind::Failover
        | Kind::Restart
        | Kind::RollingRestart
        | Kind::Reload
        | Kind::Reinit => {
            return cancel_request(context, &open.id, &open.description, reason).await;
        }
        Kind::Restore(_) => restore::commands::undo(context, &change).await,
        Kind::Snapshot => return cancel_snapshot(context, &open.id, reason).await,
        Kind::Drill => drills::commands::cancel(context, reason).await,
        Kind::Demotion => role::abort(context, &change, timeout).await,
        Kind::Handoff(_) => handoff::cancel(context, &StepArgs { change, timeout }).await,
        Kind::Schedule => {
            let scheduled = status.schedules.iter().find(|it| it.id == open.id);
            let slot = match scheduled.and_then(|it| it.work.clone()) {
                Some(Work::Switchover(_)) => What::Switchover(true),
                Some(Work::Restart(restart)) => What::RestartOf(restart.member),
                None => return Err(not_open(&open.id)),
            };
            return schedule::unschedule(context, slot, &change).await;
        }
        Kind::Backup => {
            backups::commands::cancel(context, &status, open, reason).await?;
            let text = format!("the {} is cancelled", open.description);
            return context.write(&cancelled(&open.description, &text));
        }
        Kind::Verify
        | Kind::Prune
        | Kind::Scrub
        | Kind::Promotion
        | Kind::QuorumRecovery
        | Kind::CaRotation
        | Kind::MemberJoin
        | Kind::Upgrade(_)
        | Kind::Pause
        | Kind::Stop
        | Kind::Maintenance => Err(not_cancellable(open)),
    }?;
    // It has shown the resulting state, which is the only JSON document.
    if context.global.output == Format::Table {
        context.write(&cancelled(&open.description, ""))?;
    }
    Ok(())
}

fn cancelled(what: &str, text: &str) -> Report {
    Report {
        human: format!("Cancelled: {what}\n"),
        ..Report::single("text", text)
    }
}

/// Finds the operation with this ID, or else the only one of this kind. Fails if it cannot be
/// cancelled.
fn select<'a>(status: &'a v1::Status, wanted: &str) -> Result<Option<&'a v1::Operation>, CliError> {
    // Clients choose the IDs of requests, so one may equal a kind or another operation's ID.
    if status.requests.iter().any(|request| request.id == wanted) {
        return Ok(None);
    }
    let all = || status.operations.iter().flat_map(|all| &all.open);
    let mut found: Vec<_> = all().filter(|open| open.id == wanted).collect();
    if found.is_empty() {
        found.extend(all().filter(|open| open.kind == wanted));
    }
    match found[..] {
        [] if status.operations.is_some() && wanted.parse::<Kind>().is_ok() => {
            Err(not_open(wanted))
        }
        [] => Ok(None),
        [open] if open.can_cancel => Ok(Some(open)),
        [open] => Err(not_cancellable(open)),
        _ => {
            let named = |it: &&v1::Operation| format!("{} ({})", it.id, it.description);
            let names = found.iter().map(named).collect::<Vec<_>>().join(", ");
            let text = format!("`{wanted}` matches several operations; name one of {names}");
            Err(CliError::new(ExitKind::Refused, text))
        }
    }
}

fn preview(
    status: &v1::Status,
    found: Option<&v1::Operation>,
    wanted: &str,
) -> Result<Report, CliError> {
    let is_wanted = |request: &v1::Request| request.id == wanted && request.is_open();
    let name = match found {
        Some(open) => format!("the {} ({})", open.description, open.id),
        None if status.requests.iter().any(is_wanted) => format!("request {wanted}"),
        None => return Err(not_open(wanted)),
    };
    let text = format!("Would cancel {name}. Nothing was changed.");
    Ok(Report::single("text", &text))
}

fn not_open(wanted: &str) -> CliError {
    let text = format!("`clusterctl status` lists no open operation `{wanted}`");
    CliError::new(ExitKind::Refused, text)
}

fn not_cancellable(open: &v1::Operation) -> CliError {
    let text = format!(
        "the {} cannot be cancelled; {}",
        open.description, open.next_step
    );
    CliError::new(ExitKind::Refused, text)
}

async fn cancel_request(
    context: &Context,
    id: &str,
    what: &str,
    reason: Option<&str>,
) -> Result<(), CliError> {
    let message = v1::CancelRequestRequest {
        request_id: id.to_owned(),
        by: requester(reason),
    };
    let call = Admin::cancel_request;
    let result = context.client.change(None, message, call).await;
    let reply = result.map_err(|mut error| {
        if error.kind == ExitKind::Refused {
            error.message += "; `clusterctl status` lists the open operations";
        }
        error
    })?;
    context.write(&cancelled(what, &reply.text))
}

async fn cancel_snapshot(
    context: &Context,
    id: &str,
    reason: Option<&str>,
) -> Result<(), CliError> {
    let message = v1::CancelSnapshotRequest {
        id: id.to_owned(),
        by: requester(reason),
    };
    let call = SnapshotsClient::cancel;
    context.client.change(None, message, call).await?;
    let what = format!("snapshot {id}; a running copy is discarded when it ends");
    context.write(&cancelled(&what, &format!("snapshot {id} is cancelled")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_is_selected_by_its_id_or_by_a_unique_kind() {
        let open = [
            ("reload", "1"),
            ("reload", "2"),
            ("drill", "3"),
            ("restore", "4"),
            ("snapshot", "5"),
        ];
        let open = open.map(|(kind, id)| v1::Operation {
            kind: kind.to_owned(),
            id: id.to_owned(),
            can_cancel: kind != "restore",
            ..Default::default()
        });
        let status = v1::Status {
            operations: Some(v1::Operations {
                open: open.to_vec(),
            }),
            requests: vec![v1::Request {
                id: "snapshot".to_owned(),
                ..Default::default()
            }],
            ..Default::default()
        };
        for (wanted, expected) in [
            ("2", Ok(Some("2"))),
            ("drill", Ok(Some("3"))),
            ("reload", Err(ExitKind::Refused)),
            ("4", Err(ExitKind::Refused)),
            ("snapshot", Ok(None)),
            ("", Ok(None)),
            ("backup", Err(ExitKind::Refused)),
        ] {
            let found = select(&status, wanted).map_err(|error| error.kind);
            assert_eq!(
                found.map(|it| it.map(|it| it.id.as_str())),
                expected,
                "{wanted}"
            );
        }
    }
}
