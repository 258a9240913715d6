//! The `backup` commands. This module implements `backup create` and `backup list`.

pub(crate) mod enable;
mod repository;

use std::io::IsTerminal;
use std::time::Duration;

use cluster_core::base::finding::Code;
use cluster_core::base::progress::Progress;
use cluster_core::features::replication::delayed;
use cluster_proto::v1;
use cluster_proto::v1::repository_client::RepositoryClient;
use serde_json::json;
use tokio::time::Instant;

use super::args::{BackupCommand, CreateBackup};
use super::dispatch;
use crate::client::Admin;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::{Align, Report};
use crate::request::{BytesBar, requester};
use crate::units::{format_bytes, format_duration, format_timestamp};

/// The interval of progress lines when standard error is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(30);

/// Metadata key in a refusal that names the member that should take the backup. Must match
/// `clusterd`.
const ONLY_MEMBER_KEY: &str = "clusterd-only-member";

/// Runs a `backup` subcommand.
///
/// # Errors
/// No member can take the backup, the backup fails, or no member responds.
pub async fn run(context: &Context, command: &BackupCommand) -> Result<(), CliError> {
    match command {
        BackupCommand::Create(args) => create(context, args).await,
        BackupCommand::Verify(args) => Box::pin(repository::verify(context, args)).await,
        BackupCommand::Prune(args) => Box::pin(repository::prune(context, args)).await,
        BackupCommand::Enable(args) => Box::pin(enable::enable(context, args)).await,
        BackupCommand::Disable(args) => Box::pin(enable::disable(context, args)).await,
        BackupCommand::List => list(context).await,
    }
}

async fn take(context: &Context, args: &CreateBackup) -> Result<v1::Backup, CliError> {
    let mut status = context.status().await?;
    let listed = status.members.len();
    let member = loop {
        let member = choose_member(&status, args.member.as_deref())?;
        // A host that has just been lost is still listed as running.
        match context.client.connect(&member.addresses().peer).await {
            Ok(_) => break member,
            Err(error) => {
                let lost = member.name.clone();
                status.members.retain(|other| other.name != lost);
                if args.member.is_some() || choose_member(&status, None).is_err() {
                    crate::client::absent::require_up(&context.client, &[lost]).await?;
                    return Err(error);
                }
            }
        }
    };
    let mut message = v1::CreateBackupRequest {
        by: requester(args.reason.as_deref()),
        full: args.full,
        differential: args.differential,
        incremental: args.incremental,
        may_redirect: args.member.is_none() && status.members.len() == listed,
    };
    eprintln!("Taking a base backup on {} …", member.name);
    let mut response = request_backup(context, member, message.clone()).await?;
    if let Err(refused) = &response
        && args.member.is_none()
        && let Some(Ok(only)) = refused
            .metadata()
            .get(ONLY_MEMBER_KEY)
            .map(|value| value.to_str())
        && only != member.name
    {
        let member = choose_member(&status, Some(only))?;
        message.may_redirect = false;
        eprintln!(
            "{}; taking the backup on {} instead …",
            refused.message(),
            member.name
        );
        response = request_backup(context, member, message).await?;
    }
    response.map_err(|status| CliError::from_status(&status))
}

async fn create(context: &Context, args: &CreateBackup) -> Result<(), CliError> {
    // The manifest has the end of backup mode, which precedes the last uploads.
    let began = Instant::now();
    let backup = take(context, args).await?;
    for finding in &backup.findings {
        eprintln!(
            "warning: the backup has a finding of {}: {finding}",
            backup.member
        );
    }
    let mut report = Report::single(
        "text",
        &format!(
            "Backup {} completed ({}): {} bytes, consistent at {}, taken in {}",
            backup.id,
            backup.kind,
            backup.bytes,
            backup.end,
            format_duration(cluster_host::clock::millis(began.elapsed()))
        ),
    );
    report.data = json!(backup);
    context.write(&report)
}

/// Requests a backup from `member`. A refusal is returned as the inner error for the caller to
/// inspect.
async fn request_backup(
    context: &Context,
    member: &v1::MemberStatus,
    message: v1::CreateBackupRequest,
) -> Result<Result<v1::Backup, tonic::Status>, CliError> {
    let mut admin = context.client.connect(&member.addresses().peer).await?;
    let request = context.client.authorised(message)?;
    let bar = BytesBar::new("stored");
    let (mut printed, mut printed_bytes) = (Instant::now(), None);
    let lost = format!(
        "lost the connection to {} during the backup; unless `clusterctl backup list` shows it \
         once the member is back, repeating the command continues it",
        member.name
    );
    // The member reports every failure of its own as a refusal.
    let explain = |status: tonic::Status| match status.code() {
        tonic::Code::FailedPrecondition => status,
        code => tonic::Status::new(code, &lost),
    };
    let completion = async {
        let mut stream = admin.create_backup(request).await?.into_inner();
        while let Some(update) = stream.message().await.map_err(explain)? {
            let Some(progress) = update.progress else {
                return Ok(update);
            };
            bar.show(progress.stored_bytes, progress.total_bytes);
            if !std::io::stderr().is_terminal()
                && printed.elapsed() >= PROGRESS_INTERVAL
                && printed_bytes != Some(progress.stored_bytes)
            {
                (printed, printed_bytes) = (Instant::now(), Some(progress.stored_bytes));
                if progress.stored_bytes == 0 {
                    eprintln!("Nothing is stored yet: a backup begins with a checkpoint …");
                    continue;
                }
                let progress = Progress {
                    bytes: progress.stored_bytes,
                    total: Some(progress.total_bytes).filter(|total| *total > 0),
                    bytes_per_second: progress.bytes_per_second,
                };
                eprintln!("Backing up: {progress}");
            }
        }
        Err(tonic::Status::unavailable(&lost))
    };
    // No timeout: a backup may take days, and HTTP/2 keepalives detect a lost member.
    Ok(completion.await)
}

