//! `local`: commands for the member on this host. Used by packages and the systemd units.

mod relocate;

use std::time::Duration;

use cluster_proto::v1;

use super::args::{Leave, Local, LocalCommand};
use crate::client::{Admin, absent};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::status::probe;
use crate::options::Global;
use crate::output::{Paint, Report, confirm};
use crate::request::requester;

/// Time allowed for stopping PostgreSQL, in addition to the switchover.
const STOP_MARGIN: Duration = Duration::from_secs(30);

/// Runs a `local` subcommand.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn run(global: &Global, local: &Local) -> Result<(), CliError> {
    let command = &local.command;
    if let LocalCommand::Probe(args) = command {
        return probe::run(args).await;
    }
    if let LocalCommand::Move(args) = command {
        return Box::pin(relocate::run(global, local.config.as_deref(), args)).await;
    }
    // Check this first: restarting the unit must not depend on a reachable cluster.
    if let LocalCommand::Leave(Leave {
        unit: Some(unit), ..
    }) = command
        && let Some(reason) = reason_to_skip_leave(unit)
    {
        eprintln!("{reason}");
        return Ok(());
    }
    let clients = crate::local_daemon::clients(global, local.config.as_deref())?;
    if let LocalCommand::Leave(Leave { unit: None, .. }) = command {
        confirm::require_terminal(global.yes, "local leave")?;
        if !global.yes {
            confirm::prompt(
                "If this member is the primary, it switches over first. PostgreSQL then \
                 stays stopped until clusterd is started again.",
            )?;
        }
    }
    let mut failures = Vec::new();
    for client in clients {
        let context = Context {
            client,
            global: global.clone(),
            paint: Paint::for_stdout(),
        };
        match send(&context, command).await {
            // Nothing was changed, so another address of the same daemon can be tried.
            Err(error) if matches!(error.kind, ExitKind::Unreachable | ExitKind::NotAllowed) => {
                failures.push(error)
            }
            result => return result,
        }
    }
    // A refusal explains more than a closed port does.
    let failure = failures
        .into_iter()
        .min_by_key(|error| error.kind == ExitKind::Unreachable);
    Err(failure
        .unwrap_or_else(|| CliError::new(ExitKind::Unreachable, "the daemon has no address")))
}

async fn send(context: &Context, command: &LocalCommand) -> Result<(), CliError> {
    match command {
        LocalCommand::Leave(args) => leave(context, args).await,
        LocalCommand::MayRestart => may_restart(context).await,
        LocalCommand::Probe(args) => probe::run(args).await,
        LocalCommand::Move(_) => Err(CliError::unexpected("`local move` is not a request")),
        LocalCommand::LogLevel(args) => {
            let message = v1::SetLogLevelRequest {
                level: args.level.clone(),
            };
            let response = context
                .client
                .change(None, message, Admin::set_log_level)
                .await?;
            context.write(&Report::single("text", &response.text))
        }
    }
}

async fn leave(context: &Context, args: &Leave) -> Result<(), CliError> {
    let shutdown = args
        .unit
        .as_ref()
        .and_then(|_| shutdown_reason(&systemd_jobs()?));
    let message = v1::LocalLeaveRequest {
        by: requester(args.reason.as_deref().or(shutdown)),
        wait_ms: u32::try_from(args.timeout.as_millis()).unwrap_or(u32::MAX),
    };
    let response = context
        .client
        .change(
            Some(args.timeout + STOP_MARGIN),
            message,
            Admin::local_leave,
        )
        .await?;
    context.write(&Report::single("text", &response.text))
}

async fn may_restart(context: &Context) -> Result<(), CliError> {
    let response = context
        .client
        .read(v1::LocalMayRestartRequest {}, Admin::local_may_restart)
        .await?;
    if !response.may {
        let text = match absent::known(&context.client).await.as_slice() {
            [] => response.text,
            down => format!("{} ({})", response.text, absent::describe(down)),
        };
        return Err(CliError::new(ExitKind::Refused, text));
    }
    context.write(&Report::single("text", &response.text))
}

/// Returns the reason why the stopping unit needs no switchover, if there is one.
fn reason_to_skip_leave(unit: &str) -> Option<String> {
    // systemd also runs ExecStop after a crash, but without MAINPID.
    if std::env::var_os("MAINPID").is_none() {
        return Some(format!(
            "{unit}: the daemon has already exited; skipping the switchover"
        ));
    }
    is_restart(&systemd_jobs()?, unit)
        .then(|| format!("{unit} is restarting; skipping the switchover"))
}

/// The pending jobs. A line is `JOB UNIT TYPE STATE`.
fn systemd_jobs() -> Option<String> {
    let jobs = std::process::Command::new("systemctl")
        .args(["list-jobs", "--no-legend", "--plain", "--no-pager"])
        .output()
        .ok()?;
    Some(String::from_utf8_lossy(&jobs.stdout).into_owned())
}

/// The reason for the history, if the whole host is going down.
fn shutdown_reason(jobs: &str) -> Option<&'static str> {
    jobs.split_whitespace().find_map(|unit| match unit {
        "reboot.target" | "soft-reboot.target" | "kexec.target" => Some("the host is rebooting"),
        "poweroff.target" | "halt.target" => Some("the host is shutting down"),
        _ => None,
    })
}

/// Whether the unit's pending job is a restart.
fn is_restart(jobs: &str, unit: &str) -> bool {
    jobs.lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields.get(1) == Some(&unit)
            && fields
                .get(2)
                .is_some_and(|kind| matches!(*kind, "restart" | "try-restart" | "start"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_a_reboot_from_a_shutdown_and_a_stop() {
        let reason =
            |job: &str| shutdown_reason(&format!("7 clusterd.service stop running\n{job}"));
        assert_eq!(
            reason("9 reboot.target start waiting"),
            Some("the host is rebooting")
        );
        assert_eq!(
            reason("9 poweroff.target start waiting"),
            Some("the host is shutting down")
        );
        assert_eq!(reason(""), None);
    }

    #[test]
    fn distinguishes_systemd_restart_from_stop() {
        let jobs =
            "  71 clusterd-guard.service stop running\n 123 clusterd.service restart running\n";
        assert!(is_restart(jobs, "clusterd.service"));
        assert!(!is_restart(jobs, "clusterd-guard.service"));
        assert!(!is_restart("", "clusterd.service"));
    }
}
