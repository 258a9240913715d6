//! The sealing steps that need an action: reading the end of WAL from files, fetching missing WAL
//! from another sealed member, and unblocking replay.
//!
//! `cluster_core::features::failover::member::seal` chooses the step.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_core::base::finding::Code;
use cluster_core::base::wal::tail::WalTail;
use cluster_core::features::failover::leader::could_replace_candidate;
use cluster_core::{Epoch, Lsn, MemberName, PostgresStatus, SealReport, TimelineId};
use cluster_postgres::Upstream;
use tokio::time::{Instant, sleep, timeout};

use crate::reconcile::actions::{
    ActionContext, ActionExecutor, ActionOutcome, DETACH_TIMEOUT, Error, POLL_INTERVAL, failed_to,
};
use crate::reconcile::observe::observe;

/// How long fetching the missing WAL from the most advanced sealed member may make no progress.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Replay resumes within this time once it is no longer paused or delayed; a paused startup process
/// polls once a second.
const REPLAY_RESUME_TIMEOUT: Duration = Duration::from_secs(2);

impl ActionExecutor {
    /// Seals this member by reading the end of WAL from its files.
    pub(crate) async fn read_end_of_wal(
        &self,
        target: Epoch,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        let incarnation = self
            .durable
            .get()
            .incarnation
            .ok_or_else(|| Error::Other("this member has no data directory".to_owned()))?;
        let postgres = observe(&self.postgres, &self.guard).await.postgres;
        let (timeline, end) = match &postgres {
            PostgresStatus::Standby(_) => self.postgres.end_of_unreplayed_wal().await,
            PostgresStatus::Stopped(stopped) if !stopped.was_in_recovery => {
                Ok(self.end_of_former_primary(context).await?)
            }
            _ => self.postgres.end_of_recovery().await,
        }
        .map_err(failed_to("read the end of WAL"))?;
        Ok(ActionOutcome::Sealed(SealReport {
            member: self.me.clone(),
            incarnation,
            target,
            timeline,
            end,
            is_running: matches!(postgres, PostgresStatus::Standby(_)),
        }))
    }

    /// The scan starts at the last known flush position if a record begins there, otherwise at the last
    /// checkpoint.
    async fn end_of_former_primary(
        &self,
        context: &ActionContext,
    ) -> Result<(TimelineId, Lsn), Error> {
        let record = self.durable.get();
        let promoted = context
            .state
            .ledger
            .of_epoch(record.promoted)
            .map(|entry| entry.timeline);
        let own = match promoted {
            Some(timeline) => {
                let fork = self
                    .postgres
                    .wal()
                    .fork_of(timeline)
                    .map_err(failed_to("read the timeline history"))?;
                fork.map(|fork| (timeline, fork))
            }
            None => None,
        };
        // The position of a primary that has just stopped is known, so skip the control file: the
        // failover is waiting.
        let last = context.last_flush;
        let known = last.filter(|(seen, _)| own.is_some_and(|(timeline, _)| timeline == *seen));
        let end = match known {
            Some((timeline, flushed)) => self.end_from(flushed, timeline).await.ok(),
            None => None,
        };
        match known.zip(end) {
            Some(((timeline, _), end)) => Ok((timeline, end)),
            None => self.end_from_checkpoint(own, context).await,
        }
    }

    async fn end_from(&self, from: Lsn, timeline: TimelineId) -> Result<Lsn, Error> {
        let read = self.postgres.end_of_wal_on_disk(from, timeline).await;
        read.map_err(failed_to("read the end of WAL"))
    }

    /// Scans from the last checkpoint or from the start of this member's own timeline, whichever is
    /// later.
    async fn end_from_checkpoint(
        &self,
        own: Option<(TimelineId, Lsn)>,
        context: &ActionContext,
    ) -> Result<(TimelineId, Lsn), Error> {
        let control = self
            .postgres
            .control()
            .read()
            .await
            .map_err(failed_to("read the control file"))?;
        let timeline = own.map_or(control.checkpoint_timeline, |(timeline, _)| timeline);
        let checkpoint = control.redo.max(own.map_or(Lsn::ZERO, |(_, fork)| fork));
        if let Some((seen, flushed)) = context.last_flush
            && seen == timeline
            && let Ok(end) = self.end_from(flushed, timeline).await
        {
            return Ok((timeline, end));
        }
        Ok((timeline, self.end_from(checkpoint, timeline).await?))
    }

