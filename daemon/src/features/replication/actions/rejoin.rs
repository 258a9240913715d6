//! Makes this member a standby of the primary: by attaching as it is or by a rewind.
//!
//! `cluster_core::features::replication::member::rejoin` chooses the method.

use std::time::Duration;

use cluster_backup::wal::wal_reader::Next;
use cluster_core::base::address::Address;
use cluster_core::base::remote_primary::{self, RemotePrimary};
use cluster_core::cluster::view::ConflictKind;
use cluster_core::features::replication::member::dead_ends;
use cluster_core::{
    ClusterState, Epoch, Incarnation, Lsn, MemberName, TimelineId, WalEnd, WalFrom,
};
use cluster_host::error_chain;
use cluster_postgres::{ConfigInputs, Gate, Upstream};
use tokio::time::timeout;

use crate::features::backups::actions::Rejoin;
use crate::reconcile::actions::{
    ActionContext, ActionExecutor, ActionOutcome, DETACH_TIMEOUT, Error, STOP_BUDGET, failed_to,
};

/// How long a rewound server may take to reach consistency.
const REWOUND_START_LIMIT: Duration = Duration::from_secs(3600);
/// Timeout for the rewind source to complete its first checkpoint.
const SOURCE_CHECKPOINT_LIMIT: Duration = Duration::from_secs(120);

impl ActionExecutor {
    pub(crate) fn upstream(
        &self,
        to: &MemberName,
        epoch: Epoch,
        state: &ClusterState,
    ) -> Result<Upstream, Error> {
        if let Some(remote) = &state.settings.standby_cluster
            && to.as_str() == remote_primary::REMOTE
        {
            return Ok(remote_primary(remote, epoch));
        }
        let address = state
            .members
            .get(to)
            .map(|member| member.addresses.postgres.clone())
            .unwrap_or_default();
        let address: Address = address
            .parse()
            .map_err(|_| Error::Other(format!("the PostgreSQL address of {to} is not known")))?;
        let incarnation = self
            .durable
            .get()
            .incarnation
            // A clone has no incarnation yet; the name that it streams under is in no sync quorum.
            .unwrap_or(Incarnation(0));
        Ok(Upstream {
            member: to.clone(),
            host: address.host().to_string(),
            port: address.port(),
            epoch,
            incarnation,
            slot: Some(self.me.slot_name()),
            is_forward: false,
            only_named: false,
        })
    }

