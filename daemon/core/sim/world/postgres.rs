//! A model of PostgreSQL: timeline history, a WAL receiver that delivers until it exits,
//! `standby.signal`, promotions that take time, crashes, and restarts that forget the received LSN.
//!
//! Stopping is not instantaneous: a server accepts writes until its processes have exited.

use std::collections::BTreeMap;

use cluster_core::base::postgres::{Follows, Primary, Receiver, Restartable, Standby, Stopped};
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::failover::state::health::DatabaseLogin;
use cluster_core::features::restore::state::RestoredCopy;
use cluster_core::{Epoch, Lsn, MemberName, PostgresStatus, RequestId, TimelineId, WalEnd};

use crate::world::network::Micros;
use crate::world::replication::Commits;
use crate::world::upgrade::UpgradeFiles;

/// A data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Data {
    /// The timeline history: each timeline with its start LSN, oldest first.
    pub history: Vec<(TimelineId, Lsn)>,
    /// End of the WAL on disk.
    pub end: Lsn,
    /// The LSN at which recovery starts.
    pub redo: Lsn,
    pub has_signal: bool,
    pub ended_clean: bool,
    pub was_in_recovery: bool,
    pub system_identifier: u64,
    /// A parameter is configured lower than the value recorded in WAL.
    pub waits_to_lower: bool,
    /// A page is damaged. Streaming does not spread that; a clone does.
    pub is_damaged: bool,
}

impl Data {
    pub fn timeline(&self) -> TimelineId {
        self.history
            .last()
            .map_or(TimelineId::FIRST, |(timeline, _)| *timeline)
    }

    pub fn wal_end(&self) -> WalEnd {
        let (timeline, lsn) = (self.timeline(), self.end);
        WalEnd { timeline, lsn }
    }

    /// Where this WAL ends on `timeline` or leaves it.
    pub fn end_on(&self, timeline: TimelineId) -> Option<Lsn> {
        let index = self.history.iter().position(|(id, _)| *id == timeline)?;
        Some(self.history.get(index + 1).map_or(self.end, |next| next.1))
    }

    pub fn contains(&self, position: WalEnd) -> bool {
        self.end_on(position.timeline) >= Some(position.lsn)
    }

    /// Whether this WAL is a prefix of `other`'s, which PostgreSQL requires for streaming.
    pub fn is_prefix_of(&self, other: &Data) -> bool {
        let count = self.history.len();
        if count > other.history.len() || self.history[..] != other.history[..count] {
            return false;
        }
        let left = other
            .history
            .get(count)
            .map_or(other.end, |(_, begin)| *begin);
        self.end <= left
    }
}

/// Returns a data directory as created by initdb.
pub fn initial_data(system_identifier: u64) -> Data {
    Data {
        history: vec![(TimelineId::FIRST, Lsn::ZERO)],
        end: Lsn(1000),
        redo: Lsn(900),
        has_signal: true,
        ended_clean: true,
        was_in_recovery: false,
        system_identifier,
        waits_to_lower: false,
        is_damaged: false,
    }
}

/// The node index that stands for the primary of the other site.
pub const REMOTE: usize = usize::MAX;

/// The upstream of a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Upstream {
    pub member: usize,
    pub epoch: Epoch,
}

/// A server in recovery.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    pub replayed: Lsn,
    /// `None` until a WAL receiver has run since the start.
    pub received: Option<Lsn>,
    pub follows: Option<Upstream>,
    /// The WAL receiver process, which briefly outlives `follows`.
    pub receiver: Option<Upstream>,
    pub is_streaming: bool,
    /// The completion time and new timeline of a promotion in progress.
    pub promoting: Option<(Micros, TimelineId)>,
}

impl Recovery {
    /// Whether it is slowly replaying its local WAL.
    pub fn is_slow(&self, data: &Data, impairments: &Impairments) -> bool {
        impairments.replays_slowly && self.receiver.is_none() && self.replayed < data.end
    }
}

/// Conditions under which a member works, but badly.
#[derive(Clone, Debug, Default)]
pub struct Impairments {
    /// Replay advances by one byte per tick.
    pub replays_slowly: bool,
    /// Every upstream rejects its WAL receiver, which nevertheless shows as streaming.
    pub is_rejected: bool,
    /// While its write probe is stuck, other writes complete.
    pub storage_progresses: bool,
    /// Additional duration of a rewind or clone.
    pub copy_takes: Micros,
    /// Additional duration of a promotion, during which it makes progress.
    pub promotion_takes: Micros,
    /// Since when new sessions fail, and the number of starts until then.
    pub logins_fail: Option<(Micros, u32)>,
    /// A restart does not repair the logins.
    pub lacks_library: bool,
    /// The result of logins in one database.
    pub database: Option<DatabaseLogin>,
    /// Since when commits wait while the backends compute.
    pub has_lock_queue: Option<Micros>,
}

/// A server out of recovery.
#[derive(Clone, Debug)]
pub struct Writable {
    pub fork: Lsn,
    pub is_open: bool,
}

/// The state of the server processes.
#[derive(Clone, Debug)]
pub enum Process {
    None,
    Starting { until: Micros },
    Recovery(Recovery),
    Writable(Writable),
}

