//! `restore --table`: brings tables back while the cluster keeps serving. The primary's daemon does the
//! work, because only it can log in there as a superuser.

use std::fmt::Write as _;

use cluster_proto::v1;
use cluster_proto::v1::restores_client::RestoresClient;
use serde_json::json;

use super::args::Restore;
use crate::client::is_broken_connection;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::features::backups::dispatch::{switch_wal, target};
use crate::output::Report;
use crate::request::requester;

const IN_DOUBT: &str = "the tables are either all restored or not at all, so look for them before you repeat the command";

pub(super) async fn restore(context: &Context, args: &Restore) -> Result<(), CliError> {
    if args.database.len() > 1 {
        return Err(CliError::new(
            ExitKind::Usage,
            "--table takes only one --database",
        ));
    }
    let status = context.status().await?;
    crate::client::require_started(&status)?;
    let Some(primary) = status.members.iter().find(|member| member.is_primary()) else {
        return Err(CliError::new(
            ExitKind::Refused,
            "there is no primary to load the tables into",
        ));
    };
    let request = context.client.authorised(v1::RestoreTablesRequest {
        target: Some(target(&args.target)),
        backup: args.backup.clone().unwrap_or_default(),
        database: args.database.concat(),
        tables: args.table.clone(),
        by: requester(args.change.reason.as_deref()),
    })?;
    eprintln!("Restoring a temporary copy on {} …", primary.name);
    switch_wal(context, &status).await;
    let channel = context.client.channel(&primary.addresses().peer).await?;
    let following = async {
        let mut stream = RestoresClient::new(channel)
            .restore_tables(request)
            .await?
            .into_inner();
        let mut last = v1::RestoreTablesReply::default();
        while let Some(reply) = stream.message().await? {
            if !reply.progress.is_empty() && reply != last {
                eprintln!("{}", reply.progress);
            }
            last = reply;
        }
        Ok::<_, tonic::Status>(last)
    };
    match tokio::time::timeout(args.timeout, following).await {
        Ok(Ok(reply)) if !reply.tables.is_empty() => context.write(&report(&reply)),
        Ok(Err(error)) if error.code() == tonic::Code::Aborted => {
            Err(CliError::new(ExitKind::Failed, error.message()))
        }
        Ok(Err(error)) if !is_broken_connection(&error) => Err(CliError::from_status(&error)),
        Ok(_) => Err(CliError::new(
            ExitKind::Failed,
            format!("lost the connection to {}; {IN_DOUBT}", primary.name),
        )),
        Err(_) => Err(CliError::new(
            ExitKind::TimedOut,
            format!("the restore was cancelled after --timeout; {IN_DOUBT}"),
        )),
    }
}

fn report(reply: &v1::RestoreTablesReply) -> Report {
    let mut human = String::new();
    let mut rows = vec![["name", "restored_as", "rows"].map(str::to_owned).to_vec()];
    for v1::RestoredTable {
        name,
        restored_as,
        rows: count,
    } in &reply.tables
    {
        let _ = match name == restored_as {
            true => writeln!(human, "Restored {name} with {count} rows."),
            false => writeln!(
                human,
                "Restored {name} with {count} rows as {restored_as}, because a name that it needs is in use."
            ),
        };
        rows.push(vec![name.clone(), restored_as.clone(), count.to_string()]);
    }
    for object in &reply.left_out {
        let _ = writeln!(human, "Not restored: {object}");
    }
    let data = json!({ "tables": reply.tables, "left_out": reply.left_out });
    Report { human, data, rows }
}
