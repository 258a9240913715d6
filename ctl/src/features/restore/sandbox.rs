//! `restore --sandbox`: starts, lists and stops temporary read-only copies of the cluster at an earlier point.

use std::time::Duration;

use cluster_host::clock::millis;
use cluster_proto::json::extend;
use cluster_proto::v1;
use cluster_proto::v1::restores_client::RestoresClient;
use serde_json::json;

use super::args::Restore;
use crate::client::absent;
use crate::context::Context;
use crate::exit::CliError;
use crate::features::backups::dispatch::{call_first_capable_member, switch_wal, target};
use crate::output::Report;
use crate::request::requester;
use crate::units::format_timestamp;

/// Allows for removing a large copy.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Starts the sandbox and prints how to connect to it.
///
/// # Errors
/// No member can start the sandbox. The error lists each member's reason.
pub async fn start(context: &Context, args: &Restore) -> Result<(), CliError> {
    let status = context.status().await?;
    let message = v1::StartSandboxRequest {
        target: Some(target(&args.target)),
        backup: args.backup.clone().unwrap_or_default(),
        databases: args.database.clone(),
        keep_ms: millis(args.keep_for),
        by: requester(args.change.reason.as_deref()),
    };
    eprintln!("Creating the sandbox; this takes as long as a restore …");
    switch_wal(context, &status).await;
    let call = RestoresClient::start_sandbox;
    let member = args.member.as_deref();
    let sandbox =
        call_first_capable_member(context, member, &status, args.timeout, message, call).await?;
    context.write(&report(&sandbox, args.database.first()))
}

/// Lists the sandboxes of the members that respond, and names the others.
pub async fn list(context: &Context) -> Result<(), CliError> {
    let (status, mut all) = (context.status().await?, Vec::new());
    let down = absent::in_status(&status);
    for member in status.members.iter().filter(|it| !it.is_witness()) {
        if down.contains(&member.name) {
            eprintln!(
                "warning: {} is down, so its sandboxes are unknown",
                member.name
            );
            continue;
        }
        let call = RestoresClient::list_sandboxes;
        let message = v1::ListSandboxesRequest {};
        let reply =
            call_first_capable_member(context, Some(&member.name), &status, TIMEOUT, message, call);
        all.extend(reply.await?.sandboxes);
    }
    let row = |it: &v1::Sandbox| {
        let commit = it.newest_commit_unix_ms.map(at).unwrap_or_default();
        vec![
            it.id.clone(),
            it.member.clone(),
            commit,
            at(it.until_unix_ms),
            it.folder.clone(),
        ]
    };
    let (columns, rows) = (
        ["ID", "Member", "Last commit", "Until", "Directory"],
        all.iter().map(row).collect(),
    );
    context.write(&Report::listing(
        "Sandboxes",
        &columns,
        rows,
        json!(all),
        context.paint,
    ))
}

/// Stops the sandbox on whichever member has it.
pub async fn stop(context: &Context, id: &str) -> Result<(), CliError> {
    let message = v1::StopSandboxRequest {
        id: id.to_owned(),
        by: requester(None),
    };
    let call = RestoresClient::stop_sandbox;
    let status = context.status().await?;
    let stopped = call_first_capable_member(context, None, &status, TIMEOUT, message, call).await?;
    context.write(&Report::single(
        "text",
        &format!("Removed sandbox {id} on {}", stopped.member),
    ))
}

fn at(unix_ms: i64) -> String {
    format_timestamp(u64::try_from(unix_ms).unwrap_or(0))
}

fn report(sandbox: &v1::Sandbox, database: Option<&String>) -> Report {
    let newest = match sandbox.newest_commit_unix_ms {
        Some(commit) => format!("last commit at {}", at(commit)),
        None => "state as of the backup".to_owned(),
    };
    let v1::Sandbox {
        id, member, folder, ..
    } = sandbox;
    let until = at(sandbox.until_unix_ms);
    let columns = ["member", "dsn", "at", "backup", "until", "id"];
    // `postgres` may have been omitted. A name that needs quoting could not be pasted.
    let database = match database {
        Some(name)
            if name
                .chars()
                .all(|c| c.is_alphanumeric() || "_-.".contains(c)) =>
        {
            name.as_str()
        }
        Some(_) => "template1",
        None => "postgres",
    };
    let dsn = format!("host={folder} dbname={database}");
    let cells = [
        member.as_str(),
        &dsn,
        &sandbox.at,
        &sandbox.backup,
        &until,
        id,
    ];
    let human = format!(
        "A read-only copy is running on {member}: {newest}, LSN {}. It will be removed \
         at {until}.\nOn {member}, as the PostgreSQL user:\n  psql '{dsn}'\nTo remove it earlier:\n  \
         clusterctl restore stop-sandbox {id}\n",
        sandbox.at
    );
    let data = extend(sandbox, json!({ "dsn": dsn }));
    Report::record(human, data, columns, cells)
}
