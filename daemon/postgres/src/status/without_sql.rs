//! Observes a server that refuses SQL, from its files and processes.
//!
//! Hot standby can stay closed until a primary writes more WAL, for example after a checkpoint
//! during a transaction with more than 64 subtransactions. Such a server can still be sealed,
//! attached and promoted. Positions reported here are lower bounds unless `at_end_of_wal` is set.
//!
//! The end of WAL comes from the WAL itself. The state of the startup process only decides when to
//! act: a promotion replays everything on disk, and its fork position is verified afterwards.

use std::time::Duration;

use cluster_core::base::postgres::{Follows, Primary, Receiver, Standby};
use cluster_core::cluster::action::UNRESPONSIVE_LIMIT;
use cluster_core::{Epoch, Lsn, PostgresStatus, TimelineId};
use cluster_host::clock::millis;
use cluster_host::pid_file::PidFile;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Observer;
use crate::datadir::control_data::ControlData;
use crate::server::processes;
use crate::server::processes::Replay;
use crate::{ConfigFiles, Error, Postgres};

/// An ordinary start opens hot standby within this time after replay has caught up.
const HOT_STANDBY_GRACE: Duration = Duration::from_secs(1);

/// What is known about one postmaster since it last answered a query.
#[derive(Default)]
pub(super) struct Evidence {
    postmaster: i32,
    /// The exact start time; `postmaster.pid` has only seconds.
    started_unix_ms: Option<u64>,
    /// The highest position known to be replayed or, on a primary, flushed.
    reached: Lsn,
    caught_up_at: Option<Instant>,
    is_consistent: bool,
    scan: Scan,
    /// A backend that waits for a synchronous standby, its title, and since when.
    waiting_commit: Option<((i32, String), Instant)>,
}

impl Evidence {
    /// Starts from a status that was obtained with SQL.
    pub fn from_query(postmaster: i32, status: &PostgresStatus) -> Evidence {
        let (started_unix_ms, reached) = match status {
            PostgresStatus::Primary(primary) => (primary.started_unix_ms, primary.flushed),
            PostgresStatus::Standby(standby) => (standby.started_unix_ms, standby.replayed),
            _ => return Evidence::default(),
        };
        Evidence {
            postmaster,
            started_unix_ms: Some(started_unix_ms),
            reached,
            ..Evidence::default()
        }
    }

    /// Has the end of WAL searched again.
    pub fn forget_scan(&mut self) {
        self.scan = Scan::default();
    }

    /// How long one commit has been waiting for a synchronous standby.
    fn commit_wait(&mut self) -> Duration {
        let waiting = processes::waiting_commits(self.postmaster);
        let known = self
            .waiting_commit
            .take()
            .filter(|(commit, _)| waiting.contains(commit));
        self.waiting_commit = known.or_else(|| Some((waiting.first()?.clone(), Instant::now())));
        self.waiting_commit
            .as_ref()
            .map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }
}

/// A search for the end of WAL. It runs in the background because it may read gigabytes.
#[derive(Default)]
struct Scan {
    /// The result holds for this [`Postgres::upstream_loaded_at`] and this segment under replay.
    valid_for: (Option<Instant>, (u32, u32)),
    task: JoinSet<Result<(TimelineId, Lsn), Error>>,
    end: Option<(TimelineId, Lsn)>,
    is_replayed: bool,
    failed_at: Option<Instant>,
}

impl Scan {
    /// A failed scan is repeated after this time.
    const RETRY: Duration = Duration::from_secs(5);

    fn poll(&mut self, postgres: &Postgres, control: &ControlData) {
        match self.task.try_join_next() {
            Some(Ok(Ok(end))) => self.end = Some(end),
            Some(Ok(Err(error))) => {
                tracing::warn!(%error, "could not determine the end of WAL");
                self.failed_at = Some(Instant::now());
            }
            Some(Err(_panic)) => self.failed_at = Some(Instant::now()),
            None => {}
        }
        let is_due = self.failed_at.is_none_or(|at| at.elapsed() > Self::RETRY);
        if self.end.is_none() && self.task.is_empty() && is_due {
            let postgres = postgres.clone();
            let (timeline, from) = (control.checkpoint_timeline, control.checkpoint);
            self.task
                .spawn(async move { postgres.end_of_wal_after(timeline, from, None).await });
        }
    }
}

