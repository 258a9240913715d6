//! `bundle`: collects diagnostics from every reachable member into one archive.
//!
//! Unreachable members are listed in the archive. Each member redacts its own secrets, and the
//! admin token used by this command is redacted again here.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_core::features::settings::secrets::{MASK, is_secret_at};
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use serde::Serialize;
use serde_json::Value;

use super::args::Bundle;
use crate::client::Admin;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::output::Report;
use crate::units::format_timestamp;

/// Timeout for one call to one member.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of addresses to contact.
const MAX_ENDPOINTS: usize = 100;

/// The contents of the bundle.
#[derive(Debug, Default)]
struct Collection {
    /// Path within the archive, and contents.
    files: Vec<(String, String)>,
    /// Members that responded.
    members: BTreeSet<String>,
    /// What could not be collected, and why.
    problems: Vec<String>,
    cluster: String,
}

/// Collects the diagnostics and writes the archive.
///
/// # Errors
/// No member responds, or the file cannot be written.
pub async fn run(context: &Context, args: &Bundle) -> Result<(), CliError> {
    if let Some(path) = &args.file {
        check_name(path)?;
    }
    let collection = Box::pin(collect(context)).await?;
    let path = args
        .file
        .clone()
        .unwrap_or_else(|| default_name(&collection));
    check_name(&path)?;
    let secret = context.client.token();
    write(&path, &collection, secret).map_err(|error| {
        let text = format!("could not write {}: {error}", path.display());
        CliError::new(ExitKind::Usage, text)
    })?;
    for problem in &collection.problems {
        eprintln!("clusterctl: {problem}");
    }
    let members: Vec<&str> = collection.members.iter().map(String::as_str).collect();
    let mut report = Report::single("file", &path.display().to_string());
    report.data = serde_json::json!({
        "file": path.display().to_string(),
        "members": members,
        "problems": collection.problems,
    });
    context.write(&report)
}

fn check_name(path: &Path) -> Result<(), CliError> {
    let has_extension = path.to_string_lossy().ends_with(".tar.zst");
    let text = match (has_extension, path.exists()) {
        (true, false) => return Ok(()),
        (false, _) => format!("{}: the file name must end in .tar.zst", path.display()),
        (true, true) => format!("{} already exists", path.display()),
    };
    Err(CliError::new(ExitKind::Usage, text))
}

fn default_name(collection: &Collection) -> PathBuf {
    let digits = |c: char| c.is_ascii_digit();
    let when: String = format_timestamp(now_unix_ms())
        .chars()
        .filter(|c| digits(*c))
        .collect();
    let cluster = match collection.cluster.as_str() {
        "" => "cluster".to_owned(),
        name => path_component(name),
    };
    PathBuf::from(format!("{cluster}-{when}.tar.zst"))
}

/// Contacts every configured endpoint and every member that they list.
async fn collect(context: &Context) -> Result<Collection, CliError> {
    let mut collection = Collection::default();
    let mut endpoints: Vec<String> = context.client.endpoints().to_vec();
    let (mut named, mut unreached) = (BTreeSet::new(), Vec::new());
    let mut next = 0;
    while let Some(endpoint) = endpoints
        .get(next)
        .filter(|_| next < MAX_ENDPOINTS)
        .cloned()
    {
        next += 1;
        let response = match context.client.connect(&endpoint).await {
            Ok(mut admin) => timed(admin.get_status(v1::GetStatusRequest {}))
                .await
                .map(|status| (admin, status)),
            Err(failure) if failure.kind == ExitKind::Usage => return Err(failure),
            Err(failure) => Err(failure),
        };
        let (admin, status) = match response {
            Ok((admin, status)) => (admin, crate::client::whole(status)?),
            Err(error) => {
                let text = format!("{endpoint}: {}", error.message);
                unreached.push(CliError::new(error.kind, text));
                continue;
            }
        };
        for member in &status.members {
            named.insert(member.name.clone());
            let peer = member
                .addresses
                .as_ref()
                .map(|addresses| addresses.peer.clone());
            endpoints
                .extend(peer.filter(|address| !address.is_empty() && !endpoints.contains(address)));
        }
        if collection.members.insert(status.answered_by.clone()) {
            collection.cluster.clone_from(&status.cluster);
            collect_member(context, admin, &status, &mut collection).await;
        }
    }
    if collection.members.is_empty() {
        return Err(CliError::of_all_members("no member responded", &unreached));
    }
    let missing = named.difference(&collection.members);
    let mut problems: Vec<String> = missing
        .map(|name| format!("{name} did not respond"))
        .collect();
    problems.extend(unreached.into_iter().map(|it| it.message));
    problems.append(&mut collection.problems);
    collection.problems = problems;
    let readme_text = readme(&collection);
    collection
        .files
        .insert(0, ("README.txt".to_owned(), readme_text));
    Ok(collection)
}

