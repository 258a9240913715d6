//! Extends the WAL of a sealed member from the archive, before a forced failover promotes it.

use std::sync::atomic::Ordering;

use cluster_core::features::quorum_recovery::survey::Finding;
use cluster_core::{ClusterState, Epoch, SealReport, WalEnd};

use crate::features::backups::wal_archive::WalArchive;
use crate::reconcile::actions::{ActionContext, ActionExecutor, Error, failed_to};

impl ActionExecutor {
    /// Returns the new seal, or `None` if the WAL is unchanged. The operator has accepted data loss, so an
    /// archive that fails does not prevent the failover.
    pub(crate) async fn fetch_archived_wal(
        &self,
        target: Epoch,
        context: &ActionContext,
    ) -> Result<Option<SealReport>, Error> {
        let (Some(archive), Some((timeline, lsn)), Some(incarnation)) = (
            self.archive.as_ref(),
            context.end_of_wal,
            self.durable.get().incarnation,
        ) else {
            return Ok(None);
        };
        let (state, own) = (&context.state, WalEnd { timeline, lsn });
        let until = match context
            .cancellable(self.end_of_archive(archive, state, own))
            .await?
        {
            Finding::Ends(until) if until > own => until,
            Finding::Ends(_) | Finding::Unaffected(_) => return Ok(None),
            Finding::Unknown(cause) => {
                tracing::warn!(
                    cause,
                    "could not read the archive; the failover discards any later commits in it"
                );
                return Ok(None);
            }
        };
        let is_current =
            state.is_current_generation((&self.me, incarnation), (until.timeline, until.lsn));
        let Some(position) = state
            .ledger
            .position(until.timeline, until.lsn)
            .filter(|_| is_current)
        else {
            return Ok(None);
        };
        self.record_wal_epoch(position.epoch).await?;
        context.appends_wal.store(true, Ordering::Relaxed);
        if let Err(error) = archive
            .fetch_wal(&self.postgres, &state.ledger, until)
            .await
        {
            let error = format!("{error:#}");
            tracing::warn!(
                error,
                "could not fetch all archived WAL; the failover discards the rest"
            );
        }
        let read = self.postgres.end_of_recovery().await;
        let (timeline, end) = read.map_err(failed_to("read the end of WAL"))?;
        Ok(Some(SealReport {
            member: self.me.clone(),
            incarnation,
            target,
            timeline,
            end,
            is_running: false,
        }))
    }

    async fn end_of_archive(
        &self,
        archive: &WalArchive,
        state: &ClusterState,
        own: WalEnd,
    ) -> Finding {
        let segment_bytes = match self.postgres.control().segment_bytes().await {
            Ok(bytes) => bytes,
            Err(error) => return Finding::Unknown(error.to_string()),
        };
        archive.end(&self.postgres, state, own, segment_bytes).await
    }
}
