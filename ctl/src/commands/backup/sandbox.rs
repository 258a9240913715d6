//! `restore --sandbox`: starts a temporary read-only copy of the cluster at an earlier point, for
//! example to recover one table.

use cluster_host::clock::millis;
use cluster_proto::json::extend;
use cluster_proto::v1;
use cluster_proto::v1::restores_client::RestoresClient;
use serde_json::json;

use super::dispatch::{call_first_capable_member, switch_wal, target};
use crate::cli::Restore;
use crate::client::Channel;
use crate::commands::Context;
use crate::commands::request::requester;
use crate::exit::CliError;
use crate::output::Report;
use crate::units::format_timestamp;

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
    let call =
        async |channel: Channel, request| RestoresClient::new(channel).start_sandbox(request).await;
    let member = args.member.as_deref();
    let sandbox =
        call_first_capable_member(context, member, &status, args.timeout, message, call).await?;
    context.write(&report(&sandbox, args.database.first()))
}

fn report(sandbox: &v1::Sandbox, database: Option<&String>) -> Report {
    let at = |unix_ms: i64| format_timestamp(u64::try_from(unix_ms).unwrap_or(0));
    let newest = match sandbox.newest_commit_unix_ms {
        Some(commit) => format!("last commit at {}", at(commit)),
        None => "state as of the backup".to_owned(),
    };
    let v1::Sandbox { member, folder, .. } = sandbox;
    let until = at(sandbox.until_unix_ms);
    let columns = ["member", "dsn", "at", "backup", "until"];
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
    let cells = [member.as_str(), &dsn, &sandbox.at, &sandbox.backup, &until];
    let human = format!(
        "A read-only copy is running on {member}: {newest}, LSN {}. It will be removed \
         at {until}.\nOn {member}, as the PostgreSQL user:\n  psql '{dsn}'\n  pg_dump \
         'host={folder} dbname=DATABASE' --table=TABLE > table.sql\n  kill -INT \
         $(head -n 1 {folder}/postmaster.pid)    # stops and removes it early\n",
        sandbox.at
    );
    let data = extend(sandbox, json!({ "dsn": dsn }));
    Report::record(human, data, columns, cells)
}