/// Awaits one call with a timeout.
async fn timed<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, CliError> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(CliError::from_status(&status)),
        Err(_) => Err(CliError::new(ExitKind::Unreachable, "no response in time")),
    }
}

async fn with_timeout<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, String> {
    timed(call).await.map_err(|error| error.message)
}

/// Collects all files from one member.
async fn collect_member(
    context: &Context,
    mut admin: Admin,
    status: &v1::Status,
    collection: &mut Collection,
) {
    let member = &status.answered_by;
    let (texts, mut problems) = public_files(&mut admin, status).await;
    // Have the member redact its public responses too: an operator may have typed a secret into
    // them.
    let request = v1::LocalCollectRequest {
        also: texts.clone(),
    };
    let collected = match context.client.authorised(request) {
        Ok(request) => with_timeout(admin.local_collect(request)).await,
        Err(failure) => Err(failure.message),
    };
    let files = match collected {
        Ok(collected) => {
            problems.extend(collected.problems);
            collected.files
        }
        Err(error) => {
            problems.push(format!(
                "could not collect configuration, log and control data: {error}"
            ));
            texts
        }
    };
    for file in files {
        let path = archive_path(member, &file.name);
        collection.files.push((path, file.text));
    }
    let problems = problems.into_iter();
    collection
        .problems
        .extend(problems.map(|problem| format!("{member}: {problem}")));
}

fn archive_path(member: &str, file: &str) -> String {
    format!(
        "members/{}/{}",
        path_component(member),
        path_component(file)
    )
}

/// Turns a name received from a member into one path component, which cannot escape its directory.
fn path_component(name: &str) -> String {
    match name {
        "" | "." | ".." => format!("_{name}"),
        name => name.replace(['/', '\\', '\0'], "_"),
    }
}

/// Returns the files that need no admin token, and an error for each one that is missing.
async fn public_files(
    admin: &mut Admin,
    status: &v1::Status,
) -> (Vec<v1::CollectedFile>, Vec<String>) {
    let history = with_timeout(admin.get_history(v1::GetHistoryRequest { limit: 0 })).await;
    let history = history.map(|reply| reply.entries);
    let settings = with_timeout(admin.get_settings(v1::GetSettingsRequest {})).await;
    let settings =
        settings.map(|reply| masked("", crate::features::settings::document::document(&reply)));
    let all = [
        ("status.json", json(Ok(status))),
        ("history.json", json(history)),
        ("settings.json", json(settings)),
        ("explain.txt", Ok(explanations(admin, status).await)),
    ];
    let (mut files, mut problems) = (Vec::new(), Vec::new());
    for (name, text) in all {
        match text {
            Ok(text) => files.push(v1::CollectedFile {
                name: name.to_owned(),
                text,
            }),
            Err(error) => problems.push(format!("{name}: {error}")),
        }
    }
    (files, problems)
}

/// Masks the secret settings, which a member shows to every caller with a role.
fn masked(path: &str, value: Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .map(|(key, value)| {
                // The fields of a source describe the setting in the path.
                let value = match (path.starts_with(".sources."), key.as_str()) {
                    (true, "value") => masked(path, value),
                    (true, _) => value,
                    (false, _) => masked(&format!("{path}.{key}"), value),
                };
                (key, value)
            })
            .collect(),
        Value::Array(items) => items.into_iter().map(|item| masked(path, item)).collect(),
        Value::String(text) if is_secret_at(path, &text) => MASK.into(),
        other => other,
    }
}