/// A member's PostgreSQL instance.
#[derive(Clone, Debug)]
pub struct Postgres {
    pub data: Option<Data>,
    pub process: Process,
    /// When the last process exits. The server keeps working until then.
    pub dies_at: Option<Micros>,
    /// The server is shutting down cleanly rather than being killed.
    pub stops_clean: bool,
    /// When the server stopped responding.
    pub wedged_since: Option<Micros>,
    /// The guard has frozen it.
    pub is_suspended: bool,
    /// initdb, pg_basebackup or pg_rewind is running.
    pub tool_runs: bool,
    /// The postmaster exits during startup.
    pub cannot_start: bool,
    /// Additional time until recovery is consistent.
    pub startup_takes: Micros,
    pub impairments: Impairments,
    /// The epoch in which it was started as a primary, without recovery.
    pub continues_in: Option<Epoch>,
    /// Its databases have unlogged tables.
    pub has_unlogged: bool,
    /// Number of starts.
    pub starts: u32,
    /// The server was not started by the daemon.
    pub is_foreign: bool,
    /// The synchronous replication state. Present only out of recovery and outside `async` mode.
    pub commits: Option<Commits>,
    /// Set if the data directory is unusable. The value is whether a clone would fix it.
    pub unusable: Option<bool>,
    /// The pre-restore data directory and its `unusable` value.
    pub previous_data: Option<(Data, Option<bool>)>,
    /// The copy prepared for a restore.
    pub restored: Option<(RequestId, RestoredCopy, Data)>,
    /// The copies of diverged data, each with the log index at which the divergence was found.
    pub diverged: Vec<(u64, Data)>,
    pub upgrade: UpgradeFiles,
}

impl Postgres {
    pub fn empty() -> Postgres {
        Postgres {
            data: None,
            process: Process::None,
            dies_at: None,
            stops_clean: false,
            wedged_since: None,
            is_suspended: false,
            tool_runs: false,
            cannot_start: false,
            startup_takes: 0,
            continues_in: None,
            has_unlogged: false,
            starts: 0,
            impairments: Impairments::default(),
            is_foreign: false,
            unusable: None,
            commits: None,
            previous_data: None,
            restored: None,
            diverged: Vec::new(),
            upgrade: UpgradeFiles::default(),
        }
    }

    pub fn is_stalled(&self) -> bool {
        self.wedged_since.is_some() || self.is_suspended
    }

    pub fn runs(&self) -> bool {
        !matches!(self.process, Process::None)
    }

    pub fn writable(&self) -> Option<&Writable> {
        match &self.process {
            Process::Writable(writable) => Some(writable),
            Process::None | Process::Starting { .. } | Process::Recovery(_) => None,
        }
    }

    /// Whether the guard would report an empty process set.
    pub fn set_is_empty(&self) -> bool {
        !self.runs() && !self.tool_runs
    }

    /// Ends all processes immediately, as SIGKILL does.
    pub fn terminate(&mut self) {
        if let Some(data) = &mut self.data
            && !matches!(self.process, Process::None)
        {
            data.ended_clean =
                self.stops_clean && !matches!(self.process, Process::Starting { .. });
            data.was_in_recovery =
                !matches!(self.process, Process::Writable(_)) && self.continues_in.is_none();
        }
        self.process = Process::None;
        self.commits = None;
        self.dies_at = None;
        self.stops_clean = false;
        self.wedged_since = None;
        self.is_foreign = false;
        self.is_suspended = false;
    }

    /// Begins to kill or stop all processes. They have exited at `at`.
    pub fn begin_stop(&mut self, at: Micros, clean: bool) {
        if self.runs() {
            self.dies_at = Some(self.dies_at.map_or(at, |already| already.min(at)));
            self.stops_clean = clean && (self.stops_clean || !self.is_stalled());
        }
    }

    /// Starts in recovery. The caller has checked signal, marker and processes.
    pub fn start(&mut self, ready_at: Micros) {
        self.starts += 1;
        if !self.impairments.lacks_library {
            self.impairments.logins_fail = None;
        }
        self.continues_in = None;
        self.process = Process::Starting {
            until: ready_at + self.startup_takes,
        };
        self.dies_at = None;
        self.wedged_since = None;
        self.stops_clean = false;
    }

