//! `audit`: lists, exports and verifies the audit log.
//!
//! A member that was down may lack entries, so an export combines the copies of several members.

mod contents;
mod list;

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write as _};
use std::path::Path;
use std::time::Duration;

use cluster_core::features::security::state::audit::check::AuditTrailer;
use cluster_proto::v1::{self, audit_client::AuditClient};
use serde_json::json;

use super::args::audit::AuditCommand;
use crate::client::no_member_responded;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::options::Format;
use crate::output::Report;
use contents::Contents;

/// The time that one member has to read its whole log.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a subcommand.
///
/// # Errors
/// A request failed, or the log is altered or incomplete.
pub async fn run(context: &Context, command: &AuditCommand) -> Result<(), CliError> {
    match command {
        AuditCommand::List(args) => list::run(context, args).await,
        AuditCommand::Export { file } => export(context, file).await,
        AuditCommand::Verify { file: Some(file) } => verify_file(file, context.global.output),
        AuditCommand::Verify { file: None } => verify_cluster(context).await,
    }
}

/// Checks an export. This needs no client configuration.
///
/// # Errors
/// The file cannot be read, or is altered or incomplete.
pub fn verify_file(path: &Path, format: Format) -> Result<(), CliError> {
    let read = File::open(path).and_then(|file| Contents::read(BufReader::new(file)));
    let contents = read.map_err(|error| file_error("read", path, &error))?;
    conclude(&contents, Vec::new(), &[], format)
}

fn file_error(operation: &str, path: &Path, error: &io::Error) -> CliError {
    let text = format!("could not {operation} {}: {error}", path.display());
    CliError::new(ExitKind::Usage, text)
}

async fn export(context: &Context, path: &Path) -> Result<(), CliError> {
    let parent = path.parent().filter(|parent| !parent.is_empty());
    let temporary = tempfile::NamedTempFile::new_in(parent.unwrap_or(Path::new(".")));
    let temporary = temporary.map_err(|error| file_error("create", path, &error))?;
    let contents = collect(context).await?;
    save(&contents, temporary, path).map_err(|error| file_error("write", path, &error))?;
    conclude(&contents, Vec::new(), &[], context.global.output)
}

fn save(contents: &Contents, temporary: tempfile::NamedTempFile, path: &Path) -> io::Result<()> {
    let mut writer = BufWriter::new(temporary);
    contents.write(&mut writer)?;
    writer.flush()?;
    writer.into_inner()?.persist_noclobber(path)?.sync_all()
}

async fn verify_cluster(context: &Context) -> Result<(), CliError> {
    let status = context.client.status().await?;
    let (mut problems, mut notes, mut checked) = (Vec::new(), Vec::new(), Vec::new());
    if status.voters_total == 0 || status.is_stale() {
        problems.push("no member has a quorum, so the head of the log is not known".to_owned());
    }
    for address in context.client.endpoints() {
        let reply = match bounded(Box::pin(verify_member(context, address))).await {
            Ok(reply) => reply,
            Err(error) if error.kind == ExitKind::Unreachable => {
                notes.push(error.message);
                continue;
            }
            Err(error) => return Err(error),
        };
        let member = &reply.member;
        let of_member = |problem: &String| format!("{member}: {problem}");
        problems.extend(reply.problems.iter().map(of_member));
        notes.extend(reply.gaps.iter().map(|gap| format!("{member} lacks {gap}")));
        if reply.waiting > 0 {
            let count = reply.waiting;
            notes.push(format!("{member} has not replicated {count} records yet"));
        }
        checked.push(reply.member);
    }
    if checked.is_empty() {
        return Err(no_member_responded(&notes));
    }
    for member in &status.members {
        if !checked.contains(&member.name) {
            notes.push(format!("the copy of {} was not checked", member.name));
        }
    }
    let contents = collect(context).await?;
    conclude(&contents, problems, &notes, context.global.output)
}

