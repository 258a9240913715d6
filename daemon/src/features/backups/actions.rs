//! Saves unarchived WAL that the primary lacks, before this member replaces its files or, as a former
//! primary, begins to recycle them.

use std::time::Duration;

use cluster_core::features::backups::coverage::ArchiveCoverage;
use cluster_core::{ClusterState, Epoch};
use tokio::time::timeout;

use crate::reconcile::actions::{ActionContext, ActionExecutor, Error, failed_to};

/// A primary reports its position right after its promotion, unless it has no archive.
const POSITION_TIMEOUT: Duration = Duration::from_secs(3);

/// What happens to the data directory next.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejoin {
    Attach,
    Rewind,
    Clone,
}

impl ActionExecutor {
    pub(crate) async fn keep_unarchived_wal(
        &self,
        next: Rejoin,
        context: &ActionContext,
    ) -> Result<(), Error> {
        let (postgres, state) = (&self.postgres, &context.state);
        if postgres.options().archive_command.is_none() {
            return Ok(());
        }
        let (promoted, is_passive) = (
            self.durable.get().promoted,
            state.settings.standby_cluster.is_some(),
        );
        let is_former_primary = promoted != Epoch::NONE
            && postgres
                .has_ready_segments()
                .await
                .map_err(failed_to("list unarchived WAL"))?;
        // A standby's slots retain the backlog while it runs, so its attach waits for nothing.
        let backlog = postgres.known_backlog();
        let backlog =
            backlog.filter(|_| !is_former_primary && !is_passive && next != Rejoin::Attach);
        if !is_former_primary && backlog.is_none() {
            return Ok(());
        }
        let coverage = match state.ledger.of_epoch(promoted).filter(|_| is_passive) {
            // No member of a passive site archives, and its rewind may need any segment.
            Some(entry) => ArchiveCoverage::nothing(entry.timeline, next == Rejoin::Rewind),
            None if is_passive => return Ok(()),
            None => context.cancellable(self.archive_coverage(state)).await??,
        };
        let kept = postgres.keep_stranded_wal(backlog, coverage, state.ledger.clone());
        let segments = kept.await.map_err(failed_to("keep unarchived WAL"))?;
        if segments > 0 {
            tracing::info!(segments, "kept unarchived WAL that the primary lacks");
        }
        Ok(())
    }

    async fn archive_coverage(&self, state: &ClusterState) -> Result<ArchiveCoverage, Error> {
        let unknown =
            || Error::Other("it is not known yet which WAL the primary archives".to_owned());
        let (epoch, mut reports) = (state.followable().ok_or_else(unknown)?, self.merged.clone());
        let wait = async {
            loop {
                let report = reports.borrow_and_update().get(&epoch.holder).cloned();
                let coverage = report.and_then(|it| ArchiveCoverage::of(epoch, &it.report));
                if coverage.is_some_and(|it| it.position.is_some())
                    || reports.changed().await.is_err()
                {
                    return;
                }
            }
        };
        let _ = timeout(POSITION_TIMEOUT, wait).await;
        let reports = self.merged.borrow();
        let report = reports.get(&epoch.holder).ok_or_else(unknown)?;
        ArchiveCoverage::of(epoch, &report.report).ok_or_else(unknown)
    }
}
