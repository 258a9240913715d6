//! The `switchover`, `failover`, `restart`, `reload`, `reinit`, `pause` and `resume` commands.

use cluster_proto::v1::{self, request_kind::Kind as RequestKind};

use super::args::{Failover, Reinit, ReloadArgs, Restart, Switchover};
use super::schedule;
use crate::client::quorum::best_member;
use crate::client::{Admin, absent};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::options::{ChangeArgs, WaitOptions};
use crate::output::{Report, confirm, text};
use crate::request::{self, OperatorRequest, requester};
use crate::units::{format_bytes, format_duration};

impl Context {
    /// Shows the member list and prompts for confirmation, unless `--yes` or `--dry-run` is given.
    async fn confirm(
        &self,
        verb: &str,
        change: &ChangeArgs,
        question: impl FnOnce(&v1::Status) -> String,
    ) -> Result<(), CliError> {
        if change.dry_run || self.global.yes {
            return Ok(());
        }
        confirm::require_terminal(self.global.yes, verb)?;
        let status = self.status().await?;
        eprint!(
            "{}",
            crate::features::status::members::list(&status, crate::output::Paint::plain()).human
        );
        confirm::prompt(&question(&status))
    }

    /// Says what would not work on the new primary, also with `--yes`. A dry run has its own notes,
    /// and the request itself reports an unreachable cluster.
    async fn warn_of_limitations(&self, to: Option<&str>, change: &ChangeArgs) {
        if change.dry_run {
            return;
        }
        let status = best_member(&self.client).await;
        for candidate in status.iter().flat_map(|(_, status)| &status.candidates) {
            if to.map_or(candidate.is_switchover_target, |to| to == candidate.member) {
                for text in &candidate.limitations {
                    eprintln!("warning: with {} as the primary: {text}", candidate.member);
                }
            }
        }
    }

    /// Shows the plan of a change of primary to an operator who is about to be asked.
    async fn preview(
        &self,
        verb: &str,
        operation: OperatorRequest,
        change: &ChangeArgs,
        waiting: WaitOptions,
    ) -> Result<(), CliError> {
        if change.dry_run || self.global.yes {
            return Ok(());
        }
        confirm::require_terminal(false, verb)?;
        let dry_run = ChangeArgs {
            dry_run: true,
            reason: None,
        };
        let plan = request::submit(&self.client, operation, &dry_run, waiting).await?;
        eprint!("{}", plan.human);
        Ok(())
    }

    async fn submit(
        &self,
        kind: RequestKind,
        description: String,
        expected_primary: Option<&String>,
        change: &ChangeArgs,
        waiting: WaitOptions,
    ) -> Result<(), CliError> {
        let operation = OperatorRequest {
            kind,
            description,
            expected_primary: expected_primary.cloned().unwrap_or_default(),
            accept_wal_loss: false,
        };
        let report = request::submit(&self.client, operation, change, waiting).await?;
        self.write(&report)
    }
}

/// Runs `switchover`.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn switchover(context: &Context, args: &Switchover) -> Result<(), CliError> {
    let to = args.to.as_deref().unwrap_or("the best standby");
    let at = schedule::scheduled_time(args.scheduled.as_ref());
    let operation = || OperatorRequest {
        kind: RequestKind::Switchover(v1::Switchover {
            to: args.to.clone().unwrap_or_default(),
        }),
        description: format!("switchover to {to}"),
        expected_primary: args.from.clone().unwrap_or_default(),
        accept_wal_loss: false,
    };
    context
        .warn_of_limitations(args.to.as_deref(), &args.change)
        .await;
    if at.is_none() {
        context
            .preview("switchover", operation(), &args.change, args.waiting)
            .await?;
    }
    context
        .confirm("switchover", &args.change, |status| {
            let primary = status.primary().unwrap_or("(no primary)");
            let (from, when) = match (at, &args.from) {
                (None, _) => (primary, String::new()),
                (Some(at), None) => ("the primary at that time", format!(" at {at}")),
                (Some(at), Some(from)) => (from.as_str(), format!(" at {at}")),
            };
            format!(
                "Switch over{when} from {from} to {to}. Sessions on the old primary are \
                 terminated and writes pause briefly."
            )
        })
        .await?;
    if let Some(at) = at {
        return schedule::switchover(context, args, at).await;
    }
    let report = request::submit(&context.client, operation(), &args.change, args.waiting).await?;
    context.write(&report)
}

/// Runs `failover`.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn failover(context: &Context, args: &Failover) -> Result<(), CliError> {
    let to = &args.to;
    let operation = || OperatorRequest {
        kind: RequestKind::Failover(v1::Failover { to: to.clone() }),
        description: format!("failover to {to}"),
        expected_primary: String::new(),
        accept_wal_loss: args.accept_wal_loss,
    };
    context.warn_of_limitations(Some(to), &args.change).await;
    context
        .preview("failover", operation(), &args.change, args.waiting)
        .await?;
    context
        .confirm("failover", &args.change, |status| {
            format!(
                "Force a failover to {to}, overriding the cluster's safety checks. {} To \
                 avoid data loss, use `clusterctl switchover`.",
                at_risk(status, to)
            )
        })
        .await?;
    let report = request::submit(&context.client, operation(), &args.change, args.waiting).await?;
    context.write(&report)
}