    pub(crate) async fn attach(
        &self,
        to: &MemberName,
        epoch: Epoch,
        from: WalFrom,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        let mut upstream = self.upstream(to, epoch, &context.state)?;
        upstream.only_named = from == WalFrom::Archive;
        let followed = self.upstream_restore_command(to).await;
        let mut outcome = ActionOutcome::Plain;
        if followed.is_some() && context.state.site.confirmation().is_some() {
            // A handoff needs the archived WAL, and does not wait for the lost site to answer.
            upstream.only_named = true;
        } else if context.state.settings.standby_cluster.is_some() {
            let comparing = self.compare_before_attach(&upstream, followed.is_some());
            let conflict = context.cancellable(comparing).await??;
            match conflict {
                None => {}
                Some(kind @ ConflictKind::Diverged(_)) => return Ok(ActionOutcome::Conflict(kind)),
                // The source is refused. Reads continue, and so does replay from its archive.
                Some(kind) if followed.is_some() => {
                    upstream.only_named = true;
                    outcome = ActionOutcome::Conflict(kind);
                }
                Some(kind) => {
                    if self.postgres.config().inputs().gate != Gate::Open {
                        let opened = self.postgres.open_gate().await;
                        opened.map_err(failed_to("admit clients"))?;
                    }
                    return Ok(ActionOutcome::Conflict(kind));
                }
            }
        }
        // Partial segments are only for a standby leader that does not stream.
        let is_streamed = upstream.only_named;
        let followed = followed.map(|line| {
            if is_streamed {
                line + " --streamed"
            } else {
                line
            }
        });
        let restore_command = match from {
            _ if followed.is_some() => followed,
            WalFrom::Primary => None,
            WalFrom::Both | WalFrom::Archive => Some(self.fetch_command(&context.state)?),
        };
        Box::pin(self.keep_unarchived_wal(Rejoin::Attach, context)).await?;
        // Following an epoch is also a promise never to acknowledge WAL of an older one.
        let recorded = self.durable.change(move |record| {
            record.min_epoch = record.min_epoch.max(epoch);
            record.promoted = Epoch::NONE;
            record.line = record.line.max(Some(epoch));
        });
        let (record, ()) = tokio::join!(recorded, self.prepare_timeline_switch(context));
        if record?.min_epoch > epoch {
            return Err(Error::Other(format!(
                "this member has already promised an epoch newer than {epoch}"
            )));
        }
        let changes_archive = self.postgres.config().inputs().restore_command != restore_command;
        let inputs = ConfigInputs {
            upstream: Some(upstream),
            gate: Gate::Open,
            restore_command,
            ..self.sealed_config(&context.state)
        };
        let applied = self.postgres.apply_config(&inputs).await;
        applied.map_err(failed_to("follow the primary"))?;
        if changes_archive && !self.postgres.major().reloads_restore_command() {
            self.stop_receiving().await?;
            let started = self.postgres.start_standby(&inputs).await;
            started.map_err(failed_to("start the standby"))?;
        }
        Ok(outcome)
    }

    /// Replay would stall while PostgreSQL removes the unused segments, and its fsyncs would delay the
    /// first commits on the new primary.
    async fn prepare_timeline_switch(&self, context: &ActionContext) {
        let inputs = self.postgres.config().inputs();
        if let Some((timeline, lsn)) = context.end_of_wal
            && context
                .state
                .followable()
                .is_some_and(|it| it.timeline > timeline)
            && inputs.upstream.is_none()
            && inputs.restore_command.is_none()
        {
            let end = WalEnd { timeline, lsn };
            self.postgres.remove_unused_segments(end).await;
        }
    }

    /// Stops the server and erases what it has beyond its last record that the upstream will not continue.
    /// Returns whether there was anything; the member loop then starts the server and attaches it.
    ///
    /// After an incomplete record, recovery would request the next segment from the new timeline, wait until
    /// the primary has written that far, and then acknowledge WAL after a gap. With the history file of an
    /// interrupted promotion, it would request that timeline forever.
    pub(crate) async fn erase_dead_ends(&self, context: &ActionContext) -> Result<bool, Error> {
        let Some((timeline, end)) = context.end_of_wal else {
            return Ok(false);
        };
        let state = &context.state;
        let is_torn = dead_ends::erases_torn_record(state, timeline, end)
            && matches!(
                self.postgres.wal_after(timeline, end).await,
                Ok(Next::TornRecord)
            );
        let later = self
            .postgres
            .wal()
            .timelines_after(timeline)
            .await
            .map_err(failed_to("read the timeline history"))?;
        let has_abandoned = later.iter().any(|it| dead_ends::is_abandoned(state, *it));
        if !is_torn && !has_abandoned {
            return Ok(false);
        }
        tracing::info!(%end, "restarting PostgreSQL to erase an incomplete WAL record or timeline");
        self.stop_receiving().await?;
        if is_torn {
            let erased = self.postgres.erase_torn_record(timeline, end).await;
            erased.map_err(failed_to("erase an incomplete WAL record"))?;
        }
        if has_abandoned {
            let removed = self.postgres.wal().remove_histories_after(timeline);
            removed.map_err(failed_to("remove an abandoned timeline"))?;
        }
        Ok(true)
    }