async fn verify_member(context: &Context, address: &str) -> Result<v1::VerifyAuditReply, CliError> {
    let request = context.client.authorised(v1::VerifyAuditRequest {})?;
    let mut client = AuditClient::new(context.client.channel(address).await?);
    let reply = client.verify_audit(request).await;
    Ok(reply.map_err(member_error)?.into_inner())
}

/// Reads from one member after another until the log is complete. The first provides the heads.
async fn collect(context: &Context) -> Result<Contents, CliError> {
    let (mut contents, mut failures) = (None, Vec::new());
    for address in &context.client.best_first().await? {
        match bounded(Box::pin(download(context, address, &mut contents))).await {
            Ok(()) => {}
            Err(error) if error.kind == ExitKind::Unreachable => failures.push(error.message),
            Err(error) => return Err(error),
        }
        if contents.as_ref().is_some_and(is_complete) {
            break;
        }
    }
    let mut contents = contents.ok_or_else(|| no_member_responded(&failures))?;
    contents.trim();
    Ok(contents)
}

fn is_complete(contents: &Contents) -> bool {
    contents.problems().is_empty()
}

async fn download(
    context: &Context,
    address: &str,
    contents: &mut Option<Contents>,
) -> Result<(), CliError> {
    let request = context.client.authorised(v1::ExportAuditRequest {})?;
    let mut client = AuditClient::new(context.client.channel(address).await?);
    let response = client.export_audit(request).await;
    let mut replies = response.map_err(member_error)?.into_inner();
    while let Some(reply) = replies.message().await.map_err(member_error)? {
        let known = match contents.take() {
            Some(known) => known,
            None => {
                let trailer = serde_json::from_str::<AuditTrailer>(&reply.trailer);
                Contents::expecting(trailer.map_err(CliError::unexpected)?.ranges)
            }
        };
        let known = contents.insert(known);
        for line in &reply.entries {
            known.add(serde_json::from_str(line).map_err(CliError::unexpected)?);
        }
    }
    Ok(())
}

/// Another member can answer for one that disconnects.
fn member_error(status: tonic::Status) -> CliError {
    if crate::client::is_broken_connection(&status) {
        return CliError::new(ExitKind::Unreachable, status.message());
    }
    CliError::from_status(&status)
}

async fn bounded<T>(call: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let outcome = tokio::time::timeout(MEMBER_TIMEOUT, call).await;
    outcome.map_err(|_| CliError::new(ExitKind::Unreachable, "a member did not respond in time"))?
}

/// Prints the heads and the findings, and fails if there is a problem.
fn conclude(
    contents: &Contents,
    mut problems: Vec<String>,
    notes: &[String],
    format: Format,
) -> Result<(), CliError> {
    problems.extend(contents.problems());
    let spans = contents.spans();
    let mut lines = Vec::new();
    for span in &spans {
        let (first, last, hash) = (span.first, span.last, span.hash.escape_default());
        let text = format!("entries {first} to {last}, head {hash}");
        lines.push(vec![span.chain.as_str().to_owned(), text]);
    }
    for (kind, texts) in [("note", notes), ("problem", problems.as_slice())] {
        lines.extend(texts.iter().map(|text| vec![kind.to_owned(), text.clone()]));
    }
    let result = match (problems.len(), spans.len()) {
        (0, 0) => "the audit log is empty",
        (0, _) => "the audit log is intact",
        _ => "the audit log could not be verified",
    };
    lines.push(vec!["result".to_owned(), result.to_owned()]);
    let report = Report {
        human: lines.iter().map(|line| line.join(": ") + "\n").collect(),
        data: json!({
            "is_verified": problems.is_empty(),
            "ranges": spans,
            "notes": notes,
            "problems": problems,
        }),
        rows: [vec![vec!["kind".to_owned(), "text".to_owned()]], lines].concat(),
    };
    report.write(format)?;
    match problems.first() {
        None => Ok(()),
        Some(problem) => Err(CliError::new(ExitKind::NotReady, problem.as_str())),
    }
}
