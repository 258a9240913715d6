//! The observed state of a member's PostgreSQL server.

use serde::{Deserialize, Serialize};

use super::epoch::Epoch;
use super::ids::MemberName;
use super::wal::lsn::Lsn;
use super::wal::timeline::TimelineId;

/// The current state of a member's PostgreSQL server. The daemon observes it and sends it in
/// reports, and decisions read it. Never stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PostgresStatus {
    /// The server has not been checked yet, or the check failed. Nothing may be inferred from this.
    Unknown {
        /// The failed operation and its error.
        why: String,
    },
    /// The data directory does not exist or is empty.
    Empty,
    /// The data directory must not be started: it has another major version, is a partial copy, has
    /// the marker of an interrupted rewind or clone, or has a foreign system identifier.
    Unusable {
        /// A description of the problem.
        why: String,
        /// Whether a new clone into a sibling directory would fix the problem.
        clone_would_cure: bool,
    },
    /// The server is not running.
    Stopped(Stopped),
    /// The postmaster is running but does not accept connections yet, because recovery has not
    /// reached consistency.
    Starting {
        /// How long it has been starting, in milliseconds.
        for_ms: u64,
        /// For a rewound directory that is not yet consistent, the epoch whose primary it streams
        /// from; zero if it has no upstream.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rewound_for: Option<Epoch>,
    },
    /// In recovery and consistent. If it refuses SQL, its positions are lower bounds until
    /// `at_end_of_wal` is set.
    Standby(Standby),
    /// Out of recovery. If it refuses SQL, `flushed` is a lower bound and `senders` is unknown.
    Primary(Primary),
    /// The postmaster is running but has not responded within the time limit.
    Unresponsive {
        /// How long it has been unresponsive, in milliseconds.
        for_ms: u64,
        /// Whether it was last seen out of recovery.
        was_primary: bool,
    },
    /// A shutdown was requested, and processes remain.
    Stopping,
}

/// The control file data of a stopped server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stopped {
    /// Whether `Database cluster state` shows a clean shutdown (`shut down`, `shut down in
    /// recovery`).
    pub clean: bool,
    /// Whether the control file shows that the server was last in recovery.
    pub was_in_recovery: bool,
    /// Timeline of the latest checkpoint.
    pub checkpoint_timeline: TimelineId,
    /// Location of the latest checkpoint record. After a clean shutdown, the WAL ends with this
    /// record.
    pub checkpoint: Lsn,
    /// `Minimum recovery ending location`; zero on a former primary.
    pub min_recovery_end: Lsn,
    /// Timeline of `min_recovery_end`, when set.
    pub min_recovery_timeline: Option<TimelineId>,
    /// Whether `standby.signal` exists.
    pub has_signal: bool,
    /// Set if it was shut down cleanly as a primary, and its guard can start a primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restartable: Option<Restartable>,
}

/// A stopped primary that can start again without recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restartable {
    /// Whether it has unlogged tables or sequences, which recovery would reset.
    pub has_unlogged: bool,
}

/// The status of a server in recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The timeline being received or, without a receiver, replayed.
    pub timeline: TimelineId,
    /// `pg_last_wal_receive_lsn()`; NULL until a receiver has run in this process.
    pub received: Option<Lsn>,
    /// `pg_last_wal_replay_lsn()`.
    pub replayed: Lsn,
    /// Milliseconds since the last replayed commit, when one was replayed and more is not waiting.
    pub replay_delay_ms: Option<u64>,
    /// Wall time of the last replayed transaction, in Unix milliseconds.
    pub replayed_at_unix_ms: Option<u64>,
    /// `pg_is_wal_replay_paused()`.
    pub replay_paused: bool,
    /// Whether replay of available WAL is held by a pause, an apply delay or a recovery conflict.
    /// Replay may then never reach the end of WAL by itself.
    #[serde(default)]
    pub replay_is_held: bool,
    /// Whether it has been replaying its local WAL for a while without a WAL receiver. None starts
    /// until replay has finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replay_is_slow: bool,
    /// Whether replay is paused because a parameter is lower here than on the primary. A promotion
    /// would shut the server down; a restart fixes it.
    #[serde(default)]
    #[serde(rename = "has_too_little")]
    pub has_low_parameter: bool,
    /// Whether recovery failed twice, at the same LSN, to find the next record locally or upstream.
    #[serde(default)]
    pub is_out_of_wal: bool,
    /// The walreceiver process, if one exists (from `pg_stat_wal_receiver`, or the process list).
    pub receiver: Option<Receiver>,
    /// Whether recovery has verifiably consumed all WAL on disk and waits for more: `replayed >=
    /// received`, or two consecutive samples of the startup process show a retry wait event.
    pub at_end_of_wal: bool,
    /// The upstream in the current `primary_conninfo`, if any.
    pub follows: Option<Follows>,
    /// Milliseconds for which it has had an upstream configured without streaming from it. `None`
    /// if it is streaming or has no upstream.
    #[serde(default)]
    pub unattached_for_ms: Option<u64>,
    /// Milliseconds for which it has polled the archive without replaying new WAL. `None` if it
    /// does not use the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_silent_for_ms: Option<u64>,
    /// Whether it follows the primary through the archive only, without streaming.
    #[serde(default)]
    #[serde(rename = "lives_on_archive")]
    pub is_archive_only: bool,
    /// Whether the walreceiver is suspended (SIGSTOP, a debugger), so it exists but flushes
    /// nothing.
    #[serde(default)]
    pub has_frozen_receiver: bool,
    /// When the postmaster started, Unix milliseconds.
    pub started_unix_ms: u64,
}