    /// Why the upstream cannot be followed, if it cannot. A standby cluster has no ledger, so the
    /// upstream is asked. An unreachable upstream is accepted if there is an archive to continue
    /// from. If the standby is already attached, the upstream lacks the WAL that it needs.
    async fn compare_before_attach(
        &self,
        upstream: &Upstream,
        has_archive: bool,
    ) -> Result<Option<ConflictKind>, Error> {
        let is_attached = self.postgres.config().inputs().upstream.as_ref() == Some(upstream);
        match self.conflict_with(upstream).await {
            Err(error) if has_archive && !is_attached => {
                let why = error_chain(&error);
                tracing::warn!(
                    why,
                    "could not compare timelines with the upstream; continuing from its WAL archive"
                );
                Ok(None)
            }
            Ok(None) if has_archive && is_attached => Err(Error::Other(
                "the upstream cluster's primary is reachable, but neither it nor its archive \
                 has the next WAL yet"
                    .to_owned(),
            )),
            result => result,
        }
    }

    /// The `restore_command` of a standby leader, which follows the latest timeline in the upstream
    /// cluster's archive.
    async fn upstream_restore_command(&self, to: &MemberName) -> Option<String> {
        let prefix = self.postgres.options().upstream_fetch_command.as_ref();
        let prefix = prefix.filter(|_| to.as_str() == remote_primary::REMOTE)?;
        let control = self.postgres.control().read().await.ok()?;
        let (database, timeline) = (control.system_identifier, control.checkpoint_timeline);
        Some(format!(
            "{prefix} --database {database} --timeline {timeline} --newest --standby %f \"%p\""
        ))
    }

    /// `restore_command` of a standby that follows the primary of `state`.
    fn fetch_command(&self, state: &ClusterState) -> Result<String, Error> {
        let unknown = || {
            Error::Other(
                "could not build restore_command: the timeline, system identifier or archive is \
             unknown"
                    .to_owned(),
            )
        };
        let timeline = state.followable().ok_or_else(unknown)?.timeline;
        if let Some(external) = &self.postgres.options().external_restore_command {
            return Ok(format!("{external} --timeline {timeline} %f \"%p\""));
        }
        let prefix = self.postgres.options().fetch_command.as_ref();
        let (prefix, database) = prefix.zip(state.system_identifier).ok_or_else(unknown)?;
        Ok(format!(
            "{prefix} --database {database} --timeline {timeline} --standby %f \"%p\""
        ))
    }

    /// Stops receiving WAL from both streaming and the archive.
    pub(crate) async fn detach(&self) -> Result<ActionOutcome, Error> {
        // A startup process that uses the archive tries every timeline before it reloads its
        // configuration; only a restart guarantees that it has stopped.
        if self.postgres.config().inputs().restore_command.is_some() {
            self.stop_receiving().await?;
            return Ok(ActionOutcome::Plain);
        }
        let detached = self.postgres.detach(DETACH_TIMEOUT).await;
        detached.map_err(failed_to("stop receiving WAL"))?;
        Ok(ActionOutcome::Plain)
    }

    async fn stop_receiving(&self) -> Result<(), Error> {
        let stopped = self.postgres.stop_budgeted(STOP_BUDGET).await;
        stopped.map(drop).map_err(failed_to("stop PostgreSQL"))
    }

    pub(crate) async fn rewind(
        &self,
        from: &MemberName,
        epoch: Epoch,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        if context.state.settings.standby_cluster.is_some() {
            return Box::pin(self.rewind_from_upstream(from, epoch, context)).await;
        }
        let upstream = self.upstream(from, epoch, &context.state)?;
        context
            .cancellable(self.wait_for_checkpoint(from, epoch))
            .await??;
        self.record_wal_epoch(epoch).await?;
        let control = self
            .postgres
            .control()
            .read()
            .await
            .map_err(failed_to("read the control file"))?;
        let timeline = control
            .min_recovery_timeline
            .unwrap_or(control.checkpoint_timeline);
        let epoch_state = context.state.followable();
        let target = epoch_state
            .map(|epoch_state| epoch_state.timeline)
            .unwrap_or(timeline);
        let fork = match context
            .state
            .ledger
            .relation(timeline, control.min_recovery_end, target)
        {
            cluster_core::base::wal::ledger::Relation::Diverged { fork } => fork,
            _ => {
                return Err(Error::Other(
                    "the data directory has not diverged, so no rewind is needed".to_owned(),
                ));
            }
        };
        let left = context
            .state
            .ledger
            .abandoned_timelines(timeline, target, fork);
        Box::pin(self.run_rewind(&upstream, &left, fork, context)).await
    }