/// Describes the known risk of data loss when failing over to `to`.
pub fn at_risk(status: &v1::Status, to: &str) -> String {
    let Some(member) = status.member(to) else {
        return format!("This cluster has no member {to}.");
    };
    let lag = match member.receive_lag_bytes {
        Some(0) => "It had received all WAL up to the primary's last reported position.".to_owned(),
        Some(lag) => format!(
            "It is {} of WAL behind the primary's last reported position.",
            format_bytes(lag)
        ),
        None => "Its replication lag is unknown.".to_owned(),
    };
    let holder = status
        .reign
        .as_ref()
        .and_then(|epoch| status.member(&epoch.holder));
    let last_seen = match holder.and_then(|holder| holder.report_age_ms) {
        Some(age) => format!("The primary was last seen {} ago.", format_duration(age)),
        None => "The primary has not been seen.".to_owned(),
    };
    let blocked = match &status.blocked {
        Some(blocked) => format!(" At risk: {}.", blocked.at_risk),
        None => String::new(),
    };
    format!(
        "{lag} {last_seen}{blocked} Transactions that the new primary has not received are LOST; the \
     loss is recorded."
    )
}

/// Runs `restart`.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn restart(context: &Context, args: &Restart) -> Result<(), CliError> {
    if args.pending {
        return restart_pending(context, args).await;
    }
    let at = schedule::scheduled_time(args.scheduled.as_ref());
    let members = match at {
        Some(_) if args.members.is_empty() => {
            schedule::members_or_all(&[], &context.status().await?)
        }
        Some(_) => args.members.clone(),
        None => schedule::matching_members(context, args).await?,
    };
    // The cluster checks each request, but a refusal must come before the first restart.
    if at.is_none() && members.len() > 1 {
        absent::require_up(&context.client, &members).await?;
    }
    if members.is_empty() {
        return context.write(&Report::single(
            "text",
            "no member matches the conditions; nothing was restarted",
        ));
    }
    context
        .confirm("restart", &args.change, |status| {
            let when = at.map_or_else(String::new, |at| format!(" at {at}"));
            let mut question = format!("Restart PostgreSQL{when} on {}.", members.join(", "));
            if members.contains(&status.primary) {
                question = format!("{question} This includes the primary, and ends its sessions.");
            }
            question
        })
        .await?;
    if let Some(at) = at {
        return schedule::restart(context, args, &members, at).await;
    }
    let waiting = wait_options(args);
    for (index, member) in members.iter().enumerate() {
        let kind = RequestKind::Restart(v1::OnMember {
            member: member.clone(),
        });
        let description = format!("restart of PostgreSQL on {member}");
        let result = context
            .submit(kind, description, None, &args.change, waiting)
            .await;
        result.map_err(|mut error| {
            for name in &members[index + 1..] {
                error.message += &format!("\n{name} was not restarted");
            }
            error.kind = exit_kind(error.kind, index > 0 && !args.change.dry_run);
            error
        })?;
    }
    Ok(())
}

/// After a part of the work is done, the exit code must not say that nothing changed.
fn exit_kind(kind: ExitKind, is_partial: bool) -> ExitKind {
    if is_partial && kind != ExitKind::TimedOut {
        ExitKind::Failed
    } else {
        kind
    }
}

async fn restart_pending(context: &Context, args: &Restart) -> Result<(), CliError> {
    context
        .confirm("restart --pending", &args.change, |status| {
            let pending = status
                .members
                .iter()
                .filter(|member| member.pending_restart);
            let lines: Vec<String> = pending
                .map(|member| format!("  {}: {}\n", member.name, text::pending_changes(member)))
                .collect();
            // A standby refuses to lower some parameters until the primary has done so.
            let is_primary = |name: &String| *name == status.primary;
            let lowers_parameter = status.members.iter().any(|member| {
                is_primary(&member.name) && member.pending.iter().any(|parameter| parameter.held)
            });
            let order = if lowers_parameter {
                "The primary is restarted first, in place, because it must record the lower \
                 value before the standbys can use it"
            } else {
                "The primary is restarted last, through a switchover unless it has unlogged tables"
            };
            format!(
                "Restart the members with a pending restart, one at a time:\n{}{order}: its \
                 sessions are terminated and writes pause briefly.",
                lines.concat()
            )
        })
        .await?;
    let waiting = wait_options(args);
    let kind = RequestKind::RestartPending(v1::Everybody {});
    let description = "rolling restart of members with a pending restart".to_owned();
    context
        .submit(kind, description, None, &args.change, waiting)
        .await
}