impl Postgres {
    /// `None` if the file is incomplete or belongs to another postmaster.
    pub(super) async fn pid_file(&self, postmaster: i32) -> Option<PidFile> {
        let read = |postgres: &Postgres| PidFile::read(&postgres.options().data_dir);
        let file = self.on_disk(read).await.ok()?.ok()?;
        file.filter(|file| file.pid == postmaster && file.status.is_some())
    }

    /// Whether the server has left recovery. After a crash the control file alone would mislead.
    pub(super) async fn is_in_production(&self, file: &PidFile) -> Result<bool, Error> {
        Ok(file.is_ready() && self.control().read().await?.state == "in production")
    }

    /// The status of a server that refuses SQL; `None` until recovery is consistent.
    pub(super) async fn observe_without_sql(
        &self,
        observer: &mut Observer,
        postmaster: i32,
        file: &PidFile,
    ) -> Result<Option<PostgresStatus>, Error> {
        if observer.evidence.postmaster != postmaster {
            observer.evidence = Evidence {
                postmaster,
                ..Evidence::default()
            };
        }
        let evidence = &mut observer.evidence;
        evidence.is_consistent |= file.is_ready();
        if !evidence.is_consistent {
            let startup = processes::startup(postmaster);
            if startup.is_some_and(|startup| startup.replay != Replay::Busy) {
                evidence.caught_up_at.get_or_insert_with(Instant::now);
            }
            if evidence
                .caught_up_at
                .is_none_or(|at| at.elapsed() < HOT_STANDBY_GRACE)
            {
                return Ok(None);
            }
        }
        let started = evidence.started_unix_ms.unwrap_or(file.started_unix_ms);
        if self.is_in_production(file).await? {
            return self.primary_from_files(observer, started).await.map(Some);
        }
        let control = self.control().read().await?;
        if control.state != "in archive recovery" || control.backup_end_required {
            return Ok(None);
        }
        let standby = self.standby_from_files(observer, &control, started).await?;
        Ok(standby.map(PostgresStatus::Standby))
    }

    async fn standby_from_files(
        &self,
        observer: &mut Observer,
        control: &ControlData,
        started_unix_ms: u64,
    ) -> Result<Option<Standby>, Error> {
        let evidence = &mut observer.evidence;
        let postmaster = evidence.postmaster;
        let Some(startup) = processes::startup(postmaster) else {
            return Ok(None);
        };
        let inputs = self.config().inputs();
        let loaded_at = self.upstream_loaded_at(postmaster);
        let receiver = processes::receiver(postmaster);
        let received = receiver.and_then(processes::streaming_position);
        let follows = self
            .config()
            .follows_by_config(loaded_at.is_some(), received.is_some());
        let is_sealed = follows.is_none() && receiver.is_none();

        let scan = &mut evidence.scan;
        let valid_for = (loaded_at, startup.segment);
        let may_grow = received.is_some() || (follows.is_none() && receiver.is_some());
        if may_grow || scan.valid_for != valid_for {
            *scan = Scan {
                valid_for,
                ..Scan::default()
            };
        } else if startup.replay != Replay::Busy {
            scan.poll(self, control);
            scan.is_replayed |= startup.replay == Replay::WaitsForWal;
        }
        // WAL that ends before a position that was already replayed has no trustworthy end.
        let lower_bound = control
            .min_recovery_end
            .max(control.checkpoint)
            .max(evidence.reached);
        let on_disk = scan
            .end
            .filter(|(_, end)| *end >= lower_bound && *end > control.checkpoint);
        let replayed_end = on_disk.filter(|_| scan.is_replayed);
        evidence.is_consistent |= on_disk.is_some() || received >= Some(lower_bound);
        if !evidence.is_consistent {
            return Ok(None);
        }

        let (timeline, replayed) = match replayed_end {
            Some(end) => end,
            None => {
                let end = received.unwrap_or(lower_bound).max(lower_bound);
                (
                    self.recovery_timeline(observer, None, end).await?,
                    lower_bound,
                )
            }
        };
        let receiver = receiver.map(|pid| Receiver {
            pid,
            is_streaming: received.is_some(),
            timeline,
            flushed: received.unwrap_or(Lsn::ZERO),
            latest_end: received.unwrap_or(Lsn::ZERO),
        });
        let streams_from = inputs
            .upstream
            .as_ref()
            .filter(|upstream| !upstream.only_named);
        let conninfo = streams_from.map(|upstream| self.config().primary_conninfo(upstream));
        Ok(Some(Standby {
            timeline,
            received,
            replayed,
            replay_delay_ms: None,
            replayed_at_unix_ms: None,
            replay_paused: false,
            // Also when attached: blocked replay starts no receiver, which is not the primary's fault.
            replay_is_held: receiver.is_none()
                && replayed_end.is_none()
                && startup.replay == Replay::Blocked,
            replay_is_slow: observer.is_replay_slow(
                postmaster,
                is_sealed && replayed_end.is_none() && startup.replay == Replay::Busy,
            ),
            has_low_parameter: false,
            is_out_of_wal: replayed_end.is_some(),
            at_end_of_wal: is_sealed && replayed_end.is_some(),
            follows,
            unattached_for_ms: observer
                .unattached_for_ms(&conninfo.unwrap_or_default(), receiver.as_ref()),
            archive_silent_for_ms: observer
                .archive_silent_for_ms(inputs.restore_command.is_some(), replayed),
            is_archive_only: inputs.upstream.is_some() && streams_from.is_none(),
            has_frozen_receiver: receiver
                .as_ref()
                .is_some_and(|receiver| processes::is_frozen(receiver.pid)),
            receiver,
            started_unix_ms,
        }))
    }

