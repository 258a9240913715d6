//! An abstract member: its WAL, its server and the report that it sends to the leader.

use cluster_core::model::cluster::member::{Health, SealReport};
use cluster_core::model::cluster::postgres::{Follows, Primary, Receiver, Standby};
use cluster_core::model::site::WalEnd;
use cluster_core::model::{
    Addresses, Epoch, Incarnation, Lsn, MemberName, MemberReport, NodeId, PostgresStatus, Tags,
    TimelineId,
};

pub const SYSTEM_IDENTIFIER: u64 = 1;

/// A WAL record, one byte long. Its id is unique in the world, so it also identifies all WAL before
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub end: WalEnd,
    id: u64,
}

#[derive(Clone, Debug)]
pub struct Wal(Vec<Record>);

impl Wal {
    /// The WAL of a new database.
    fn initial() -> Wal {
        let mut wal = Wal(Vec::new());
        wal.append(TimelineId::FIRST, 0);
        wal
    }

    pub fn append(&mut self, timeline: TimelineId, id: u64) -> Record {
        let lsn = Lsn(self.0.len() as u64 + 1);
        let end = WalEnd { timeline, lsn };
        self.0.push(Record { end, id });
        self.last()
    }

    pub fn last(&self) -> Record {
        *self.0.last().expect("WAL is never empty")
    }

    pub fn contains(&self, record: Record) -> bool {
        self.0.get(record.end.lsn.0 as usize - 1) == Some(&record)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Server {
    Stopped,
    /// In recovery, without an upstream.
    Detached,
    Following {
        upstream: Follows,
        is_streaming: bool,
    },
    Primary {
        is_open: bool,
    },
}

#[derive(Clone, Debug)]
pub struct Member {
    pub name: MemberName,
    pub node: NodeId,
    pub tags: Tags,
    /// The host is down before this time.
    pub down_until: u64,
    pub incarnation: Incarnation,
    /// The latest epoch whose grant it has consumed.
    pub used: Epoch,
    pub wal: Wal,
    pub server: Server,
    pub seal: Option<SealReport>,
}

impl Member {
    pub fn new(name: &str, node: u64, nofailover: bool) -> Member {
        Member {
            name: name.parse().expect("valid name"),
            node: NodeId(node),
            tags: Tags {
                nofailover,
                ..Tags::default()
            },
            down_until: 0,
            incarnation: Incarnation(1),
            used: Epoch::NONE,
            wal: Wal::initial(),
            server: Server::Stopped,
            seal: None,
        }
    }

    pub fn is_up(&self, now: u64) -> bool {
        now >= self.down_until
    }

    pub fn is_open(&self) -> bool {
        self.server == Server::Primary { is_open: true }
    }

    pub fn crash(&mut self, until: u64) {
        self.down_until = self.down_until.max(until);
        (self.server, self.seal) = (Server::Stopped, None);
    }

    pub fn seal_for(&mut self, target: Epoch) {
        let end = self.wal.last().end;
        self.server = Server::Detached;
        self.seal = Some(SealReport {
            member: self.name.clone(),
            incarnation: self.incarnation,
            target,
            timeline: end.timeline,
            end: end.lsn,
            is_running: true,
        });
    }

    pub fn report(&self) -> MemberReport {
        MemberReport {
            member: self.name.clone(),
            node: self.node,
            daemon_start: String::new(),
            version: String::new(),
            addresses: Addresses::default(),
            tags: self.tags.clone(),
            incarnation: Some(self.incarnation),
            system_identifier: Some(SYSTEM_IDENTIFIER),
            server_version: None,
            postgres: self.status(),
            min_epoch: self.used,
            used: self.used,
            seal: self.seal.clone(),
            set_is_empty: self.server == Server::Stopped,
            lease_left_ms: None,
            applied_index: 0,
            not_promotable: Vec::new(),
            health: Health::default(),
            busy: None,
            hears: Vec::new(),
            drained: None,
            done_request: None,
            checkpointed: Epoch::NONE,
            sync: None,
            verdict: String::new(),
        }
    }

    fn status(&self) -> PostgresStatus {
        let end = self.wal.last().end;
        match &self.server {
            Server::Stopped => PostgresStatus::Stopping,
            Server::Detached => standby(end, None, false),
            Server::Following {
                upstream,
                is_streaming,
            } => standby(end, Some(upstream.clone()), *is_streaming),
            Server::Primary { is_open } => PostgresStatus::Primary(Primary {
                timeline: end.timeline,
                flushed: end.lsn,
                fork: None,
                is_open: *is_open,
                has_signal: true,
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

fn standby(end: WalEnd, follows: Option<Follows>, is_streaming: bool) -> PostgresStatus {
    PostgresStatus::Standby(Standby {
        timeline: end.timeline,
        received: Some(end.lsn),
        replayed: end.lsn,
        replay_delay_ms: None,
        replayed_at_unix_ms: None,
        replay_paused: false,
        replay_is_held: false,
        replay_is_slow: false,
        has_low_parameter: false,
        is_out_of_wal: false,
        receiver: is_streaming.then_some(Receiver {
            pid: 1,
            is_streaming,
            timeline: end.timeline,
            flushed: end.lsn,
            latest_end: end.lsn,
        }),
        at_end_of_wal: true,
        follows,
        unattached_for_ms: None,
        archive_silent_for_ms: None,
        is_archive_only: false,
        has_frozen_receiver: false,
        started_unix_ms: 0,
    })
}
