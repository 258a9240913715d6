//! The actions that only a member of a standby cluster takes: comparing its history with its
//! upstream's, copying diverged data, and rewinding without the ledger.
//!
//! `cluster_core::features::sites::diverged` decides what follows from a comparison.

use std::time::Duration;

use cluster_core::base::remote_primary::REMOTE;
use cluster_core::cluster::view::{ConflictKind, CopyState, Divergence, InsufficientSpace};
use cluster_core::{Epoch, MemberName, PostgresStatus, TimelineId, WalEnd};
use cluster_host::clock::now_unix_ms;
use cluster_postgres::{LineageRelation, Upstream};
use tokio::time::{Instant, sleep};

use crate::reconcile::actions::{
    ActionContext, ActionExecutor, ActionOutcome, Error, STOP_BUDGET, failed_to,
};

/// How long the source of a rewind may take to complete a checkpoint on its timeline.
const SOURCE_CHECKPOINT_LIMIT: Duration = Duration::from_secs(120);
/// How often the source is asked meanwhile.
const SOURCE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for the restartpoint before a diverged server is stopped.
const RESTARTPOINT_LIMIT: Duration = Duration::from_secs(120);
/// The first major version whose pg_rewind accepts a standby as its source.
const REWINDS_FROM_STANDBY: u32 = 14;

impl ActionExecutor {
    /// Why this running standby cannot follow `upstream`; `None` if it can.
    pub(crate) async fn conflict_with(
        &self,
        upstream: &Upstream,
    ) -> Result<Option<ConflictKind>, Error> {
        let found_at_index = self.applied.borrow().index;
        let relation = Box::pin(self.postgres.compare_lineage(upstream)).await;
        let can_rewind = match relation.map_err(failed_to("compare timelines with the upstream"))? {
            LineageRelation::Follows => return Ok(None),
            LineageRelation::Behind => return Ok(Some(ConflictKind::Behind)),
            LineageRelation::OtherDatabase { system_identifier } => {
                return Ok(Some(ConflictKind::OtherDatabase { system_identifier }));
            }
            LineageRelation::Diverged { can_rewind } => can_rewind,
        };
        let PostgresStatus::Standby(own) = Box::pin(self.postgres.observe()).await else {
            return Err(Error::Other("PostgreSQL is no longer a standby".to_owned()));
        };
        let plan = self.postgres.plan_rewind(upstream, own.timeline).await;
        let plan = plan.map_err(failed_to("find where the timelines diverged"))?;
        let accepts_source =
            upstream.member.as_str() == REMOTE || self.postgres.major().0 >= REWINDS_FROM_STANDBY;
        let plan = plan.filter(|_| can_rewind && accepts_source);
        Ok(Some(ConflictKind::Diverged(Divergence {
            end: WalEnd {
                timeline: own.timeline,
                lsn: own.replayed,
            },
            fork: plan.map(|plan| plan.fork),
            found_at_index,
            copy: CopyState::Missing,
        })))
    }

    /// Checks the source of a clone before anything is stopped, and returns its timeline or the
    /// conflict. A running standby leader also compares the histories.
    pub(crate) async fn check_clone_source(
        &self,
        source: &Upstream,
        database: u64,
    ) -> Result<Result<TimelineId, ConflictKind>, Error> {
        let lineage = self.postgres.source_lineage(source).await;
        let lineage = lineage.map_err(failed_to("identify the source of the clone"))?;
        let system_identifier = lineage.system_identifier;
        if system_identifier != database {
            return Ok(Err(ConflictKind::OtherDatabase { system_identifier }));
        }
        let is_running = matches!(
            Box::pin(self.postgres.observe()).await,
            PostgresStatus::Standby(_)
        );
        if is_running
            && source.member.as_str() == REMOTE
            && let Some(conflict) = self.conflict_with(source).await?
        {
            return Ok(Err(conflict));
        }
        Ok(Ok(lineage.timeline))
    }

    /// Stops a diverged server cleanly. After a restartpoint, the shutdown records the end of WAL in
    /// the control file; pg_rewind would otherwise miss records that changed no page.
    pub(crate) async fn stop_diverged(&self, context: &ActionContext) -> Result<(), Error> {
        if context.divergence.is_some()
            && let Err(error) = self
                .postgres
                .sessions()
                .checkpoint(RESTARTPOINT_LIMIT)
                .await
        {
            tracing::debug!(%error, "could not run a restartpoint before the shutdown");
        }
        let stopped = self.postgres.stop_budgeted(STOP_BUDGET).await;
        stopped.map_err(failed_to("stop PostgreSQL"))?;
        let Some(divergence) = context.divergence else {
            return Ok(());
        };
        let removed = self
            .postgres
            .wal()
            .remove_histories_after(divergence.end.timeline);
        removed.map_err(failed_to("remove the upstream's timeline history files"))
    }

