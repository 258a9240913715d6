//! `sessions` and `logs --member`, which ask one member about its PostgreSQL.

use cluster_proto::v1;
use cluster_proto::v1::diagnostics_client::DiagnosticsClient;
use serde_json::json;

use super::args::Sessions;
use super::logs;
use crate::context::Context;
use crate::exit::{CliError, refused};
use crate::features::security::secrets::Member;
use crate::output::{Align, Paint, Report, table};
use crate::units::format_duration;

/// In a queue for one lock, each session is blocked by all before it.
const BLOCKERS_SHOWN: usize = 3;

/// Prints the last `lines` of a member's server log.
///
/// # Errors
/// The member does not exist, does not respond or refuses.
pub async fn log(context: &Context, name: &str, lines: usize) -> Result<(), CliError> {
    let member = Box::pin(find(context, Some(name))).await?;
    let lines = u32::try_from(lines).unwrap_or(u32::MAX);
    let request = v1::GetServerLogRequest { lines };
    let reply = Box::pin(member.call(request, DiagnosticsClient::get_server_log)).await?;
    if reply.is_cut {
        eprintln!(
            "clusterctl: note: only the last {} lines fit in a reply; for more, run `clusterctl logs` on {name}",
            reply.lines.len()
        );
    }
    context.write(&logs::report(&reply.lines))
}

/// Prints the blocking, blocked and longest sessions.
///
/// # Errors
/// There is no such member or no primary, or it does not respond or refuses.
pub async fn sessions(context: &Context, args: &Sessions) -> Result<(), CliError> {
    let member = Box::pin(find(context, args.member.as_deref())).await?;
    let request = v1::ListSessionsRequest { limit: args.limit };
    let reply = if args.statements {
        Box::pin(member.call(request, DiagnosticsClient::list_statements)).await
    } else {
        Box::pin(member.call(request, DiagnosticsClient::list_sessions)).await
    }?;
    context.write(&render(&member.name, &reply, context.paint))
}

/// The member with this name, or else the primary.
async fn find(context: &Context, name: Option<&str>) -> Result<Member, CliError> {
    let status = context.client.topology().await?;
    let name = name.or(status.primary());
    let name = name.ok_or_else(|| {
        refused("there is no primary (see `clusterctl status`); choose a standby with --member")
    })?;
    let mut members = Member::all(&context.client, &status).into_iter();
    let found = members.find(|member| member.name == name);
    found.ok_or_else(|| refused(format!("{name} is not a member; see `clusterctl list`")))
}

/// Renders the sessions of `member`.
pub fn render(member: &str, reply: &v1::ListSessionsReply, paint: Paint) -> Report {
    let columns = ["PID", "Blocked by", "Transaction", "Session", "Activity"];
    let columns = columns.map(|name| (name, Align::Left));
    let shown: Vec<Vec<String>> = reply.sessions.iter().map(shown_cells).collect();
    let mut human = if shown.is_empty() {
        format!("No session on {member} is in a transaction or blocked.\n")
    } else {
        table(&format!("Sessions on {member}"), &columns, &shown, paint)
    };
    if (shown.len() as u64) < reply.total {
        human += &format!(
            "{} of {} sessions; see --limit.\n",
            shown.len(),
            reply.total
        );
    }
    let header = "pid user database application client state wait_event blocked_by transaction_ms \
                  state_ms command statement";
    let mut rows: Vec<Vec<String>> = vec![header.split(' ').map(str::to_owned).collect()];
    rows.extend(reply.sessions.iter().map(all_cells));
    let data = json!(reply.sessions);
    Report { human, data, rows }
}

fn shown_cells(session: &v1::ServerSession) -> Vec<String> {
    let lines = |parts: [&str; 3]| {
        let filled: Vec<&str> = parts.into_iter().filter(|it| !it.is_empty()).collect();
        filled.join("\n")
    };
    let mut blockers: Vec<String> = session.blocked_by.iter().map(u32::to_string).collect();
    if blockers.len() > BLOCKERS_SHOWN {
        let omitted = blockers.split_off(BLOCKERS_SHOWN).len();
        blockers.push(format!("{omitted} more"));
    }
    let login = format!("{}@{}", session.user, session.database);
    let state = match session.state_ms {
        Some(ms) => format!("{} for {}", session.state, format_duration(ms)),
        None => session.state.clone(),
    };
    let statement = session.statement.as_deref().unwrap_or(&session.command);
    vec![
        session.pid.to_string(),
        blockers.join("\n"),
        session
            .transaction_ms
            .map(format_duration)
            .unwrap_or_default(),
        lines([&login, &session.application, &session.client]),
        lines([&state, &session.wait_event, statement]),
    ]
}

fn all_cells(session: &v1::ServerSession) -> Vec<String> {
    let number = |ms: Option<u64>| ms.map(|ms| ms.to_string()).unwrap_or_default();
    let blockers: Vec<String> = session.blocked_by.iter().map(u32::to_string).collect();
    vec![
        session.pid.to_string(),
        session.user.clone(),
        session.database.clone(),
        session.application.clone(),
        session.client.clone(),
        session.state.clone(),
        session.wait_event.clone(),
        blockers.join(","),
        number(session.transaction_ms),
        number(session.state_ms),
        session.command.clone(),
        session.statement.clone().unwrap_or_default(),
    ]
}
