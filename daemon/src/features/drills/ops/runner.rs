//! Runs the drills that are assigned to this daemon process, and reports their results.
//!
//! A drill is a future that is dropped as soon as the cluster state no longer shows it as running.
//! A restarted daemon never resumes one: the leader records it as failed.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::Command;
use cluster_core::base::units::show_duration;
use cluster_core::features::drills::commands::DrillCommand;
use cluster_core::features::drills::state::{Drill, DrillResult};
use cluster_host::error_chain;
use cluster_postgres::Postgres;
use tokio::sync::watch;

use super::failover::FailoverDrill;
use crate::api::handle::ClusterHandle;
use crate::features::drills::copies::CopyDrills;
use crate::fencing::lease::LeaseKeeper;
use crate::reconcile::local_status::LocalStatus;

/// The delay before a result is proposed again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest description of a result that is stored, in characters.
const DETAIL_LIMIT: usize = 1000;

/// Runs the drills that are assigned to this daemon process.
#[derive(Clone)]
pub(crate) struct DrillTask {
    pub cluster: ClusterHandle,
    pub daemon_start: String,
    pub postgres: Postgres,
    pub lease: LeaseKeeper,
    /// Runs restore and site drills.
    pub copies: CopyDrills,
}

impl DrillTask {
    /// Runs until `shutdown`.
    pub(crate) async fn run(self, mut shutdown: watch::Receiver<bool>) {
        tokio::select! {
            biased;
            _ = shutdown.wait_for(|stop| *stop) => {}
            () = Box::pin(self.run_assigned()) => {}
        }
    }

    fn assigned<'a>(&self, status: &'a LocalStatus) -> Option<&'a Drill> {
        let drill = status.state.drills.running.as_ref()?;
        let runner = drill.runner.as_ref()?;
        (runner.member == status.me && runner.daemon_start == self.daemon_start).then_some(drill)
    }

    async fn run_assigned(&self) {
        Box::pin(self.copies.remove_leftovers()).await;
        let mut updates = self.cluster.subscribe();
        loop {
            let status = Arc::clone(&updates.borrow_and_update());
            let Some(drill) = self.assigned(&status) else {
                if updates.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let ended = async {
                let changed = updates.wait_for(|now| {
                    self.assigned(now).map(|running| running.index) != Some(drill.index)
                });
                changed.await.is_ok()
            };
            tokio::select! {
                biased;
                is_open = ended => if !is_open { return },
                () = Box::pin(self.complete(drill, &status)) => {}
            }
        }
    }

    /// Performs the drill and proposes its result. Never returns, so the drill cannot run twice;
    /// the caller drops it once the result is applied.
    async fn complete(&self, drill: &Drill, status: &LocalStatus) {
        tracing::info!(drill = drill.index, "{} started", drill.request.title());
        let mut result = self.perform(drill, status).await;
        result.detail = result.detail.chars().take(DETAIL_LIMIT).collect();
        tracing::info!(
            drill = drill.index,
            outcome = result.outcome.as_str(),
            detail = result.detail,
            "{} ended",
            drill.request.title()
        );
        let end = Command::Drill(Box::new(DrillCommand::End {
            drill: drill.index,
            member: status.me.clone(),
            result,
        }));
        loop {
            if let Err(error) = self.cluster.propose(end.clone()).await {
                let error = error_chain(&error);
                tracing::warn!(error, "could not report the result of a drill; will retry");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn perform(&self, drill: &Drill, status: &LocalStatus) -> DrillResult {
        if let Some(fault) = drill.request.fault {
            let failover = FailoverDrill {
                cluster: &self.cluster,
                postgres: &self.postgres,
                lease: &self.lease,
                drill,
                fault,
            };
            return Box::pin(failover.run()).await;
        }
        let limit = Duration::from_millis(drill.timeout_ms);
        let run = Box::pin(self.copies.run(drill.request.kind, &status.state));
        tokio::time::timeout(limit, run).await.unwrap_or_else(|_| {
            let limit = show_duration(limit);
            DrillResult::failed(format!("not finished within {limit} (verify_timeout)"))
        })
    }
}
