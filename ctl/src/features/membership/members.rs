//! `members`: lists, adds, removes and replaces members.

use cluster_proto::v1;

use super::args::{Add, Remove, Replace};
use crate::client::Admin;
use crate::context::Context;
use crate::exit::CliError;
use crate::output::{Align, Paint, Report, confirm};
use crate::request::requester;
use crate::units::format_duration;

/// Renders `members list`.
pub fn list(status: &v1::Status, paint: Paint) -> Report {
    let columns = [
        ("Member", Align::Left),
        ("Id", Align::Right),
        ("Vote", Align::Left),
        ("gRPC", Align::Left),
        ("HTTP", Align::Left),
        ("PostgreSQL", Align::Left),
        ("clusterd", Align::Left),
        ("Server", Align::Left),
        ("Incarnation", Align::Left),
        ("Heard", Align::Right),
    ];
    let cells: Vec<Vec<String>> = status
        .members
        .iter()
        .map(|member| {
            let vote = match (member.is_raft_leader, member.is_voter, member.is_joining) {
                (true, _, _) => "leader",
                (_, _, true) => "joins",
                (_, true, _) => "yes",
                (_, false, _) => "no",
            };
            vec![
                member.name.clone(),
                member.node_id.to_string(),
                vote.to_owned(),
                member.addresses().peer.clone(),
                member.addresses().http.clone(),
                member.addresses().postgres.clone(),
                member.version.clone(),
                member
                    .server_version
                    .map(server_version)
                    .unwrap_or_default(),
                member.incarnation.clone(),
                member.report_age_ms.map_or("never".to_owned(), |age| {
                    format!("{} ago", format_duration(age))
                }),
            ]
        })
        .collect();
    let data = cluster_proto::json::members(status);
    Report::abridged("", &columns, &["Incarnation"], cells, data, paint)
}

/// Formats a `server_version_num`: `150014` becomes `15.14`. A bare major version has no minor
/// part.
pub fn server_version(number: u32) -> String {
    match number {
        0..10_000 => number.to_string(),
        _ if number.is_multiple_of(10_000) => (number / 10_000).to_string(),
        _ => format!("{}.{}", number / 10_000, number % 10_000),
    }
}

/// Runs `members add`. It is not destructive, so there is no prompt.
///
/// # Errors
/// The request is refused, reaches no member or times out.
pub async fn add(context: &Context, args: &Add) -> Result<(), CliError> {
    let message = v1::AddMemberRequest {
        member: args.member.clone(),
        peer: args.peer.clone().unwrap_or_default(),
        is_witness: args.witness,
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
    };
    let response = context
        .client
        .change(None, message, Admin::add_member)
        .await?;
    context.write(&Report::single("text", &response.text))
}

/// Runs `members remove`.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn remove(context: &Context, args: &Remove) -> Result<(), CliError> {
    let member = &args.member;
    if !args.change.dry_run {
        confirm::require_terminal(context.global.yes, "members remove")?;
        if !context.global.yes {
            confirm::prompt(&format!(
                "{member} permanently loses its vote, its replication slots and its \
                 settings. Its data directory is kept but stops replicating."
            ))?;
        }
    }
    let message = v1::RemoveMemberRequest {
        member: member.clone(),
        force: args.force,
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
    };
    let response = context
        .client
        .change(None, message, Admin::remove_member)
        .await?;
    context.write(&Report::single("text", &response.text))
}

/// Runs `members replace`.
///
/// # Errors
/// The operator declines, or the request is refused, fails, reaches no member or times out.
pub async fn replace(context: &Context, args: &Replace) -> Result<(), CliError> {
    let member = &args.member;
    if !args.change.dry_run {
        confirm::require_terminal(context.global.yes, "members replace")?;
        if !context.global.yes {
            confirm::prompt(&format!(
                "{member} permanently loses its Raft ID and rejoins under a new one; the old \
                 Raft store of {member} can never vote again. Do this only if its disk is \
                 lost."
            ))?;
        }
    }
    let message = v1::ReplaceMemberRequest {
        member: member.clone(),
        peer: args.peer.clone().unwrap_or_default(),
        by: requester(args.change.reason.as_deref()),
        dry_run: args.change.dry_run,
    };
    let response = context
        .client
        .change(None, message, Admin::replace_member)
        .await?;
    context.write(&Report::single("text", &response.text))
}
