//! Links between members, which can be cut per direction, slow or lossy, and the messages on them.

use cluster_core::base::lease::{BootTime, LeaderVote};
use cluster_core::{Command, Epoch, MemberReport, SyncQuorumId};
use std::time::Duration;

use crate::world::random::Random;

/// Real time of the simulated world, in microseconds. No member can read it.
pub type Micros = u64;

/// One millisecond.
pub const MS: Micros = 1000;
/// One second.
pub const SECOND: Micros = 1_000_000;

/// A message between daemons. Log replication is modelled separately, in `raft.rs`.
#[derive(Clone, Debug)]
pub enum Message {
    /// The holder requests a renewal. `start` identifies the daemon process.
    Renew {
        from: usize,
        start: u32,
        epoch: Epoch,
        sent: BootTime,
    },
    /// A leader's confirmation round.
    Round {
        from: usize,
        vote: LeaderVote,
        round: u64,
    },
    /// A voter's acknowledgement of a round.
    RoundAck {
        from: usize,
        vote: LeaderVote,
        round: u64,
    },
    /// The renewal is confirmed.
    Renewed {
        start: u32,
        epoch: Epoch,
        sent: BootTime,
        lease: Duration,
        newest: SyncQuorumId,
    },
    /// The renewal is refused because the epoch has ended.
    Refused { start: u32, epoch: Epoch },
    /// A member's report.
    Report {
        from: usize,
        report: Box<MemberReport>,
    },
    /// A command that a member asks the leader to propose.
    Submit { command: Box<Command> },
    /// The leader asks this member to start an election.
    Elect,
}

impl Message {
    /// Whether it needs a connection that its sender opens.
    pub fn is_call(&self) -> bool {
        match self {
            // `Elect` is part of a reply, but is sent only after a successful call.
            Message::Renew { .. }
            | Message::Round { .. }
            | Message::Report { .. }
            | Message::Submit { .. }
            | Message::Elect => true,
            Message::RoundAck { .. } | Message::Renewed { .. } | Message::Refused { .. } => false,
        }
    }
}

/// The state of every link.
#[derive(Clone, Debug)]
pub struct Network {
    count: usize,
    cut: Vec<bool>,
    /// Pairs of a caller and a daemon that it cannot connect to. Replies and replication still pass.
    pub blocked_calls: Vec<(usize, usize)>,
    /// Maximum one-way delay.
    pub slowest: Micros,
    /// Messages lost, per mille.
    pub loss: u64,
}

/// Maximum one-way delay on a healthy network: at most half a heartbeat of preset `fast`.
const HEALTHY_DELAY: Micros = 8 * MS;

impl Network {
    pub fn new(count: usize) -> Network {
        Network {
            count,
            cut: vec![false; count * count],
            blocked_calls: Vec::new(),
            slowest: HEALTHY_DELAY,
            loss: 0,
        }
    }

    pub fn is_up(&self, from: usize, to: usize) -> bool {
        !self.cut[from * self.count + to]
    }

    pub fn blocks_calls(&self, from: usize, to: usize) -> bool {
        self.blocked_calls.contains(&(from, to))
    }

    pub fn can_call(&self, from: usize, to: usize) -> bool {
        self.is_up(from, to) && !self.blocks_calls(from, to)
    }

    pub fn both_ways(&self, left: usize, right: usize) -> bool {
        self.is_up(left, right) && self.is_up(right, left)
    }

    pub fn set(&mut self, from: usize, to: usize, is_up: bool) {
        if from != to {
            self.cut[from * self.count + to] = !is_up;
        }
    }

    /// Cuts every link between members of different groups.
    pub fn split(&mut self, group_of: &[u8]) {
        for from in 0..self.count {
            for to in 0..self.count {
                if group_of[from] != group_of[to] {
                    self.set(from, to, false);
                }
            }
        }
    }

    /// Repairs all links.
    pub fn heal(&mut self) {
        self.cut.iter_mut().for_each(|cut| *cut = false);
        self.slowest = HEALTHY_DELAY;
        self.loss = 0;
        self.blocked_calls.clear();
    }

    /// Returns the delay of a message, or `None` if it is lost.
    pub fn delay(&self, random: &mut Random, from: usize, to: usize) -> Option<Micros> {
        if from == to {
            return Some(random.between(20, 200));
        }
        if !self.is_up(from, to) || random.chance(self.loss) {
            return None;
        }
        Some(random.between(100, self.slowest))
    }
}

#[test]
fn a_healthy_network_is_fast_enough_for_the_fast_preset() {
    let times = cluster_core::base::lease::Preset::Fast.times();
    assert!(Duration::from_micros(HEALTHY_DELAY) <= times.heartbeat / 2);
}