    /// Advances the processes to `now`. Returns the timeline if the server has become writable.
    pub fn advance(&mut self, now: Micros, replay_step: u64) -> Option<TimelineId> {
        if self.dies_at.is_some_and(|at| at <= now) {
            self.terminate();
            return None;
        }
        // All processes are killed together, so a promotion in progress does not complete.
        if self.is_stalled() || self.dies_at.is_some() {
            return None;
        }
        let data = self.data.as_mut()?;
        match &mut self.process {
            Process::Starting { .. } if self.cannot_start => {
                self.process = Process::None;
                None
            }
            Process::Starting { until } if *until <= now && self.continues_in.is_some() => {
                let fork = data.end;
                // The record of the changed parameters.
                data.end = Lsn(fork.0 + 56);
                data.waits_to_lower = false;
                self.process = Process::Writable(Writable {
                    fork,
                    is_open: false,
                });
                Some(data.timeline())
            }
            Process::Starting { until } if *until <= now => {
                let replayed = data.redo;
                self.process = Process::Recovery(Recovery {
                    replayed,
                    ..Recovery::default()
                });
                None
            }
            Process::Recovery(recovery) => {
                let replay_step = if self.impairments.replays_slowly {
                    1
                } else {
                    replay_step
                };
                recovery.replayed = Lsn(recovery.replayed.0 + replay_step).min(data.end);
                let (at, timeline) = recovery.promoting?;
                if at > now {
                    return None;
                }
                let fork = data.end;
                data.history.push((timeline, fork));
                // The end-of-recovery record.
                data.end = Lsn(fork.0 + 104);
                data.has_signal = false;
                data.redo = fork;
                self.process = Process::Writable(Writable {
                    fork,
                    is_open: false,
                });
                Some(timeline)
            }
            Process::None | Process::Starting { .. } | Process::Writable(_) => None,
        }
    }

    /// Returns the status that the daemon observes.
    pub fn status(&self, now: Micros, names: &[MemberName]) -> PostgresStatus {
        let Some(data) = &self.data else {
            return PostgresStatus::Empty;
        };
        if let (Some(clone_would_cure), false) = (self.unusable, self.runs()) {
            let why = "data directory has a different major version".to_owned();
            return PostgresStatus::Unusable {
                why,
                clone_would_cure,
            };
        }
        if self.runs() && self.dies_at.is_some() {
            return PostgresStatus::Stopping;
        }
        if self.is_suspended {
            let why = "suspended".to_owned();
            return PostgresStatus::Unknown { why };
        }
        if let (true, Some(since)) = (self.runs(), self.wedged_since) {
            let was_primary = self.writable().is_some();
            return PostgresStatus::Unresponsive {
                for_ms: (now - since) / 1000,
                was_primary,
            };
        }
        match &self.process {
            Process::None => PostgresStatus::Stopped(stopped(data, self.has_unlogged)),
            Process::Starting { until } => PostgresStatus::Starting {
                for_ms: (now + self.startup_takes).saturating_sub(*until) / 1000,
                rewound_for: None,
            },
            Process::Recovery(recovery) => standby(data, recovery, &self.impairments, names),
            Process::Writable(writable) => PostgresStatus::Primary(Primary {
                timeline: data.timeline(),
                flushed: data.end,
                fork: Some(writable.fork),
                is_open: writable.is_open,
                has_signal: data.has_signal,
                sync_names: String::new(),
                senders: Vec::new(),
                prepared_transactions: 0,
                oldest_transaction_ms: 0,
                oldest_wal: None,
                started_unix_ms: 0,
            }),
        }
    }
}

fn stopped(data: &Data, has_unlogged: bool) -> Stopped {
    // The control file advances only with flushed pages, so the last records may lie beyond it.
    let flushed = Lsn(data.end.0 - data.end.0 % 64).max(data.redo);
    Stopped {
        clean: data.ended_clean,
        was_in_recovery: data.was_in_recovery,
        checkpoint_timeline: data.timeline(),
        checkpoint: data.redo,
        min_recovery_end: if data.was_in_recovery {
            flushed
        } else {
            Lsn::ZERO
        },
        min_recovery_timeline: data.was_in_recovery.then(|| data.timeline()),
        has_signal: data.has_signal,
        restartable: (data.ended_clean && !data.was_in_recovery)
            .then_some(Restartable { has_unlogged }),
    }
}

fn standby(
    data: &Data,
    recovery: &Recovery,
    impairments: &Impairments,
    names: &[MemberName],
) -> PostgresStatus {
    let rejected = recovery.follows.filter(|_| impairments.is_rejected);
    let receiver = recovery.receiver.or(rejected).map(|_| Receiver {
        pid: 1,
        is_streaming: recovery.is_streaming || rejected.is_some(),
        timeline: data.timeline(),
        flushed: data.end,
        latest_end: data.end,
    });
    PostgresStatus::Standby(Standby {
        timeline: data.timeline(),
        received: recovery.received,
        replayed: recovery.replayed,
        replay_delay_ms: None,
        replayed_at_unix_ms: None,
        replay_paused: false,
        replay_is_held: false,
        replay_is_slow: recovery.is_slow(data, impairments),
        has_low_parameter: false,
        is_out_of_wal: false,
        has_frozen_receiver: false,
        unattached_for_ms: None,
        archive_silent_for_ms: None,
        is_archive_only: false,
        receiver,
        at_end_of_wal: recovery.replayed == data.end,
        follows: recovery.follows.map(|to| Follows {
            member: match to.member {
                REMOTE => RemotePrimary::name(),
                node => names[node].clone(),
            },
            epoch: to.epoch,
        }),
        started_unix_ms: 0,
    })
}

/// The actual history of each timeline, independent of the cluster state.
#[derive(Clone, Debug, Default)]
pub struct Timelines {
    /// The node that opened each timeline, and its timeline history.
    pub opened: BTreeMap<TimelineId, (usize, Vec<(TimelineId, Lsn)>)>,
}
