//! Following the primary's line: attached as it is, rewound, or cloned anew.
//!
//! Holds no rule; `cluster_core::decide::rejoin` says which of them is wanted.

use std::time::Duration;

use cluster_core::change::Command;
use cluster_core::decide::{Action, WalFrom, given_up};
use cluster_core::model::address::Address;
use cluster_core::model::standby_cluster::{self, RemotePrimary};
use cluster_core::model::view::{Marker, NoRoom};
use cluster_core::model::{
    ClusterState, Epoch, Incarnation, MemberName, RequestId, RequestKind, RequestOutcome,
};
use tokio::time::timeout;

use crate::postgres::{self, ConfigInputs, CopyOf, Gate, Upstream};

use super::act::{Actor, Context, DETACH_LIMIT, Done, Error, STOP_BUDGET, doing};
use super::copying::Maker;

/// How long a rewound server may take to reach consistency.
const REWOUND_START_LIMIT: Duration = Duration::from_secs(3600);
/// The source of a rewind has its first checkpoint by then.
const SOURCE_CHECKPOINT_LIMIT: Duration = Duration::from_secs(120);

impl Actor {
    pub(super) fn upstream(
        &self,
        to: &MemberName,
        epoch: Epoch,
        state: &ClusterState,
    ) -> Result<Upstream, Error> {
        if let Some(remote) = &state.settings.standby_cluster
            && to.as_str() == standby_cluster::REMOTE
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
            .map_err(|_| Error::Unknown(format!("the PostgreSQL address of {to} is not known")))?;
        let incarnation = self
            .durable
            .get()
            .incarnation
            // A clone has none yet; the name it streams the copy under is in no rule.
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

    pub(super) async fn attach(
        &self,
        to: &MemberName,
        epoch: Epoch,
        from: WalFrom,
        context: &Context,
    ) -> Result<Done, Error> {
        let mut upstream = self.upstream(to, epoch, &context.state)?;
        upstream.only_named = from == WalFrom::Archive;
        let is_of_two = context.state.settings.standby_cluster.is_some();
        let followed = self.fetch_followed(to).await;
        if is_of_two && !self.leads_to(&upstream, followed.is_some()).await? {
            tracing::warn!(%to, "the WAL here does not lead to where that one is: a new copy is needed");
            self.stop_receiving().await?;
            return Ok(Done::NeedsRewind);
        }
        let restore_command = match from {
            _ if followed.is_some() => followed,
            WalFrom::Primary => None,
            WalFrom::Both | WalFrom::Archive => Some(self.fetch_command(&context.state)?),
        };
        // Following e is a promise too: nothing older is ever acknowledged again.
        let kept = self
            .durable
            .change(move |kept| {
                kept.min_epoch = kept.min_epoch.max(epoch);
                kept.promoted = Epoch::NONE;
                kept.line = kept.line.max(Some(epoch));
            })
            .await?;
        if kept.min_epoch > epoch {
            return Err(Error::Unknown(format!(
                "a newer epoch than {epoch} was promised"
            )));
        }
        let changes_archive = self.postgres.inputs().restore_command != restore_command;
        let inputs = ConfigInputs {
            upstream: Some(upstream),
            gate: Gate::Open,
            restore_command,
            ..self.inputs(&context.state)
        };
        let applied = self.postgres.apply_config(&inputs).await;
        applied.map_err(doing("follow the primary"))?;
        if changes_archive && !self.postgres.major().reloads_restore_command() {
            self.stop_receiving().await?;
            let started = self.postgres.start_standby(&inputs).await;
            started.map_err(doing("start the standby"))?;
        }
        Ok(Done::Plain)
    }

    /// In a standby cluster no ledger says it. An upstream that does not answer is attached to all the same where there is
    /// an archive to go on with; one that a standby is attached to already has not got what it needs.
    async fn leads_to(&self, upstream: &Upstream, has_archive: bool) -> Result<bool, Error> {
        let is_attached = self.postgres.inputs().upstream.as_ref() == Some(upstream);
        let asked = self.postgres.is_on_line_of(upstream).await;
        let asked = asked.map_err(doing("compare timelines with the upstream"));
        match asked {
            Err(error) if has_archive && !is_attached => {
                let why = crate::telemetry::chain(&error);
                tracing::warn!(why, "goes on with what the other cluster has archived");
                Ok(true)
            }
            Ok(true) if has_archive && is_attached => Err(Error::Unknown(
                "the other cluster's primary answers, and neither it nor the archive has more for this one yet".to_owned(),
            )),
            asked => asked,
        }
    }

    /// `restore_command` of whoever follows the other cluster's primary: on along the newest timeline of its archive.
    async fn fetch_followed(&self, to: &MemberName) -> Option<String> {
        let begin = self.postgres.options().fetch_followed.as_ref();
        let begin = begin.filter(|_| to.as_str() == standby_cluster::REMOTE)?;
        let control = self.postgres.control_data().await.ok()?;
        let (database, timeline) = (control.system_identifier, control.checkpoint_timeline);
        Some(format!(
            "{begin} --database {database} --timeline {timeline} --newest --standby %f \"%p\""
        ))
    }

    /// `restore_command` of a standby that follows the primary of `state`.
    fn fetch_command(&self, state: &ClusterState) -> Result<String, Error> {
        let unknown =
            || Error::Unknown("what the archive is to be asked for is not known".to_owned());
        let timeline = state.followable().ok_or_else(unknown)?.timeline;
        if let Some(external) = &self.postgres.options().external_restore_command {
            return Ok(format!("{external} --timeline {timeline} %f \"%p\""));
        }
        let begin = self.postgres.options().fetch_command.as_ref();
        let (begin, database) = begin.zip(state.system_identifier).ok_or_else(unknown)?;
        Ok(format!(
            "{begin} --database {database} --timeline {timeline} --standby %f \"%p\""
        ))
    }

    /// No WAL comes from anywhere any more.
    pub(super) async fn detach(&self) -> Result<Done, Error> {
        // A startup process that asks the archive does so for one timeline after the other before it reads a new
        // configuration: only a new server is sure to have read it.
        if self.postgres.inputs().restore_command.is_some() {
            self.stop_receiving().await?;
            return Ok(Done::Plain);
        }
        let detached = self.postgres.detach(DETACH_LIMIT).await;
        detached.map_err(doing("stop receiving WAL"))?;
        Ok(Done::Plain)
    }

    async fn stop_receiving(&self) -> Result<(), Error> {
        let stopped = self.postgres.stop_budgeted(STOP_BUDGET).await;
        stopped.map(drop).map_err(doing("stop PostgreSQL"))
    }

    pub(super) async fn rewind(
        &self,
        from: &MemberName,
        epoch: Epoch,
        context: &Context,
    ) -> Result<Done, Error> {
        let upstream = self.upstream(from, epoch, &context.state)?;
        self.wait_for_checkpoint(from, epoch).await?;
        self.may_hold(epoch).await?;
        let control = self
            .postgres
            .control_data()
            .await
            .map_err(doing("read the control file"))?;
        let timeline = control
            .min_recovery_timeline
            .unwrap_or(control.checkpoint_timeline);
        let reign = context.state.followable();
        let target = reign.map(|reign| reign.timeline).unwrap_or(timeline);
        let fork = match context
            .state
            .ledger
            .relation(timeline, control.min_recovery_end, target)
        {
            cluster_core::model::ledger::Relation::Diverged { fork } => fork,
            _ => return Err(Error::Unknown("it has not diverged".to_owned())),
        };
        let left = context.state.ledger.left_behind(timeline, target, fork);
        match self.postgres.rewind(&upstream, &left, fork).await {
            Ok(outcome) => {
                tracing::info!(?outcome, "rewound");
                self.new_incarnation().await?;
                self.start_rewound(from, epoch, context).await?;
                Ok(Done::Rejoined { request: None })
            }
            Err(postgres::Error::NeedsClone { why }) => {
                tracing::warn!(why, "a rewind is not possible");
                Ok(Done::RewindImpossible)
            }
            Err(source) => Err(Error::Postgres {
                doing: "rewind",
                source,
            }),
        }
    }

    /// The first start after a rewind has the upstream at once: the directory is consistent only at a
    /// position whose WAL lies at the source alone. pg_rewind itself has put it on that line.
    async fn start_rewound(
        &self,
        from: &MemberName,
        epoch: Epoch,
        context: &Context,
    ) -> Result<(), Error> {
        let upstream = self.upstream(from, epoch, &context.state)?;
        let inputs = ConfigInputs {
            upstream: Some(upstream),
            ..self.inputs(&context.state)
        };
        self.postgres
            .start_standby(&inputs)
            .await
            .map_err(doing("start PostgreSQL"))?;
        let mut applied = self.applied.clone();
        let is_over = applied.wait_for(|applied| {
            let reign = applied.state.granted();
            reign.is_none_or(|reign| reign.epoch != epoch)
        });
        tokio::select! {
            answers = self.postgres.wait_answering(REWOUND_START_LIMIT) => {
                answers.map_err(doing("wait for the rewound server"))?;
            }
            _ = is_over => {
                return Err(Error::Unknown(format!("epoch {epoch} is over")));
            }
        }
        self.attach(from, epoch, WalFrom::Primary, context)
            .await
            .map(drop)
    }

    /// Until the source says that it has completed a checkpoint in this epoch.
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
            Ok(Err(_closed)) => Err(Error::Unknown("this daemon is stopping".to_owned())),
            Err(_elapsed) => Err(Error::TimedOut {
                what: "the checkpoint of the source",
                limit,
            }),
        }
    }

    /// A copy, unless it is given up before it is there: then what made it is ended, and the old data goes on.
    pub(super) async fn clone_unless_given_up(
        &self,
        action: &Action,
        cloning: impl Future<Output = Result<Done, Error>>,
    ) -> Result<Done, Error> {
        let mut applied = self.applied.clone();
        let given_up = async {
            loop {
                if let Some(why) = given_up(&applied.borrow_and_update().state, &self.me, action) {
                    return why;
                }
                if applied.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        let why = tokio::select! {
            biased;
            cloned = cloning => return cloned,
            why = given_up => why,
        };
        tracing::warn!(why, "gives up a copy that was being made");
        let ended = self.postgres.cancel_tools().await;
        ended.map_err(doing("end what makes the copy"))?;
        Ok(Done::Plain)
    }

    pub(super) async fn clone_from(
        &self,
        from: &MemberName,
        (epoch, request): (Epoch, Option<RequestId>),
        in_place: Option<u64>,
        context: Context,
    ) -> Result<Done, Error> {
        let source = source_of(&context.state, request.as_ref());
        let is_remote = from.as_str() == standby_cluster::REMOTE;
        let repository = match is_remote {
            true => self.followed.as_deref(),
            false => self.repository.as_deref(),
        };
        let of_repository = Maker::Repository(repository);
        if let Some(request) = request.as_ref().filter(|_| source == Source::Backup) {
            return match self
                .copy_beside(of_repository, epoch, Some(request), &context)
                .await?
            {
                Ok(done) => Ok(done),
                // It would fail again.
                Err(why) => {
                    let outcome = RequestOutcome::Failed { why };
                    let id = request.clone();
                    self.tell(Command::End { id, outcome }).await
                }
            };
        }
        if (self.prefers_repository || context.clone_is_exhausted && repository.is_some())
            && source == Source::Any
            && let Ok(done) = self
                .copy_beside(of_repository, epoch, request.as_ref(), &context)
                .await?
        {
            return Ok(done);
        }
        let upstream = self.upstream(from, epoch, &context.state)?;
        let upstream = Upstream {
            slot: None,
            ..upstream
        };
        if !self.postgres.options().clone_command.is_empty()
            && source == Source::Any
            && let Ok(done) = self
                .copy_beside(Maker::Command(&upstream), epoch, request.as_ref(), &context)
                .await?
        {
            return Ok(done);
        }
        self.postgres
            .stop_budgeted(STOP_BUDGET)
            .await
            .map_err(doing("stop PostgreSQL"))?;
        let inputs = self.inputs(&context.state);
        self.postgres
            .apply_config(&inputs)
            .await
            .map_err(doing("write the configuration"))?;
        let reign = context.state.reign.as_ref();
        let follows_another = context.state.settings.standby_cluster.is_some();
        let reign = reign.filter(|reign| reign.epoch == epoch && !follows_another);
        let wanted = context.state.system_identifier.zip(reign);
        let wanted = wanted.map(|(database, reign)| CopyOf {
            database,
            timeline: reign.timeline,
        });
        let cloned = match in_place {
            None => {
                let postgres = &self.postgres;
                postgres
                    .clone_from(&upstream, wanted, context.progress.clone())
                    .await
            }
            Some(needs_bytes) => {
                self.postgres
                    .require_room_in_place(needs_bytes)
                    .map_err(doing("clone in place"))?;
                tracing::warn!(
                    needs_bytes,
                    "the old copy is removed before the new one is made"
                );
                self.durable
                    .change(|kept| kept.marker = Some(Marker::Clone))
                    .await?;
                let postgres = &self.postgres;
                postgres
                    .clone_in_place(&upstream, wanted, context.progress.clone())
                    .await
            }
        };
        if let Err(postgres::Error::SourceUnreachable { why }) = &cloned
            && is_remote
            && repository.is_some()
            && source == Source::Any
        {
            tracing::warn!(why, "its repository is asked for a copy");
            if let Ok(done) = self
                .copy_beside(of_repository, epoch, request.as_ref(), &context)
                .await?
            {
                return Ok(done);
            }
        }
        cloned.map_err(doing("clone"))?;
        // Not before: until the copy is in place the old data goes on following whom it follows.
        self.may_hold(epoch).await?;
        self.new_incarnation().await?;
        Ok(Done::Rejoined { request })
    }
}

/// What a copy may be made of, as whoever asked for it said.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Any,
    Backup,
    Primary,
}

fn source_of(state: &ClusterState, request: Option<&RequestId>) -> Source {
    let request = request.and_then(|id| state.requests.get(id));
    match request.map(|request| &request.kind) {
        Some(RequestKind::Reinit {
            from_backup: true, ..
        }) => Source::Backup,
        Some(RequestKind::Reinit {
            from_primary: true, ..
        }) => Source::Primary,
        _ => Source::Any,
    }
}

/// That a clone does not fit is something to remember, not to try again at once.
pub(super) fn no_room(cloned: Result<Done, Error>, even_in_place: bool) -> Result<Done, Error> {
    match cloned {
        Err(Error::Postgres {
            source:
                postgres::Error::NoRoom {
                    needs_bytes,
                    has_bytes,
                },
            ..
        }) => Ok(Done::NoRoom(NoRoom {
            needs_bytes,
            has_bytes,
            even_in_place,
        })),
        other => other,
    }
}

/// The primary of the cluster that this one is a standby of.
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
