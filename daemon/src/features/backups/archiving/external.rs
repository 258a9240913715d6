//! Wraps a user-supplied archiver so that it archives only in a granted epoch.

use std::path::PathBuf;
use std::sync::Arc;

use cluster_backup::format::names::WalName;
use tokio::sync::watch;

use super::requests::{self, Request};
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::local_status::LocalStatus;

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
            .latest_epoch
            .as_ref()
            .filter(|epoch| epoch.holder == status.me);
        match newest.filter(|epoch| epoch.epoch == durable.get().promoted) {
            Some(epoch) if name.timeline() <= epoch.timeline => Ok(()),
            _ => Err("this server is not the current primary".to_owned()),
        }
    };
    loop {
        let request = Request::accept(&listener).await;
        let name = request.name().map_err(|error| error.to_string());
        let outcome = name.and_then(|name| check(&name));
        request.reply(&outcome).await;
    }
}
