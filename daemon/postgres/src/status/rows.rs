//! Builds the status of a standby or a primary from query results.

use std::time::Duration;

use cluster_backup::wal::wal_reader::Next;
use cluster_core::base::postgres::{Primary, Receiver, Sender, Standby};
use cluster_core::{Lsn, PostgresStatus, TimelineId};
use clusterd_guard::mutants::{self, Mutant};
use tokio::time::timeout;
use tokio_postgres::Row;

use super::{Observer, unchanged_for};
use crate::conf::conninfo;
use crate::replication::blocked_replay::is_in_conflict;
use crate::server::processes;
use crate::session::{Text, parse_timeline, unsigned};
use crate::{Error, Postgres};

/// A detached standby whose replay makes no progress for this long is blocked, whatever the cause.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// An appended record is cached and at most 64 MB long, so a slower read is that of a torn record.
const NEXT_RECORD_LIMIT: Duration = Duration::from_millis(300);

impl Postgres {
    pub(super) async fn standby(
        &self,
        observer: &mut Observer,
        pid: i32,
        row: &Row,
    ) -> Result<PostgresStatus, Error> {
        let replayed = lsn(row, "replayed").unwrap_or(Lsn::ZERO);
        let received = lsn(row, "received");
        let receiver = receiver(row, pid);
        let conninfo: String = row.get("conninfo");
        let archive_upstream: String = row.get("follows");
        let wait: Option<String> = row.get("startup_wait");
        let retries = wait
            .as_deref()
            .is_some_and(|event| self.major().retry_wait_events().contains(&event));
        let seen_twice = retries && observer.retry_seen == Some((pid, replayed));
        observer.retry_seen = retries.then_some((pid, replayed));
        let caught_up = received.is_some_and(|received| replayed >= received);
        let sealed = receiver.is_none() && conninfo.is_empty() && archive_upstream.is_empty();
        let end = received.unwrap_or(Lsn::ZERO).max(replayed);
        let timeline = self
            .recovery_timeline(observer, receiver.as_ref(), end)
            .await?;
        let at_end_of_wal = sealed && mutants::is_on(Mutant::EndNotProven)
            || match sealed {
                true if caught_up || seen_twice => {
                    self.is_last_record(observer, pid, timeline, replayed).await
                }
                _ => caught_up,
            };
        let is_replaying =
            receiver.is_none() && !at_end_of_wal && !retries && !row.get::<_, bool>("asks_archive");
        let replay_paused = row.get::<_, Option<bool>>("paused").unwrap_or(false);
        let stuck_at = (sealed && !at_end_of_wal && !retries).then_some((pid, replayed));
        let is_stalled = unchanged_for(&mut observer.stalled, stuck_at) >= Some(STALLED_AFTER)
            && processes::startup(pid)
                .is_some_and(|startup| startup.replay == processes::Replay::Blocked);
        let is_held = replay_paused
            || row.get::<_, bool>("delayed")
            || matches!(
                wait.as_deref(),
                Some("RecoveryApplyDelay" | "RecoveryPause")
            )
            || is_in_conflict(row)
            || is_stalled;
        let delay: Option<i64> = row.get("delay");
        let replay_delay_ms = if caught_up && archive_upstream.is_empty() {
            delay.map(|_| 0)
        } else {
            delay.map(unsigned)
        };
        Ok(PostgresStatus::Standby(Standby {
            timeline,
            received,
            replayed,
            replay_delay_ms,
            replayed_at_unix_ms: row.get::<_, Option<i64>>("replayed_at").map(unsigned),
            replay_paused,
            replay_is_held: is_held && !at_end_of_wal,
            replay_is_slow: observer.is_replay_slow(pid, is_replaying),
            has_low_parameter: replay_paused
                && self
                    .is_paused_for_parameters(observer, (pid, replayed))
                    .await?,
            is_out_of_wal: seen_twice,
            unattached_for_ms: observer.unattached_for_ms(&conninfo, receiver.as_ref()),
            archive_silent_for_ms: observer
                .archive_silent_for_ms(row.get("asks_archive"), replayed),
            has_frozen_receiver: receiver
                .as_ref()
                .is_some_and(|receiver| processes::is_frozen(receiver.pid)),
            receiver,
            at_end_of_wal,
            follows: conninfo::follows(&conninfo).or_else(|| conninfo::follows(&archive_upstream)),
            is_archive_only: !archive_upstream.is_empty(),
            started_unix_ms: unsigned(row.get("started")),
        }))
    }

    /// Whether the files agree that WAL ends at `replayed`. The server does not know of WAL that was
    /// appended to them until it has read it. What cannot be decoded, it does not replay either.
    async fn is_last_record(
        &self,
        observer: &mut Observer,
        pid: i32,
        timeline: TimelineId,
        replayed: Lsn,
    ) -> bool {
        if observer.last_record != Some((pid, replayed)) {
            let next = timeout(NEXT_RECORD_LIMIT, self.wal_after(timeline, replayed)).await;
            observer.last_record =
                (!matches!(next, Ok(Ok(Next::Record)))).then_some((pid, replayed));
        }
        observer.last_record.is_some()
    }

