//! Background work for a site that has diverged: tracks the kept copies, removes discarded ones, and
//! lets the other members rewind from the standby leader.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::sites::state::DivergedCopy;
use cluster_core::{MemberName, PostgresStatus};
use cluster_host::error_chain;
use cluster_postgres::Postgres;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::raft::AppliedState;

/// The delay before a failed listing or removal is repeated, and between listings while a copy
/// exists, which an operator may move away.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The delay between restartpoints, until one is on the current timeline.
const RESTARTPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one restartpoint.
const RESTARTPOINT_LIMIT: Duration = Duration::from_secs(300);

/// This member's copies of diverged data.
#[derive(Default)]
pub(crate) struct DivergedCopies {
    listed: Mutex<Vec<DivergedCopy>>,
    added: Notify,
}

impl DivergedCopies {
    /// The result of the latest successful listing.
    pub(crate) fn get(&self) -> Vec<DivergedCopy> {
        let listed = self.listed.lock();
        listed.clone()
    }

    /// Lists the copies again.
    pub(crate) fn refresh(&self) {
        self.added.notify_one();
    }

    /// Keeps the list current and removes the copies that an operator has discarded.
    pub(crate) async fn maintain(
        self: Arc<Self>,
        postgres: Postgres,
        mut applied: watch::Receiver<Arc<AppliedState>>,
    ) {
        let mut failure = None;
        loop {
            let before = applied.borrow().state.site.discarded_before;
            let (copies, postgres) = (Arc::clone(&self), postgres.clone());
            let updated = tokio::task::spawn_blocking(move || copies.update(&postgres, before));
            let Ok(updated) = updated.await else { return };
            let error = updated.err().map(|error| error_chain(&error));
            if error.is_some() && error != failure {
                tracing::warn!(
                    error,
                    "could not list or remove the copies of diverged data"
                );
            }
            failure = error;
            let is_polled = failure.is_some() || !self.get().is_empty();
            let discarded = async {
                let changed = applied.wait_for(|now| now.state.site.discarded_before != before);
                changed.await.is_ok()
            };
            tokio::select! {
                is_open = discarded => if !is_open { return },
                () = self.added.notified() => {}
                () = sleep(REFRESH_INTERVAL), if is_polled => {}
            }
        }
    }

    fn update(&self, postgres: &Postgres, before: u64) -> Result<(), cluster_postgres::Error> {
        let removed = postgres.discard_diverged(before);
        let listed = postgres.data().diverged_copies()?;
        *self.listed.lock() = listed;
        for path in removed? {
            tracing::info!(path, "removed a discarded copy of diverged data");
        }
        Ok(())
    }
}

/// Runs a restartpoint on each new timeline of a standby leader: `pg_rewind` can use it as its source
/// only after one.
pub(crate) async fn restartpoint_each_timeline(
    me: MemberName,
    postgres: Postgres,
    applied: watch::Receiver<Arc<AppliedState>>,
    mut status: watch::Receiver<PostgresStatus>,
) {
    let mut done = None;
    while status.changed().await.is_ok() {
        let is_leader = applied.borrow().state.current_standby_leader() == Some(&me);
        let current = match &*status.borrow_and_update() {
            PostgresStatus::Standby(standby) if is_leader && standby.follows.is_some() => {
                Some((standby.timeline, standby.started_unix_ms))
            }
            _ => None,
        };
        let Some((timeline, _)) = current.filter(|_| current != done) else {
            continue;
        };
        let control = postgres.control().read().await;
        if control.is_ok_and(|control| control.checkpoint_timeline >= timeline) {
            done = current;
            continue;
        }
        // This has no effect until the source's first checkpoint has been replayed.
        if let Err(error) = postgres.sessions().checkpoint(RESTARTPOINT_LIMIT).await {
            tracing::debug!(%error, "could not run a restartpoint on the new timeline");
        }
        sleep(RESTARTPOINT_INTERVAL).await;
        status.mark_changed();
    }
}