/// Asks the member of an open backup to stop it.
pub(crate) async fn cancel(
    context: &Context,
    status: &v1::Status,
    open: &v1::Operation,
    reason: Option<&str>,
) -> Result<(), CliError> {
    let member = open.members.first().map(String::as_str);
    let message = v1::CancelBackupRequest {
        by: requester(reason),
    };
    let call = RepositoryClient::cancel_backup;
    dispatch::call_first_capable_member(context, member, status, CANCEL_TIMEOUT, message, call)
        .await
        .map(drop)
}

pub(crate) fn is_corrupt(status: &v1::Status, member: &str) -> bool {
    let mut failed = status.failed_checks();
    failed.any(|check| check.name == Code::DataIntegrity.name() && check.member == member)
}

/// The member to ask first, preferably a streaming standby. It may redirect to a better one.
fn choose_member<'a>(
    status: &'a v1::Status,
    wanted: Option<&str>,
) -> Result<&'a v1::MemberStatus, CliError> {
    if let Some(name) = wanted {
        let found = status.members.iter().find(|member| member.name == name);
        return found.ok_or_else(|| {
            CliError::new(
                ExitKind::Usage,
                format!("{name} is not a member of the cluster"),
            )
        });
    }
    let is_delayed =
        |member: &v1::MemberStatus| member.non_default_tags().contains_key(delayed::KEY);
    status
        .members
        .iter()
        .filter(|member| {
            matches!(member.state.as_str(), "streaming" | "running") && !is_delayed(member)
        })
        .min_by_key(|member| {
            (
                is_corrupt(status, &member.name),
                member.state != "streaming",
            )
        })
        .ok_or_else(|| CliError::new(ExitKind::Refused, "no member is available for a backup"))
}

async fn list(context: &Context) -> Result<(), CliError> {
    let response = context
        .client
        .read(v1::ListBackupsRequest {}, Admin::list_backups)
        .await?;
    if let Some(error) = &response.not_read {
        eprintln!("Could not read the repository from this member: {error}");
        eprintln!("Showing the backups in the cluster's catalog instead:");
    }
    let columns = [
        ("Backup", Align::Left),
        ("Member", Align::Left),
        ("Epoch", Align::Right),
        ("TL", Align::Right),
        ("Complete", Align::Left),
        ("Consistent at", Align::Left),
        ("Bytes", Align::Right),
        ("PostgreSQL", Align::Right),
        ("Kind", Align::Left),
        ("Condition", Align::Left),
        ("Stored", Align::Right),
    ];
    let cells: Vec<Vec<String>> = response
        .backups
        .iter()
        .map(|backup| {
            vec![
                backup.id.clone(),
                backup.member.clone(),
                backup.epoch.to_string(),
                backup.timeline.to_string(),
                format_timestamp(u64::try_from(backup.ended_unix_ms).unwrap_or(0)),
                backup.end.clone(),
                backup.bytes.to_string(),
                backup.major.to_string(),
                backup.kind.clone(),
                backup.condition.clone(),
                backup
                    .stored_bytes
                    .map(|it| it.to_string())
                    .unwrap_or_default(),
            ]
        })
        .collect();
    for backup in response
        .backups
        .iter()
        .filter(|backup| !backup.condition_reason.is_empty())
    {
        eprintln!(
            "warning: backup {} is {}: {}",
            backup.id, backup.condition, backup.condition_reason
        );
    }
    let title = format!("Backups in {}", response.repository);
    let data = json!(response.backups);
    // The name of a backup includes its member.
    let omitted = ["Member", "Epoch", "Consistent at", "PostgreSQL"];
    let mut report = Report::abridged(&title, &columns, &omitted, cells, data, context.paint);
    if let Some((total, wal)) = response.stored_bytes.zip(response.stored_wal_bytes) {
        let [total, wal] = [total, wal].map(format_bytes);
        report.human += &format!("The repository stores {total}, including {wal} of WAL.\n");
    }
    context.write(&report)
}
