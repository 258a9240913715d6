//! `snapshot`: creates, lists, downloads and restores single-file snapshots of the cluster.

use std::io::{IsTerminal as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::time::Duration;

use cluster_proto::v1;
use cluster_proto::v1::snapshots_client::SnapshotsClient;
use serde_json::json;

use super::args::{CreateSnapshot, RestoreSnapshot, SnapshotCommand};
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::{Align, Paint, Report};
use crate::request::requester;
use crate::units::format_timestamp;

/// Timeout for each chunk of a download.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a `snapshot` subcommand.
///
/// # Errors
/// The request is refused, fails or reaches no member.
pub async fn run(context: &Context, command: &SnapshotCommand) -> Result<(), CliError> {
    match command {
        SnapshotCommand::Create(args) => create(context, args).await,
        SnapshotCommand::Status(args) => {
            context
                .show(args.watch, async |context| {
                    Ok(status(&get(context, &args.uuid).await?, context.paint))
                })
                .await
        }
        SnapshotCommand::List => {
            let reply = context
                .client
                .read(v1::ListSnapshotsRequest {}, SnapshotsClient::list)
                .await?;
            context.write(&list(&reply, context.paint))
        }
        SnapshotCommand::Download { uuid } => download(context, uuid).await,
        SnapshotCommand::Restore(args) => Err(restore(args)),
    }
}

/// Replaces this process with `clusterd-backup snapshot restore`, which needs no cluster. Returns
/// only if that cannot be started.
pub fn restore(args: &RestoreSnapshot) -> CliError {
    let sibling = std::env::current_exe().map(|own| own.with_file_name("clusterd-backup"));
    let program = sibling
        .ok()
        .filter(|path| path.exists())
        .unwrap_or_else(|| PathBuf::from("clusterd-backup"));
    let mut command = std::process::Command::new(&program);
    command.args(["snapshot", "restore"]).arg(&args.file);
    command.arg("--into").arg(&args.into);
    command.arg("--bin-dir").arg(&args.bin_dir);
    if let Some(identity) = &args.identity {
        command.arg("--identity").arg(identity);
    }
    for mapping in &args.tablespace_mapping {
        command.args(["--tablespace-mapping", mapping]);
    }
    let error = command.exec();
    let text = format!("could not start {}: {error}", program.display());
    CliError::new(ExitKind::Usage, text)
}

async fn create(context: &Context, args: &CreateSnapshot) -> Result<(), CliError> {
    let message = v1::CreateSnapshotRequest {
        by: requester(args.reason.as_deref()),
        member: args.member.clone().unwrap_or_default(),
        recipients: args.recipients.clone(),
        plain: args.plain,
    };
    let snapshot = context
        .client
        .change(None, message, SnapshotsClient::create)
        .await?;
    // The snapshot has begun, so a failure to read the status is not an error.
    let cluster = context.status().await.unwrap_or_default();
    if crate::features::backups::commands::is_corrupt(&cluster, &snapshot.taker) {
        eprintln!(
            "warning: no intact member is available, so the snapshot of {} is marked as possibly corrupt",
            snapshot.taker
        );
    }
    let (uuid, status) = (snapshot.id.as_str(), snapshot.status.as_str());
    let human = format!("uuid = {uuid}\nstatus = {status}\n");
    let report = Report::record(human, json!(snapshot), ["uuid", "status"], [uuid, status]);
    context.write(&report)
}

async fn get(context: &Context, uuid: &str) -> Result<v1::Snapshot, CliError> {
    let message = v1::GetSnapshotRequest {
        id: uuid.to_owned(),
    };
    context.client.read(message, SnapshotsClient::get).await
}

/// Renders `snapshot status`.
pub fn status(snapshot: &v1::Snapshot, paint: Paint) -> Report {
    let columns = [
        ("Member", Align::Left),
        ("Status", Align::Left),
        ("Reason", Align::Left),
    ];
    let cells: Vec<Vec<String>> = snapshot
        .members
        .iter()
        .map(|member| {
            vec![
                member.name.clone(),
                member.status.clone(),
                member.why.clone(),
            ]
        })
        .collect();
    let mut human = format!("uuid = {}\nstatus = {}\n", snapshot.id, snapshot.status);
    if !snapshot.why.is_empty() {
        human.push_str(&format!("reason = {}\n", snapshot.why));
    }
    if let Some(file) = &snapshot.file {
        human.push_str(&format!(
            "{} bytes on {}, PostgreSQL {}, consistent at {} on timeline {}\nSHA-256 {}\n",
            file.bytes, snapshot.taker, file.major, file.end, file.timeline, file.sha256
        ));
    }
    let mut report = Report::table("", &columns, cells, json!(snapshot), paint);
    report.human.insert_str(0, &human);
    report
}

/// Renders `snapshot list`.
pub fn list(reply: &v1::ListSnapshotsReply, paint: Paint) -> Report {
    let columns = [
        ("Snapshot", Align::Left),
        ("Status", Align::Left),
        ("Member", Align::Left),
        ("Begun", Align::Left),
        ("Epoch", Align::Right),
        ("Consistent at", Align::Left),
        ("Bytes", Align::Right),
        ("Encrypted", Align::Left),
        ("Reason", Align::Left),
    ];
    let cells: Vec<Vec<String>> = reply
        .snapshots
        .iter()
        .map(|snapshot| {
            let file = snapshot.file.clone().unwrap_or_default();
            let bytes = snapshot.file.as_ref().map(|file| file.bytes.to_string());
            let encrypted = if snapshot.recipients.is_empty() {
                "no"
            } else {
                "yes"
            };
            vec![
                snapshot.id.clone(),
                snapshot.status.clone(),
                snapshot.taker.clone(),
                format_timestamp(snapshot.at_unix_ms),
                snapshot.epoch.to_string(),
                file.end,
                bytes.unwrap_or_default(),
                encrypted.to_owned(),
                snapshot.why.clone(),
            ]
        })
        .collect();
    let omitted = ["Epoch", "Consistent at", "Member"];
    let mut report = Report::abridged("Snapshots", &columns, &omitted, cells, json!(reply), paint);
    if let Some(origin) = &reply.origin {
        report.human.push_str(&format!(
            "This cluster was restored from snapshot {} of cluster {} (consistent at {} on timeline {}).\n",
            origin.snapshot, origin.cluster_id, origin.end, origin.timeline
        ));
    }
    report
}

async fn download(context: &Context, uuid: &str) -> Result<(), CliError> {
    if std::io::stdout().is_terminal() {
        let text = format!(
            "refusing to write a snapshot to a terminal; use `clusterctl snapshot download \
             {uuid} > snapshot-{uuid}.tar`"
        );
        return Err(CliError::new(ExitKind::Usage, text));
    }
    let snapshot = get(context, uuid).await?;
    let Some(file) = &snapshot.file else {
        let reason = match snapshot.why.as_str() {
            "" => String::new(),
            reason => format!(": {reason}"),
        };
        let text = format!(
            "snapshot {uuid} is {}{reason}; there is no file to download",
            snapshot.status
        );
        return Err(CliError::new(ExitKind::Refused, text));
    };
    let message = v1::DownloadSnapshotRequest {
        id: uuid.to_owned(),
    };
    let request = context.client.authorised(message)?;
    let channel = context.client.channel(&snapshot.taker_peer).await;
    if channel.is_err() {
        crate::client::absent::require_up(&context.client, std::slice::from_ref(&snapshot.taker))
            .await?;
    }
    let channel = channel?;
    let response = SnapshotsClient::new(channel).download(request).await;
    let mut chunks = response
        .map_err(|status| CliError::from_status(&status))?
        .into_inner();
    let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
    let mut out = std::io::stdout().lock();
    let mut bytes = 0_u64;
    let download_error = |bytes: u64, reason: &str| {
        let text = format!(
            "download failed after {bytes} of {} bytes: {reason}; the output is not a valid \
             snapshot",
            file.bytes
        );
        CliError::new(ExitKind::Failed, text)
    };
    loop {
        let next = tokio::time::timeout(CHUNK_TIMEOUT, chunks.message()).await;
        let next = next.map_err(|_| download_error(bytes, "timed out waiting for data"))?;
        let Some(chunk) = next.map_err(|status| download_error(bytes, status.message()))? else {
            break;
        };
        digest.update(&chunk.data);
        bytes += chunk.data.len() as u64;
        out.write_all(&chunk.data)
            .map_err(|error| download_error(bytes, &error.to_string()))?;
    }
    out.flush()
        .map_err(|error| download_error(bytes, &error.to_string()))?;
    let actual = hex::encode(digest.finish());
    if bytes != file.bytes || actual != file.sha256 {
        let reason = format!(
            "checksum mismatch: SHA-256 is {actual}, expected {}",
            file.sha256
        );
        return Err(download_error(bytes, &reason));
    }
    eprintln!("Downloaded {bytes} bytes successfully");
    Ok(())
}
