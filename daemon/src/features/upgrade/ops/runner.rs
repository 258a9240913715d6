//! The work of a major upgrade that runs beside the server: the checks before it, and the planner
//! statistics after it.

use std::time::Duration;

use cluster_core::RequestId;
use cluster_core::base::text::shortened;
use cluster_core::features::upgrade::commands::UpgradeCommand;
use cluster_core::features::upgrade::state::{Upgrade, UpgradeStage};
use cluster_host::error_chain;
use cluster_postgres::{Major, Postgres};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::api::handle::ClusterHandle;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::LocalStatus;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long after a failure the statistics are collected again.
const ANALYZE_RETRY_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq)]
enum Work {
    Check,
    Analyze,
}

/// Runs this member's work for each upgrade.
#[derive(Clone)]
pub(crate) struct UpgradeRunner {
    pub cluster: ClusterHandle,
    pub postgres: Postgres,
    pub is_current: watch::Receiver<bool>,
}

fn due(status: &LocalStatus) -> Option<(Work, &Upgrade)> {
    let upgrade = status.state.upgrades.latest.as_ref()?;
    let primary = status.state.granted().filter(|it| it.is_activated);
    let is_primary = primary.is_some_and(|it| it.holder == status.me);
    let work = match upgrade.stage {
        UpgradeStage::Checking if !upgrade.findings.contains_key(&status.me) => Work::Check,
        UpgradeStage::Unconfirmed | UpgradeStage::Confirmed
            if is_primary && !upgrade.is_analyzed =>
        {
            Work::Analyze
        }
        _ => return None,
    };
    Some((work, upgrade))
}

impl UpgradeRunner {
    /// Runs until the daemon stops.
    pub(crate) async fn run(mut self) {
        if self.is_current.wait_for(|it| *it).await.is_err() {
            return;
        }
        let mut updates = self.cluster.subscribe();
        loop {
            let found = updates.wait_for(|status| due(status).is_some()).await;
            let Ok(status) = found.map(|status| status.clone()) else {
                return;
            };
            let Some((work, upgrade)) = due(&status) else {
                continue;
            };
            let is_over = |status: &std::sync::Arc<LocalStatus>| {
                due(status).is_none_or(|(now, it)| now != work || it.id != upgrade.id)
            };
            let is_interrupted = tokio::select! {
                () = Box::pin(self.perform(work, upgrade, &status)) => false,
                _ = updates.wait_for(is_over) => true,
            };
            // Once the upgrade proceeds, the same directory is in use again.
            let stage = self.cluster.local_status().state.upgrade_stage();
            if is_interrupted
                && work == Work::Check
                && stage != Some(UpgradeStage::Stopping)
                && let Err(error) = self.postgres.clear_rehearsal().await
            {
                tracing::warn!(%error, "could not remove the rehearsal of an upgrade");
            }
            let _ = tokio::time::timeout(RETRY_DELAY, updates.wait_for(is_over))
                .await
                .map(drop);
        }
    }

    async fn perform(&self, work: Work, upgrade: &Upgrade, status: &LocalStatus) {
        let (spec, me) = (&upgrade.spec, &status.me);
        let result = match work {
            Work::Check => {
                let is_source = spec.source == *me;
                let copies = spec.keeper == *me || !is_source && !spec.relinked.contains(me);
                let backup = status.own.health.backups.setup.as_ref();
                let repository = backup.and_then(|it| Some(&*it.setup.store()?.location));
                match self
                    .postgres
                    .check_upgrade(Major(spec.to), is_source, copies, repository)
                    .await
                {
                    Ok(findings) => UpgradeCommand::Checked(me.clone(), findings),
                    Err(error) => {
                        UpgradeCommand::Fail(shortened(&format!("{me}: {}", error_chain(&error))))
                    }
                }
            }
            Work::Analyze => match self.postgres.analyze_upgraded().await {
                Ok(()) => UpgradeCommand::Analyzed,
                Err(error) => {
                    tracing::warn!(%error, "could not collect planner statistics after the upgrade");
                    return sleep(ANALYZE_RETRY_DELAY).await;
                }
            },
        };
        self.report(&upgrade.id, result).await;
    }

    async fn report(&self, id: &RequestId, result: UpgradeCommand) {
        while let Err(error) = self.cluster.propose(result.clone().of(id)).await {
            tracing::warn!(%error, "could not report a result of the upgrade");
            sleep(RETRY_DELAY).await;
            if matches!(error, ProposeError::Rejected(_)) {
                return;
            }
        }
    }
}