    /// Copies the diverged data, unless an earlier daemon process did. The server keeps running if
    /// the copy would not fit.
    pub(crate) async fn keep_diverged(
        &self,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        if context.divergence.is_none() {
            return Box::pin(self.compare_with_primary(context)).await;
        }
        match self.copy_diverged(context).await {
            Ok(()) => Ok(ActionOutcome::Copied(CopyState::Kept)),
            Err(Error::Postgres {
                source:
                    cluster_postgres::Error::NoSpace {
                        needs_bytes,
                        has_bytes,
                    },
                ..
            }) => Ok(ActionOutcome::Copied(CopyState::NoSpace(
                InsufficientSpace {
                    needs_bytes,
                    has_bytes,
                    even_in_place: false,
                },
            ))),
            Err(error) => Err(error),
        }
    }

    /// Finds out whether data from before the site's promotion has WAL that the primary lacks.
    async fn compare_with_primary(&self, context: &ActionContext) -> Result<ActionOutcome, Error> {
        let (found_at_index, state) = (self.applied.borrow().index, &context.state);
        let own = Box::pin(self.postgres.observe()).await;
        let (Some(granted), PostgresStatus::Standby(own)) = (state.granted(), own) else {
            return Ok(ActionOutcome::Plain);
        };
        let primary = self.upstream(&granted.holder, granted.epoch, state)?;
        let relation = Box::pin(self.postgres.compare_lineage(&primary)).await;
        let copy = match relation.map_err(failed_to("compare timelines with the primary"))? {
            LineageRelation::Follows if own.at_end_of_wal => CopyState::Kept,
            _ => CopyState::Missing,
        };
        let end = WalEnd {
            timeline: own.timeline,
            lsn: own.replayed,
        };
        Ok(ActionOutcome::Conflict(ConflictKind::Diverged(
            Divergence {
                end,
                fork: None,
                found_at_index,
                copy,
            },
        )))
    }

    async fn copy_diverged(&self, context: &ActionContext) -> Result<(), Error> {
        let (Some(divergence), Some(incarnation)) =
            (context.divergence, self.durable.get().incarnation)
        else {
            return Err(Error::Other("there is no diverged data to copy".to_owned()));
        };
        let (of, operation) = ((incarnation, divergence.end), "copy the diverged data");
        let is_kept = self.postgres.data().has_diverged_copy(of).await;
        if is_kept.map_err(failed_to(operation))? {
            return Ok(());
        }
        let fits = self.postgres.data().require_space_for_diverged_copy().await;
        fits.map_err(failed_to(operation))?;
        self.stop_diverged(context).await?;
        let at_unix_ms = now_unix_ms();
        let made = (divergence.found_at_index, at_unix_ms);
        let path = self
            .postgres
            .copy_diverged(of, made, &context.progress)
            .await;
        let path = path.map_err(failed_to(operation))?;
        tracing::warn!(
            path = %path.display(),
            end = %divergence.end,
            "kept a copy of the data that diverged from the other site; remove it with \
             `clusterctl site discard`"
        );
        Ok(())
    }

    /// Rewinds from the remote primary or the standby leader, provided that its history is still the
    /// one that was compared.
    pub(crate) async fn rewind_from_upstream(
        &self,
        from: &MemberName,
        epoch: Epoch,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        let Some(divergence) = context.divergence else {
            return Ok(ActionOutcome::ConflictOutdated);
        };
        let upstream = self.upstream(from, epoch, &context.state)?;
        let plan = self
            .postgres
            .plan_rewind(&upstream, divergence.end.timeline);
        let plan = context
            .cancellable(plan)
            .await?
            .map_err(failed_to("find where the timelines diverged"))?;
        let Some(plan) = plan.filter(|plan| Some(plan.fork) == divergence.fork) else {
            return Ok(ActionOutcome::ConflictOutdated);
        };
        let waiting = self.wait_for_source_checkpoint(&upstream, plan.target);
        context.cancellable(waiting).await??;
        self.record_wal_epoch(epoch).await?;
        Box::pin(self.run_rewind(&upstream, &plan.abandoned, plan.fork, context)).await
    }

    /// The source has just accepted a replication connection, so a failed query is a failure of the rewind
    /// itself, and repeated ones lead to a clone. A slow checkpoint is not.
    async fn wait_for_source_checkpoint(
        &self,
        source: &Upstream,
        timeline: TimelineId,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + SOURCE_CHECKPOINT_LIMIT;
        loop {
            match self.postgres.remote().checkpoint_timeline_of(source).await {
                Ok(found) if found >= timeline => return Ok(()),
                Ok(_) if Instant::now() < deadline => sleep(SOURCE_POLL_INTERVAL).await,
                Ok(_) => {
                    return Err(Error::TimedOut {
                        what: "the checkpoint on the rewind source",
                        limit: SOURCE_CHECKPOINT_LIMIT,
                    });
                }
                Err(error) => {
                    let why = format!("the rewind role cannot read the source: {error}");
                    return Err(failed_to("rewind")(cluster_postgres::Error::NeedsClone {
                        why,
                    }));
                }
            }
        }
    }
}