/// The walreceiver of a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receiver {
    /// Its process id.
    pub pid: i32,
    /// `pg_stat_wal_receiver.status` is `streaming`.
    pub is_streaming: bool,
    /// The timeline being received.
    pub timeline: TimelineId,
    /// `flushed_lsn`.
    pub flushed: Lsn,
    /// `latest_end_lsn`: the upstream's last reported position.
    pub latest_end: Lsn,
}

/// The upstream from which the current `primary_conninfo` was generated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follows {
    /// The upstream's member name.
    pub member: MemberName,
    /// The epoch in the `application_name`.
    pub epoch: Epoch,
}

/// The status of a server that is out of recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primary {
    /// Its timeline.
    pub timeline: TimelineId,
    /// `pg_current_wal_flush_lsn()`.
    pub flushed: Lsn,
    /// The LSN at which this timeline forked, from its history file.
    pub fork: Option<Lsn>,
    /// Whether `pg_hba.conf` admits clients. They are rejected until the epoch is activated.
    pub is_open: bool,
    /// Whether `standby.signal` exists. It must, so that any later start of the primary is
    /// read-only.
    pub has_signal: bool,
    /// The current `synchronous_standby_names`.
    pub sync_names: String,
    /// Its walsenders.
    pub senders: Vec<Sender>,
    /// Number of prepared transactions.
    pub prepared_transactions: u32,
    /// Age of the oldest open transaction, milliseconds.
    pub oldest_transaction_ms: u64,
    /// The start of the oldest retained WAL, or `None` if unknown.
    #[serde(default)]
    pub oldest_wal: Option<Lsn>,
    /// When the postmaster started, Unix milliseconds.
    pub started_unix_ms: u64,
}

/// One row of `pg_stat_replication`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sender {
    /// `application_name`: `member~incarnation~epoch` for members.
    pub application_name: String,
    /// Role name.
    pub user: String,
    /// Client address, empty for a Unix socket.
    pub client: String,
    /// `state`.
    pub state: String,
    /// `sync_state`.
    pub sync_state: String,
    /// `sync_priority`.
    pub sync_priority: u32,
    /// `sent_lsn`.
    pub sent: Lsn,
    /// `flush_lsn`.
    pub flushed: Lsn,
    /// `replay_lsn`.
    pub replayed: Lsn,
    /// When the walsender started, Unix milliseconds.
    pub started_unix_ms: u64,
    /// The replication slot in use, empty if there is none. `None` if reported by an older version.
    #[serde(default)]
    pub slot: Option<String>,
    /// The process id, or 0 if reported by an older version.
    #[serde(default)]
    pub pid: i32,
}

impl Sender {
    /// Whether this walsender uses the slot of `member`. Any client can choose a member's
    /// application name, but only one walsender at a time can hold its slot.
    pub fn holds_slot_of(&self, member: &MemberName) -> bool {
        let slot = self.slot.as_ref();
        slot.is_none_or(|slot| *slot == member.slot_name())
    }
}

impl PostgresStatus {
    /// When the postmaster started, if it is a primary or a standby.
    pub fn started_unix_ms(&self) -> Option<u64> {
        match self {
            PostgresStatus::Primary(primary) => Some(primary.started_unix_ms),
            PostgresStatus::Standby(standby) => Some(standby.started_unix_ms),
            _ => None,
        }
    }

    /// Whether this is a stopped primary whose unlogged tables are intact.
    pub fn holds_unlogged_rows(&self) -> bool {
        matches!(self, PostgresStatus::Stopped(stopped)
            if stopped.restartable.is_some_and(|it| it.has_unlogged))
    }

    /// Whether a postmaster exists.
    pub fn is_running(&self) -> bool {
        match self {
            PostgresStatus::Starting { .. }
            | PostgresStatus::Standby(_)
            | PostgresStatus::Primary(_)
            | PostgresStatus::Unresponsive { .. }
            | PostgresStatus::Stopping => true,
            PostgresStatus::Unknown { .. }
            | PostgresStatus::Empty
            | PostgresStatus::Unusable { .. }
            | PostgresStatus::Stopped(_) => false,
        }
    }

    /// The Patroni-compatible state name, for display and for `/patroni`.
    pub fn as_str(&self) -> &'static str {
        match self {
            PostgresStatus::Unknown { .. } => "unknown",
            PostgresStatus::Empty => "uninitialized",
            PostgresStatus::Unusable { .. } => "start failed",
            PostgresStatus::Stopped(_) => "stopped",
            PostgresStatus::Starting { .. } => "starting",
            PostgresStatus::Standby(_) | PostgresStatus::Primary(_) => "running",
            PostgresStatus::Unresponsive { .. } => "unresponsive",
            PostgresStatus::Stopping => "stopping",
        }
    }
}

impl Standby {
    /// Whether its WAL receiver is streaming.
    pub fn is_streaming(&self) -> bool {
        self.receiver
            .as_ref()
            .is_some_and(|receiver| receiver.is_streaming)
    }

    /// Whether replay cannot be expected to reach the end of the local WAL soon.
    pub fn replay_lags(&self) -> bool {
        self.replay_is_held || self.replay_is_slow
    }

    /// The end of WAL, valid once `at_end_of_wal` is set: the end of the last complete record,
    /// where a promotion forks. Anything received beyond it is a partial record and contains no
    /// acknowledged commit.
    pub fn verified_end(&self) -> Lsn {
        self.replayed
    }

    /// The greater of the received and the replayed LSN.
    pub fn end_of_wal(&self) -> Lsn {
        self.received.unwrap_or(Lsn::ZERO).max(self.replayed)
    }
}
