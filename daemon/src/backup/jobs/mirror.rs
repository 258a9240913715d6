//! Mirrors the cluster's repository to other repositories.
//!
//! The member that audits the archive does this. The result is not replicated, and nothing waits
//! for it.

use std::sync::Arc;

use cluster_core::decide::leader::backups;
use cluster_core::model::MemberName;
use cluster_core::model::cluster::lease::BootTime;
use cluster_host::clock::now_unix_ms;
use futures_util::future::join_all;
use tokio::sync::watch;

use crate::status::model::{LocalStatus, RepositoryCopy};

use crate::backup::cli::BackupCli;
use crate::backup::require_own_repository;
use crate::config::MirrorTarget;

/// The task that maintains the mirrors.
pub struct MirrorTask {
    /// This member's name.
    pub me: MemberName,
    /// Runs the copy.
    pub cli: BackupCli,
    /// The configured mirrors.
    pub copies: Vec<MirrorTarget>,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// This host's boot clock.
    pub clock: fn() -> BootTime,
    /// Publishes the state of the mirrors that this member maintains.
    pub results: watch::Sender<Vec<RepositoryCopy>>,
}

impl MirrorTask {
    /// Runs until `shutdown`.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        let all = join_all(self.copies.iter().map(|to| self.mirror_loop(to)));
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => {}
            _ = all => {}
        }
    }

    async fn mirror_loop(&self, to: &MirrorTarget) {
        loop {
            tokio::time::sleep(to.interval).await;
            let status = Arc::clone(&self.status.borrow());
            match self.due(&status) {
                Some(database) => {
                    let copied = self.cli.copy(database, to).await;
                    self.publish(to, copied.err().map(|error| error.to_string()));
                }
                None => self
                    .results
                    .send_modify(|all| all.retain(|mirror| mirror.repository != to.repository)),
            }
        }
    }

    /// The system identifier to mirror, if this member is responsible.
    fn due(&self, status: &LocalStatus) -> Option<u64> {
        let is_own = require_own_repository(&status.state, &self.cli.repository).is_ok();
        let is_mine = || {
            status
                .with_view((self.clock)(), backups::archive_checker)
                .as_ref()
                == Some(&self.me)
        };
        status
            .state
            .system_identifier
            .filter(|_| is_own && is_mine())
    }

    fn publish(&self, to: &MirrorTarget, failure: Option<String>) {
        let now = now_unix_ms();
        self.results.send_modify(|all| {
            let before = all
                .iter()
                .position(|mirror| mirror.repository == to.repository);
            let before = before.map(|index| all.remove(index));
            let previous_failure = before.as_ref().and_then(|mirror| mirror.failure.as_ref());
            if let Some(error) = &failure
                && previous_failure != Some(error)
            {
                tracing::warn!(
                    repository = to.repository,
                    error,
                    "could not update the repository copy"
                );
            }
            let copied = match failure {
                None => Some(now),
                Some(_) => before.as_ref().and_then(|mirror| mirror.copied_unix_ms),
            };
            all.push(RepositoryCopy {
                repository: to.repository.clone(),
                copied_unix_ms: copied,
                failure,
                since: (self.clock)(),
            });
        });
    }
}