fn json(data: Result<impl Serialize, String>) -> Result<String, String> {
    serde_json::to_string_pretty(&data?).map_err(|error| error.to_string())
}

/// Returns the `explain` output for the loss of the primary and for each member.
async fn explanations(admin: &mut Admin, status: &v1::Status) -> String {
    let mut text = String::new();
    let members = status.members.iter().map(|member| member.name.clone());
    for member in std::iter::once(String::new()).chain(members) {
        let heading = match member.as_str() {
            "" => "If the primary died now",
            name => name,
        };
        let _ = writeln!(text, "{heading}:");
        match with_timeout(admin.explain(v1::ExplainRequest { member })).await {
            Ok(response) => {
                for line in response.lines {
                    let _ = writeln!(text, "  {} ({})", line.text, line.code);
                }
            }
            Err(error) => {
                let _ = writeln!(text, "  request failed: {error}");
            }
        }
    }
    text
}

/// Returns the bundle's README.
fn readme(collection: &Collection) -> String {
    let mut text = format!(
        "Cluster {}, collected {} by clusterctl {}.\n\nMembers that responded: {}\n",
        collection.cluster,
        format_timestamp(now_unix_ms()),
        env!("CARGO_PKG_VERSION"),
        collection
            .members
            .iter()
            .cloned()
            .collect::<Vec<_>>()
            .join(", ")
    );
    match collection.problems.as_slice() {
        [] => text.push_str("Nothing is missing.\n"),
        problems => {
            text.push_str("\nMissing:\n");
            for problem in problems {
                let _ = writeln!(text, "  {problem}");
            }
        }
    }
    text.push_str(
        "\nEach member's directory contains its view of the status, history and settings, \
         its\n`explain` output, its configuration, the end of its log and its control data. \
         With the admin\ntoken, the secrets of reachable members are replaced by ***; without it, \
         only secret settings are.\nThe PostgreSQL log is not included because it may contain row \
         data.\n",
    );
    text
}

/// Writes the archive with mode 0600. Never overwrites an existing file.
fn write(path: &Path, collection: &Collection, secret: Option<&str>) -> std::io::Result<()> {
    let pinned = clusterd_guard::links::pin(path)?;
    let mut options = OpenOptions::new();
    let file: File = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(pinned.path())?;
    let mut archive = tar::Builder::new(zstd::Encoder::new(file, 0)?);
    let seconds = now_unix_ms() / 1000;
    let root = path
        .file_name()
        .map(|name| name.to_string_lossy().into_owned());
    let root = root.unwrap_or_default().replace(".tar.zst", "");
    for (name, text) in &collection.files {
        let text = match secret.filter(|secret| secret.len() >= 4) {
            Some(secret) => text.replace(secret, "***"),
            None => text.clone(),
        };
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(seconds);
        archive.append_data(&mut header, format!("{root}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secret_values_among_the_sources_are_masked() {
        let document = |secret: &str| {
            let from_file = |value: &str| serde_json::json!([{ "source": "config_file", "members": ["n1"], "value": value }]);
            serde_json::json!({ "sources": {
                "parameters.work_mem": from_file("1GB"),
                "parameters.app.password": from_file(secret),
            } })
        };
        assert_eq!(masked("", document("hunter2")), document(MASK));
    }

    #[test]
    fn member_supplied_names_cannot_escape_their_directory() {
        assert_eq!(archive_path("n1", "a.log"), "members/n1/a.log");
        assert_eq!(archive_path("../../x", ".."), "members/.._.._x/_..");
        assert_eq!(archive_path("..", "/a"), "members/_../_a");
        let collection = Collection {
            cluster: "../main".to_owned(),
            ..Collection::default()
        };
        assert_eq!(default_name(&collection).components().count(), 1);
    }
}