    async fn primary_from_files(
        &self,
        observer: &mut Observer,
        started_unix_ms: u64,
    ) -> Result<PostgresStatus, Error> {
        // Replacing a lost synchronous standby needs SQL. Here a new epoch does help.
        let commit_wait = observer.evidence.commit_wait();
        if commit_wait >= UNRESPONSIVE_LIMIT {
            return Ok(PostgresStatus::Unresponsive {
                for_ms: millis(commit_wait),
                was_primary: true,
            });
        }
        let control = self.control().read().await?;
        let files = self.on_disk(|postgres| {
            // PostgreSQL reports missing files like a dropped database or a denied privilege.
            postgres.data().require_login_files()?;
            Ok::<_, Error>((
                postgres.wal().real_timelines()?,
                postgres.config().hba_is_open(),
                postgres.data().has_standby_signal(),
            ))
        });
        let (timelines, is_open, has_signal) = files.await??;
        // The control file shows a new timeline only after the first checkpoint.
        let timeline = timelines
            .into_iter()
            .fold(control.checkpoint_timeline, TimelineId::max);
        let fork = self.cached_fork(observer, timeline).await?;
        let evidence = &mut observer.evidence;
        let bounds = [
            Some(control.checkpoint),
            fork,
            processes::highest_sent(evidence.postmaster),
        ];
        evidence.reached = bounds
            .into_iter()
            .flatten()
            .fold(evidence.reached, Lsn::max);
        Ok(PostgresStatus::Primary(Primary {
            timeline,
            flushed: evidence.reached,
            fork,
            is_open: is_open && !self.is_opening(),
            has_signal,
            sync_names: self.config().inputs().sync_names,
            senders: Vec::new(),
            prepared_transactions: 0,
            oldest_transaction_ms: 0,
            oldest_wal: self.oldest_wal(observer).await?,
            started_unix_ms,
        }))
    }
}

impl ConfigFiles {
    /// The upstream in force. If the server may still use an older configuration, the result is an
    /// upstream of no epoch, which makes the member detach before anything else.
    fn follows_by_config(&self, is_loaded: bool, is_streaming: bool) -> Option<Follows> {
        let inputs = self.inputs();
        match inputs.upstream {
            Some(upstream) if is_loaded || is_streaming => Some(Follows {
                member: upstream.member,
                epoch: upstream.epoch,
            }),
            None if is_loaded && inputs.restore_command.is_none() => None,
            Some(_) | None => Some(Follows {
                member: self.options.member.clone(),
                epoch: Epoch::NONE,
            }),
        }
    }
}