    /// Removes whatever holds back replay: a pause, an apply delay, or sessions with conflicting
    /// queries.
    pub(crate) async fn replay_everything(&self) -> Result<ActionOutcome, Error> {
        let resumed = self.postgres.unblock_replay().await;
        resumed.map_err(failed_to("resume WAL replay"))?;
        if timeout(REPLAY_RESUME_TIMEOUT, self.wait_until_replay_resumes())
            .await
            .is_ok()
            || self.postgres.config().inputs().keeps_sessions
        {
            return Ok(ActionOutcome::Plain);
        }
        // A client query must be blocking replay; a promotion would terminate that session anyway.
        let ended = self.postgres.sessions().end_client_sessions().await;
        ended.map_err(failed_to("end client sessions"))?;
        // If replay is still held, the loop chooses this action again.
        let _ = timeout(REPLAY_RESUME_TIMEOUT, self.wait_until_replay_resumes()).await;
        Ok(ActionOutcome::Plain)
    }

    async fn wait_until_replay_resumes(&self) {
        while let PostgresStatus::Standby(standby) =
            observe(&self.postgres, &self.guard).await.postgres
            && standby.replay_is_held
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fetches the missing WAL from another sealed member, then detaches again. Both have promised
    /// `target`, so neither one's WAL can grow meanwhile.
    pub(crate) async fn fast_forward(
        &self,
        from: &MemberName,
        target: Epoch,
        (timeline, until): (TimelineId, Lsn),
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        if self.durable.get().min_epoch != target {
            return Err(Error::Other(format!(
                "this member is no longer sealed for epoch {target}"
            )));
        }
        // The base timeline of a promoted standby cluster has a position, but no ledger entry.
        let position = context.state.ledger.position(timeline, until);
        let timeline_epoch = position.map(|position| position.epoch).ok_or_else(|| {
            Error::Other(format!("timeline {timeline} is not in the timeline ledger"))
        })?;
        self.record_wal_epoch(timeline_epoch).await?;
        let tail = context
            .end_of_wal
            .and_then(|own| WalTail::between(own, (timeline, until)));
        if let Some(tail) = tail.filter(|_| !self.streams_from(from, until, context)) {
            let bytes = context
                .cancellable(self.wal_source.fetch_wal(from, tail))
                .await?
                .map_err(Error::WalCopy)?;
            context.appends_wal.store(true, Ordering::Relaxed);
            let appended = self.postgres.append_wal(tail, bytes).await;
            appended.map_err(failed_to("append the missing WAL"))?;
            return self.read_end_of_wal(target, context).await;
        }
        let upstream = Upstream {
            slot: None,
            is_forward: true,
            only_named: false,
            ..self.upstream(from, target, &context.state)?
        };
        self.postgres
            .attach(upstream)
            .await
            .map_err(failed_to("fetch the missing WAL from another member"))?;
        let fetched = context.cancellable(self.wait_until_replayed(until)).await;
        // Detach in any case, so that no receiver is left and the end of WAL is verified again.
        self.postgres
            .detach(DETACH_TIMEOUT)
            .await
            .map_err(failed_to("stop receiving WAL"))?;
        fetched?.map(|()| ActionOutcome::Plain)
    }

    /// Whether the source's server sends its WAL up to `until`. Otherwise it is read from its files.
    fn streams_from(&self, source: &MemberName, until: Lsn, context: &ActionContext) -> bool {
        self.merged.borrow().get(source).is_some_and(|seen| {
            let PostgresStatus::Standby(standby) = &seen.report.postgres else {
                return false;
            };
            let health = &seen.report.health;
            standby.end_of_wal() >= until
                && !health.fails(Code::SqlAccess)
                && !could_replace_candidate(&context.state, &seen.report)
        })
    }

    async fn wait_until_replayed(&self, until: Lsn) -> Result<(), Error> {
        let (mut position, mut deadline) = (None, Instant::now() + FETCH_TIMEOUT);
        while Instant::now() < deadline {
            let Ok(observation) =
                timeout(FETCH_TIMEOUT, observe(&self.postgres, &self.guard)).await
            else {
                break;
            };
            let PostgresStatus::Standby(standby) = observation.postgres else {
                return Err(Error::Other("PostgreSQL is no longer a standby".to_owned()));
            };
            // Without SQL the replay position lags. The next seal verifies the result in any case,
            // and the loop unblocks replay if it is held.
            let is_received = standby.received >= Some(until);
            if standby.replayed >= until
                || (is_received && (standby.replay_is_held || observation.answered_at.is_none()))
            {
                return Ok(());
            }
            let reached = Some((standby.replayed, standby.received));
            if reached > position {
                (position, deadline) = (reached, Instant::now() + FETCH_TIMEOUT);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::TimedOut {
            what: "waiting for more of the missing WAL from another member",
            limit: FETCH_TIMEOUT,
        })
    }
}
