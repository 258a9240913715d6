//! Wraps a user-supplied archiver so that it archives only in a granted epoch.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_backup::format::names::WalName;
use cluster_host::shell::quote_for_postgres as quote;
use tokio::sync::watch;

use super::requests::{self, Request};
use crate::config::ExternalArchiver;
use crate::reconcile::durable::DurableRecord;
use crate::status::model::LocalStatus;

/// Where the epoch check listens.
pub fn socket(state_dir: &Path) -> PathBuf {
    state_dir.join("postgres/epoch.sock")
}

/// The `archive_command` that PostgreSQL runs.
pub fn archive_command(archiver: &ExternalArchiver, state_dir: &Path) -> Option<String> {
    let archive = quote(archiver.archive_command.as_ref()?.expose());
    let socket = quote(&socket(state_dir).display().to_string());
    let mut command = format!(
        "{} archive --socket {socket} --archive-command={archive}",
        wrapper(archiver)
    );
    if let Some(restore) = &archiver.restore_command {
        command += &format!(" --restore-command={}", quote(restore.expose()));
    }
    Some(command + " %f")
}

/// A standby's `restore_command`, without the timeline and the file.
pub fn restore_command(archiver: &ExternalArchiver) -> Option<String> {
    let restore = quote(archiver.restore_command.as_ref()?.expose());
    Some(format!(
        "{} restore --restore-command={restore}",
        wrapper(archiver)
    ))
}

fn wrapper(archiver: &ExternalArchiver) -> String {
    format!("{} external", quote(&archiver.binary.display().to_string()))
}

/// Answers whether a file may be archived, until the runtime ends.
pub async fn check_epochs(
    socket: PathBuf,
    durable: DurableRecord,
    status: watch::Receiver<Arc<LocalStatus>>,
) {
    let listener = requests::listen(&socket).await;
    let check = |name: &WalName| {
        let status = status.borrow();
        let newest = status
            .state
            .reign
            .as_ref()
            .filter(|epoch| epoch.holder == status.me);
        match newest.filter(|epoch| epoch.epoch == durable.get().promoted) {
            Some(epoch) if name.timeline() <= epoch.timeline => Ok(()),
            _ => Err("this server was not granted the current epoch".to_owned()),
        }
    };
    loop {
        let request = Request::accept(&listener).await;
        let name = request.name().map_err(|error| error.to_string());
        let outcome = name.and_then(|name| check(&name));
        request.reply(&outcome).await;
    }
}