    /// Runs `pg_rewind`, then starts the server and waits until it is consistent.
    pub(crate) async fn run_rewind(
        &self,
        source: &Upstream,
        abandoned: &[TimelineId],
        fork: Lsn,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        Box::pin(self.keep_unarchived_wal(Rejoin::Rewind, context)).await?;
        match context
            .cancellable(self.postgres.rewind(source, abandoned, fork))
            .await?
        {
            Ok(outcome) => {
                let saved_in = outcome.divergent_wal.as_ref();
                tracing::info!(
                    divergent_wal = saved_in.map(|path| path.display().to_string()),
                    saved_bytes = outcome.saved_bytes,
                    "rewound the data directory"
                );
                self.new_incarnation().await?;
                Box::pin(self.start_rewound(&source.member, source.epoch, context)).await?;
                Ok(ActionOutcome::Rejoined { request: None })
            }
            Err(cluster_postgres::Error::NeedsClone { why }) => {
                tracing::warn!(why, "pg_rewind is not possible; a clone is needed");
                Ok(ActionOutcome::RewindImpossible)
            }
            Err(source) => Err(Error::Postgres {
                operation: "rewind",
                source,
            }),
        }
    }

    /// Starts a rewound server with its upstream already configured: it becomes consistent only
    /// with WAL that the source alone has. `pg_rewind` has already put it on the source's timeline.
    async fn start_rewound(
        &self,
        from: &MemberName,
        epoch: Epoch,
        context: &ActionContext,
    ) -> Result<(), Error> {
        let upstream = self.upstream(from, epoch, &context.state)?;
        let inputs = ConfigInputs {
            upstream: Some(upstream),
            restore_command: self.upstream_restore_command(from).await,
            ..self.sealed_config(&context.state)
        };
        self.postgres
            .start_standby(&inputs)
            .await
            .map_err(failed_to("start PostgreSQL"))?;
        let answers = context
            .cancellable(self.postgres.wait_until_responding(REWOUND_START_LIMIT))
            .await?;
        answers.map_err(failed_to("wait for the rewound server"))?;
        self.attach(from, epoch, WalFrom::Primary, context)
            .await
            .map(drop)
    }

    /// Waits until the source reports a completed checkpoint in this epoch.
    async fn wait_for_checkpoint(&self, from: &MemberName, epoch: Epoch) -> Result<(), Error> {
        let mut merged = self.merged.clone();
        let limit = SOURCE_CHECKPOINT_LIMIT;
        let seen = merged.wait_for(|reports| {
            reports
                .get(from)
                .is_some_and(|seen| seen.report.checkpointed >= epoch)
        });
        match timeout(limit, seen).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_closed)) => Err(Error::Other("clusterd is shutting down".to_owned())),
            Err(_elapsed) => Err(Error::TimedOut {
                what: "the checkpoint on the rewind source",
                limit,
            }),
        }
    }
}

/// The upstream primary of a standby cluster.
fn remote_primary(remote: &RemotePrimary, epoch: Epoch) -> Upstream {
    Upstream {
        member: RemotePrimary::name(),
        host: remote.hosts.join(","),
        port: remote.port,
        epoch,
        incarnation: Incarnation(0),
        slot: remote.slot.clone(),
        is_forward: false,
        only_named: false,
    }
}
