//! Fetches single files from a repository or through the operator's `restore_command`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_backup::Repository;
use cluster_backup::format::names::{self, WalName};
use cluster_backup::wal::{self, partial};
use cluster_host::shell::quote_for_postgres as quote;
use tokio::process::Command;
use tokio::time::Instant;

use super::deadline::Deadline;

/// A `restore_command` that takes longer than this to fail may have timed out.
const PROMPT_MISS: Duration = Duration::from_secs(3);

/// An open WAL archive.
pub(super) struct Source {
    pub(super) store: Store,
    pub(super) deadline: Deadline,
}

/// How its files are read.
pub(super) enum Store {
    /// A repository, and the system identifier of the database.
    Repository(Box<Repository>, u64),
    /// A standby's `restore_command`, and the data directory that it runs in.
    Command(String, PathBuf),
}

/// How much of a file the archive has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fetched {
    Nothing,
    /// The start of a segment, padded with zeros.
    Part,
    Whole,
}

impl Source {
    pub(super) async fn fetch(&self, name: &WalName, to: &Path) -> Result<Fetched> {
        let began = Instant::now();
        let fetched = match &self.store {
            Store::Repository(repository, database) => {
                Box::pin(from_repository(repository, *database, name, to)).await?
            }
            Store::Command(command, data_dir) => from_command(command, data_dir, name, to).await?,
        };
        if fetched != Fetched::Nothing || began.elapsed() < PROMPT_MISS {
            self.deadline.note_answer();
        }
        Ok(fetched)
    }
}

async fn from_repository(
    repository: &Repository,
    database: u64,
    name: &WalName,
    to: &Path,
) -> Result<Fetched> {
    if Box::pin(wal::fetch(repository, database, name, to)).await? {
        return Ok(Fetched::Whole);
    }
    if !Box::pin(partial::fetch(repository, database, name, None, to)).await? {
        return Ok(Fetched::Nothing);
    }
    let chunks = repository.list(&name.partial_folder(database)).await?;
    let size = fs::metadata(to)?.len();
    let is_whole = chunks.iter().any(|chunk| chunk_end(chunk) == Some(size));
    Ok(if is_whole {
        Fetched::Whole
    } else {
        Fetched::Part
    })
}

/// The offset in its segment at which a streamed chunk ends.
pub(super) fn chunk_end(object: &str) -> Option<u64> {
    let digits = names::hash_of(object)?.split('-').nth(1)?;
    u64::from_str_radix(digits, 16).ok()
}

/// As for PostgreSQL, any failure of the command means that the file is not archived.
async fn from_command(
    command: &str,
    data_dir: &Path,
    name: &WalName,
    to: &Path,
) -> Result<Fetched> {
    let timeline = name.timeline();
    // Some commands refuse to overwrite a file.
    if to.try_exists()? {
        fs::remove_file(to)?;
    }
    let path = quote(&to.display().to_string());
    let line = format!(
        "exec {command} --timeline {timeline} {} {path}",
        name.as_str()
    );
    // The command and the path are quoted for PostgreSQL, which would undo this.
    let line = line.replace("%%", "%");
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", line.as_str()]).current_dir(data_dir);
    shell.stdin(Stdio::null()).kill_on_drop(true);
    shell.stdout(Stdio::null()).stderr(Stdio::null());
    let status = shell.status().await;
    let status = status.context("could not run restore_command")?;
    Ok(if status.success() {
        Fetched::Whole
    } else {
        Fetched::Nothing
    })
}
