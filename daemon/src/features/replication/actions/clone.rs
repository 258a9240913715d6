//! Replaces this member's data directory with a clone.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::remote_primary;
use cluster_core::base::wal::ledger::Relation;
use cluster_core::cluster::view::Marker;
use cluster_core::{
    ClusterState, Command, Epoch, MemberName, RequestId, RequestKind, RequestOutcome, WalEnd,
};
use cluster_postgres::{ExpectedSource, Upstream};
use tokio::time::{Instant, sleep};

use super::copy::CopyMethod;
use crate::features::backups::actions::Rejoin;
use crate::reconcile::actions::{
    ActionContext, ActionExecutor, ActionOutcome, CopyError, Error, STOP_BUDGET, failed_to,
};

/// How long a clone waits for the CAs that verify its source. It then fails, and is retried.
const AUTHORITY_TIMEOUT: Duration = Duration::from_secs(15);
const AUTHORITY_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ActionExecutor {
    /// Refuses to clone before the source can be verified. Once the clone has started, it holds the
    /// lock that installing a CA needs.
    async fn wait_for_authorities(&self, is_remote: bool) -> Result<(), Error> {
        let (config, deadline) = (self.postgres.config(), Instant::now() + AUTHORITY_TIMEOUT);
        loop {
            let state = Arc::clone(&self.applied.borrow().state);
            let (tls, pairing) = (&state.security.tls, state.site.pairing.as_ref());
            let has_paired = is_remote && pairing.is_some_and(|it| it.server_cas().is_some());
            let what =
                if tls.is_starting() || tls.verifies_replication() && !config.verifies_members() {
                    "the installation of the cluster's CA (see `clusterctl tls status`)"
                } else if has_paired && !config.verifies_paired_site() {
                    "the installation of the paired site's CAs"
                } else {
                    return Ok(());
                };
            if Instant::now() >= deadline {
                let limit = AUTHORITY_TIMEOUT;
                return Err(Error::TimedOut { what, limit });
            }
            sleep(AUTHORITY_POLL_INTERVAL).await;
        }
    }

    /// Records that a copy has become the data directory.
    pub(super) async fn record_clone(
        &self,
        epoch: Epoch,
        state: &ClusterState,
    ) -> Result<(), Error> {
        // During a restore, the operator's confirmation or undo decides which history is kept.
        let is_restoring = state
            .restore
            .as_ref()
            .is_some_and(|restore| restore.is_open());
        let replaced_at = state
            .followable()
            .filter(|_| !is_restoring)
            .and_then(|source| {
                let reports = self.merged.borrow();
                let marks = reports
                    .values()
                    .filter_map(|seen| seen.report.health.flush_marks.of(source.incarnation));
                Some(WalEnd {
                    timeline: source.timeline,
                    lsn: marks.max().max(source.fork)?,
                })
            });
        // A directory that an earlier clone replaced may be the last copy of its WAL.
        let earlier = self.durable.get().replaced_at.filter(|earlier| {
            replaced_at.is_none_or(|now| {
                state
                    .ledger
                    .relation(earlier.timeline, earlier.lsn, now.timeline)
                    != Relation::InHistory
            })
        });
        self.durable
            .change(move |record| {
                record.line = record.line.max(Some(epoch));
                record.replaced_at = earlier.or(replaced_at);
            })
            .await?;
        self.new_incarnation().await.map(drop)
    }

    pub(crate) async fn clone_from(
        &self,
        from: &MemberName,
        (epoch, request): (Epoch, Option<RequestId>),
        in_place: Option<u64>,
        context: ActionContext,
    ) -> Result<ActionOutcome, Error> {
        let is_remote = from.as_str() == remote_primary::REMOTE;
        let installed = self.wait_for_authorities(is_remote);
        context.cancellable(installed).await??;
        match (
            self.postgres.volumes().require_replaceable().await,
            request.clone(),
        ) {
            (Err(cluster_postgres::Error::Layout { why }), Some(id)) => {
                let outcome = RequestOutcome::Failed { why };
                return self.propose_command(Command::End { id, outcome }).await;
            }
            (checked, _) => checked.map_err(failed_to("clone"))?,
        }
        Box::pin(self.keep_unarchived_wal(Rejoin::Clone, &context)).await?;
        let source = source_of(&context.state, request.as_ref());
        let repository = if is_remote {
            self.upstream_repository.as_deref()
        } else {
            self.repository.as_deref()
        };
        let from_repository = CopyMethod::Repository {
            repository,
            in_place: in_place.is_some(),
        };
        if let Some(request) = request.as_ref().filter(|_| source == CloneSource::Backup) {
            return match self
                .copy_and_swap(from_repository, epoch, Some(request), &context)
                .await?
            {
                Ok(done) => Ok(done),
                // The core decides whether the old data may be updated in place.
                Err(CopyError {
                    shortage: Some(shortage),
                    ..
                }) if context.clones_in_place && in_place.is_none() => {
                    Ok(ActionOutcome::NoSpace(shortage))
                }
                // A retry would fail again, so end the request.
                Err(CopyError { why, .. }) => {
                    // A member that has given up its data needs the copy for its next attempt.
                    if self.durable.get().marker.is_none() && !self.postgres.data().is_recycled() {
                        self.postgres.data().abandon_staged();
                    }
                    let outcome = RequestOutcome::Failed { why };
                    let id = request.clone();
                    self.propose_command(Command::End { id, outcome }).await
                }
            };
        }
        let upstream = Upstream {
            slot: None,
            ..self.upstream(from, epoch, &context.state)?
        };
        let is_standby_cluster = context.state.settings.standby_cluster.is_some();
        let database = context.state.system_identifier;
        // An unreachable source is reported only after the repository has been tried.
        let mut checked = Ok(None);
        if let Some(database) = database.filter(|_| is_standby_cluster) {
            checked = match context
                .cancellable(self.check_clone_source(&upstream, database))
                .await?
            {
                Ok(Ok(timeline)) => Ok(Some(timeline)),
                Ok(Err(conflict)) => return Ok(ActionOutcome::Conflict(conflict)),
                Err(error) => Err(error),
            };
        }
        let is_exhausted = context.clone_is_exhausted || is_remote && checked.is_err();
        let has_most_blocks =
            self.restored_end(&context.state).is_some() || self.postgres.data().is_recycled();
        if (self.prefers_repository || (is_exhausted || has_most_blocks) && repository.is_some())
            && source == CloneSource::Any
            && let Ok(done) = self
                .copy_and_swap(from_repository, epoch, request.as_ref(), &context)
                .await?
        {
            return Ok(done);
        }
        if !self.postgres.options().clone_command.is_empty()
            && source == CloneSource::Any
            && let Ok(done) = self
                .copy_and_swap(
                    CopyMethod::Command(&upstream),
                    epoch,
                    request.as_ref(),
                    &context,
                )
                .await?
        {
            return Ok(done);
        }
        // A copy of a standby may start on an earlier timeline than the one that it streams.
        let remote_timeline = checked?.filter(|_| is_remote);
        self.postgres
            .stop_budgeted(STOP_BUDGET)
            .await
            .map_err(failed_to("stop PostgreSQL"))?;
        let inputs = self.sealed_config(&context.state);
        self.postgres
            .apply_config(&inputs)
            .await
            .map_err(failed_to("write the configuration"))?;
        let epoch_state = context.state.latest_epoch.as_ref();
        let epoch_state =
            epoch_state.filter(|epoch_state| epoch_state.epoch == epoch && !is_standby_cluster);
        let timeline = epoch_state.map(|epoch_state| epoch_state.timeline);
        let wanted = database.zip(timeline.or(remote_timeline));
        let wanted = wanted.map(|(database, timeline)| ExpectedSource { database, timeline });
        let cloned = match in_place.filter(|_| !self.postgres.data().is_recycled()) {
            None => {
                let cloning = self
                    .postgres
                    .clone_from(&upstream, wanted, context.progress.clone());
                context.cancellable(cloning).await?
            }
            Some(needs_bytes) => {
                self.postgres
                    .require_space_in_place(&upstream, needs_bytes)
                    .await
                    .map_err(failed_to("clone in place"))?;
                tracing::warn!(
                    needs_bytes,
                    "not enough disk space for two copies; removing the old data directory \
                     before cloning"
                );
                self.durable
                    .change(|record| record.marker = Some(Marker::Clone))
                    .await?;
                let cloning =
                    self.postgres
                        .clone_in_place(&upstream, wanted, context.progress.clone());
                context.cancellable(cloning).await?
            }
        };
        if let Err(cluster_postgres::Error::SourceUnreachable { why }) = &cloned
            && is_remote
            && repository.is_some()
            && source == CloneSource::Any
        {
            tracing::warn!(
                why,
                "the upstream is unreachable; cloning from its backup repository"
            );
            if let Ok(done) = self
                .copy_and_swap(from_repository, epoch, request.as_ref(), &context)
                .await?
            {
                return Ok(done);
            }
        }
        cloned.map_err(failed_to("clone"))?;
        // Only now: until the copy is in place, the old data directory still follows its previous
        // upstream.
        self.record_clone(epoch, &context.state).await?;
        Ok(ActionOutcome::Rejoined { request })
    }
}

/// The clone source that the operator requested.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CloneSource {
    Any,
    Backup,
    Primary,
}

fn source_of(state: &ClusterState, request: Option<&RequestId>) -> CloneSource {
    let request = request.and_then(|id| state.requests.get(id));
    match request.map(|request| &request.kind) {
        Some(RequestKind::Reinit {
            from_backup: true, ..
        }) => CloneSource::Backup,
        Some(RequestKind::Reinit {
            from_primary: true, ..
        }) => CloneSource::Primary,
        _ => CloneSource::Any,
    }
}
