//! Mirrors the cluster's repository to other repositories.
//!
//! The member that audits the archive does this. The result is not replicated, and nothing waits
//! for it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::decide::backups;
use cluster_core::model::MemberName;
use cluster_core::model::lease::Moment;
use futures_util::future::join_all;
use tokio::sync::watch;

use crate::board::{Board, RepositoryCopy};

use super::programs::Programs;
use super::{now_unix_ms, require_own};

/// A mirror's destination and schedule.
#[derive(Clone, Debug)]
pub struct CopyTo {
    /// The destination repository.
    pub repository: String,
    /// Credentials for writing to it.
    pub credentials: Option<PathBuf>,
    /// Delay between the end of one run and the start of the next.
    pub interval: Duration,
}

/// The task that maintains the mirrors.
pub struct Copier {
    /// This member's name.
    pub me: MemberName,
    /// Runs the copy.
    pub programs: Programs,
    /// The configured mirrors.
    pub copies: Vec<CopyTo>,
    /// The latest status.
    pub board: watch::Receiver<Arc<Board>>,
    /// This host's boot clock.
    pub clock: fn() -> Moment,
    /// Publishes the state of the mirrors that this member maintains.
    pub told: watch::Sender<Vec<RepositoryCopy>>,
}

impl Copier {
    /// Runs until `shutdown`.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        let all = join_all(self.copies.iter().map(|to| self.keep(to)));
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => {}
            _ = all => {}
        }
    }

    async fn keep(&self, to: &CopyTo) {
        loop {
            tokio::time::sleep(to.interval).await;
            let status = Arc::clone(&self.board.borrow());
            match self.due(&status) {
                Some(database) => {
                    let copied = self.programs.copy(database, to).await;
                    self.tell(to, copied.err());
                }
                None => self
                    .told
                    .send_modify(|all| all.retain(|mirror| mirror.repository != to.repository)),
            }
        }
    }

    /// The system identifier to mirror, if this member is responsible.
    fn due(&self, status: &Board) -> Option<u64> {
        let is_own = require_own(&status.state, &self.programs.repository).is_ok();
        let is_mine = || status.look((self.clock)(), backups::auditor).as_ref() == Some(&self.me);
        status
            .state
            .system_identifier
            .filter(|_| is_own && is_mine())
    }

    fn tell(&self, to: &CopyTo, failure: Option<String>) {
        let now = u64::try_from(now_unix_ms()).unwrap_or(0);
        self.told.send_modify(|all| {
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
