//! `container finish`: runs the commands that need a formed cluster, beside the daemon.
//!
//! It retries without a limit, because the other members may start at any time.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::environment::{self, POOLER_STRING, VOLUME};
use crate::exit::CliError;
use crate::host::{files, process, systemd};

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Only the member that created the database has this file. A member that is replaced later must
/// not undo the operator's choice of repository.
fn marker() -> PathBuf {
    Path::new(VOLUME).join("setup-unfinished")
}

/// Records that this member has created the database.
pub(super) fn request() -> Result<(), CliError> {
    files::write(&marker(), "", 0o600)
}

pub(super) async fn run() -> Result<(), CliError> {
    // The daemon logs what it is waiting for.
    while clusterctl(&["wait", "--streaming", "--open"]).is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let mut reported = None;
    loop {
        match enable_backups().and(invite_pooler()) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(CliError { message, .. }) if reported.as_ref() != Some(&message) => {
                eprintln!("clusterctl: warning: {message}; retrying");
                reported = Some(message);
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn enable_backups() -> Result<(), CliError> {
    if let Some(repository) = environment::variable("MATRIARCH_BACKUP_REPOSITORY")
        && marker().exists()
    {
        eprintln!("{}", clusterctl(&["backup", "enable", &repository])?);
    }
    files::remove(&marker())
}

/// Has the primary write the pooler's string if that is missing. Returns whether nothing is left to do.
fn invite_pooler() -> Result<bool, CliError> {
    let path = environment::file_of(POOLER_STRING).map(PathBuf::from);
    let Some(path) = path.filter(|path| !path.exists()) else {
        return Ok(true);
    };
    if clusterctl(&["local", "probe", "/primary"]).is_err() {
        return Ok(false);
    }
    // A token is shown only once, so an earlier one cannot be used again.
    let name = format!("container-{:08x}", rand::random::<u32>());
    let string = clusterctl(&["endpoint", "invite", &name])?;
    files::write(&path, &string, 0o600).map(|()| true)
}

fn clusterctl(arguments: &[&str]) -> Result<String, CliError> {
    process::run(process::command(systemd::binary_dir()?.join("clusterctl")).args(arguments))
}