fn wait_options(args: &Restart) -> WaitOptions {
    WaitOptions {
        timeout: args.timeout,
        no_wait: args.no_wait,
    }
}

/// Runs `reload`.
///
/// # Errors
/// The request is refused, fails, reaches no member or times out.
pub async fn reload(context: &Context, args: &ReloadArgs) -> Result<(), CliError> {
    let status = context.status().await?;
    let mut members = schedule::members_or_all(&args.members, &status);
    if let Some(role) = &args.role {
        let is_primary = |name: &String| status.member(name).is_some_and(|it| it.is_primary());
        members.retain(|name| is_primary(name) == (role == "primary"));
    } else if args.members.is_empty() {
        let witnesses = status.members.iter().filter(|member| member.is_witness());
        members.extend(witnesses.map(|member| member.name.clone()));
    }
    if !args.members.is_empty() {
        absent::require_up(&context.client, &members).await?;
    }
    let (mut failures, mut left_out) = (Vec::new(), Vec::new());
    for (index, member) in members.iter().enumerate() {
        // Checked for each, because a member can go down meanwhile.
        if args.members.is_empty() {
            let down = absent::among(&context.client, std::slice::from_ref(member)).await;
            absent::warn(
                &down,
                "it was not reloaded, and reads its files when clusterd starts",
            );
            if !down.is_empty() {
                left_out.extend(down);
                continue;
            }
        }
        let Err(error) = Box::pin(reload_member(context, args, &status, member)).await else {
            continue;
        };
        failures.push(error.message);
        // Stopping would leave a rotation half done, but a reload that has cost one voter must not
        // cost another.
        let is_up = |status: v1::Status| {
            status
                .member(member)
                .is_some_and(|it| it.state != "unknown")
        };
        if error.kind != ExitKind::Failed || !context.status().await.is_ok_and(is_up) {
            let rest = members[index + 1..].iter();
            failures.extend(rest.map(|name| format!("{name} was not reloaded")));
            let kind = exit_kind(error.kind, index > left_out.len() && !args.change.dry_run);
            return Err(CliError::new(kind, failures.join("\n")));
        }
    }
    if !members.is_empty() && left_out == members {
        Err(CliError::new(ExitKind::Refused, "no member was reloaded"))
    } else if failures.is_empty() {
        Ok(())
    } else {
        Err(CliError::new(ExitKind::Failed, failures.join("\n")))
    }
}

/// A witness accepts the request only directly.
async fn reload_member(
    context: &Context,
    args: &ReloadArgs,
    status: &v1::Status,
    name: &str,
) -> Result<(), CliError> {
    let witness = status.member(name).filter(|member| member.is_witness());
    let direct =
        witness.and_then(|it| Some(context.client.for_address(&it.addresses.as_ref()?.peer)));
    let operation = OperatorRequest {
        kind: RequestKind::Reload(v1::OnMember {
            member: name.to_owned(),
        }),
        description: format!("reload on {name}"),
        expected_primary: String::new(),
        accept_wal_loss: false,
    };
    let client = direct.as_ref().unwrap_or(&context.client);
    context.write(&request::submit(client, operation, &args.change, args.waiting).await?)
}

/// Runs `reinit`.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn reinit(context: &Context, args: &Reinit) -> Result<(), CliError> {
    let member = &args.member;
    context
        .confirm("reinit", &args.change, |_| {
            let source = if args.from_backup {
                "the latest backup and the WAL archive"
            } else {
                "the primary"
            };
            let abort_note = if args.force {
                " Any clone in progress on it is aborted."
            } else {
                ""
            };
            format!(
                "Reinitialize {member} from {source}. The old data directory of {member} is \
                 kept until the new copy is replicating, then deleted.{abort_note}"
            )
        })
        .await?;
    let kind = RequestKind::Reinit(v1::Reinit {
        member: member.clone(),
        from_backup: args.from_backup,
        from_primary: args.from_primary,
        force: args.force,
    });
    let waiting = WaitOptions {
        timeout: args.timeout,
        no_wait: args.no_wait,
    };
    context
        .submit(
            kind,
            format!("reinit of {member}"),
            None,
            &args.change,
            waiting,
        )
        .await
}

/// Runs `pause`.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn pause(context: &Context, change: &ChangeArgs) -> Result<(), CliError> {
    context
        .confirm("pause", change, |_| {
            "While the cluster is paused, there is no automatic failover. A primary that \
             loses its lease is still stopped."
                .to_owned()
        })
        .await?;
    let message = v1::PauseRequest {
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
    };
    let response = context.client.change(None, message, Admin::pause).await?;
    context.write(&Report::single("text", &response.text))
}

/// Runs `resume`.
///
/// # Errors
/// The request is refused, reaches no member or times out.
pub async fn resume(context: &Context, change: &ChangeArgs) -> Result<(), CliError> {
    let message = v1::ResumeRequest {
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
    };
    let response = context.client.change(None, message, Admin::resume).await?;
    context.write(&Report::single("text", &response.text))
}