    /// Whether too low a parameter paused replay. Checked once per pause position.
    async fn is_paused_for_parameters(
        &self,
        observer: &mut Observer,
        position: (i32, Lsn),
    ) -> Result<bool, Error> {
        if let Some((known, answer)) = observer.paused_for_parameters
            && known == position
        {
            return Ok(answer);
        }
        let answer = self.has_insufficient_parameters().await?;
        observer.paused_for_parameters = Some((position, answer));
        Ok(answer)
    }

    /// The timeline of the last byte of WAL this standby has.
    pub(super) async fn recovery_timeline(
        &self,
        observer: &mut Observer,
        receiver: Option<&Receiver>,
        end: Lsn,
    ) -> Result<TimelineId, Error> {
        if let Some(receiver) = receiver
            && receiver.is_streaming
            && self
                .cached_fork(observer, receiver.timeline)
                .await?
                .is_none_or(|fork| fork < end)
        {
            return Ok(receiver.timeline);
        }
        let segment_bytes = match observer.segment_bytes {
            Some(bytes) => bytes,
            None => {
                let bytes = self.control().read().await?.wal_segment_bytes;
                *observer.segment_bytes.insert(bytes)
            }
        };
        let found = self
            .on_disk(move |postgres| postgres.wal().timeline_on_disk(end, segment_bytes))
            .await?;
        if let Some(timeline) = found {
            return Ok(timeline);
        }
        Ok(self.control().read().await?.checkpoint_timeline)
    }

    pub(super) async fn cached_fork(
        &self,
        observer: &mut Observer,
        timeline: TimelineId,
    ) -> Result<Option<Lsn>, Error> {
        if let Some((_, fork)) = observer.forks.iter().find(|(known, _)| *known == timeline) {
            return Ok(Some(*fork));
        }
        let fork = self
            .on_disk(move |postgres| postgres.wal().fork_of(timeline))
            .await??;
        // Do not cache the fork of a placeholder history file.
        if let Some(fork) = fork.filter(|fork| *fork != Lsn::ZERO) {
            observer.forks.push((timeline, fork));
        }
        Ok(fork)
    }

    pub(super) async fn primary(
        &self,
        observer: &mut Observer,
        row: &Row,
        senders: &[Row],
    ) -> Result<PostgresStatus, Error> {
        let timeline = parse_timeline(row.get::<_, Option<&str>>("timeline").unwrap_or(""))?;
        let files = self.on_disk(|postgres| {
            postgres.data().require_login_files()?;
            Ok::<_, Error>((
                postgres.config().hba_is_open(),
                postgres.data().has_standby_signal(),
            ))
        });
        let (is_open, has_signal) = files.await??;
        Ok(PostgresStatus::Primary(Primary {
            timeline,
            flushed: lsn(row, "flushed").unwrap_or(Lsn::ZERO),
            fork: self.cached_fork(observer, timeline).await?,
            is_open: is_open && !self.is_opening(),
            has_signal,
            sync_names: row.get("sync_names"),
            senders: senders.iter().map(sender).collect(),
            prepared_transactions: u32::try_from(row.get::<_, i64>("prepared")).unwrap_or(u32::MAX),
            oldest_transaction_ms: row.get::<_, Option<i64>>("oldest").map_or(0, unsigned),
            oldest_wal: self.oldest_wal(observer).await?,
            started_unix_ms: unsigned(row.get("started")),
        }))
    }
}

/// The receiver, from the view if it shows one, else from the list of processes.
fn receiver(row: &Row, postmaster: i32) -> Option<Receiver> {
    if let Some(pid) = row.get::<_, Option<i32>>("receiver_pid") {
        let status: Option<String> = row.get("receiver_status");
        let timeline: Option<i32> = row.get("receiver_timeline");
        return Some(Receiver {
            pid,
            is_streaming: status.as_deref() == Some("streaming"),
            timeline: TimelineId(timeline.and_then(|t| u32::try_from(t).ok()).unwrap_or(0)),
            flushed: lsn(row, "receiver_flushed").unwrap_or(Lsn::ZERO),
            latest_end: lsn(row, "receiver_latest_end").unwrap_or(Lsn::ZERO),
        });
    }
    let seen: Option<i32> = row.get("receiver_seen");
    let pid = seen.or_else(|| processes::receiver(postmaster))?;
    Some(Receiver {
        pid,
        is_streaming: false,
        timeline: TimelineId(0),
        flushed: Lsn::ZERO,
        latest_end: Lsn::ZERO,
    })
}

fn sender(row: &Row) -> Sender {
    let text = |name: &str| {
        row.get::<_, Option<Text>>(name)
            .map(|text| text.0)
            .unwrap_or_default()
    };
    let priority: Option<i32> = row.get("sync_priority");
    Sender {
        application_name: text("application_name"),
        user: text("usename"),
        client: text("client"),
        state: text("state"),
        sync_state: text("sync_state"),
        sync_priority: priority.and_then(|p| u32::try_from(p).ok()).unwrap_or(0),
        sent: lsn(row, "sent").unwrap_or(Lsn::ZERO),
        flushed: lsn(row, "flushed").unwrap_or(Lsn::ZERO),
        replayed: lsn(row, "replayed").unwrap_or(Lsn::ZERO),
        started_unix_ms: row.get::<_, Option<i64>>("started").map_or(0, unsigned),
        slot: Some(text("slot")),
        pid: row.get("pid"),
    }
}

fn lsn(row: &Row, column: &str) -> Option<Lsn> {
    row.get::<_, Option<i64>>(column)
        .map(|value| Lsn(unsigned(value)))
}
