//! Host clocks and clock faults: jumps in both directions, half to double rate, skew between guard
//! and daemon, and timers that fire early or late.
//!
//! Durability (S5 to S8) must hold even with faulty clocks. A repair advances a clock to the
//! highest value it has shown, because a clock left behind would stall timers started earlier.

use std::time::Duration;

use cluster_core::base::lease::BootTime;

use crate::world::network::{Micros, SECOND};
use crate::world::{Node, World};

/// Maximum delay that a backward jump adds to a timer.
const MAX_TIMER_DELAY: i64 = 10 * SECOND as i64;

/// A clock with its own origin and rate.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// Real time of the last jump or rate change.
    since: Micros,
    /// The reading at `since`.
    shown: Micros,
    /// Current rate, in microseconds per real second.
    rate: u64,
    /// The rate without faults.
    normal_rate: u64,
    /// The highest reading before any fault.
    latest: Micros,
}

impl Clock {
    pub fn new(rate: u64) -> Clock {
        Clock {
            since: 0,
            shown: SECOND,
            rate,
            normal_rate: rate,
            latest: 0,
        }
    }

    pub fn boot(&mut self, now: Micros) {
        (self.since, self.shown, self.latest) = (now, SECOND, 0);
    }

    fn at(&self, now: Micros) -> Micros {
        self.shown + (now - self.since) * self.rate / 1_000_000
    }

    pub fn read(&self, now: Micros) -> BootTime {
        BootTime(Duration::from_micros(self.at(now)))
    }

    /// Returns the earliest real time at which the clock reaches `moment`, at its current rate.
    pub fn real(&self, moment: BootTime) -> Micros {
        let ahead = (moment.0.as_micros() as u64).saturating_sub(self.shown);
        self.since + (ahead * 1_000_000).div_ceil(self.rate)
    }

    fn jump(&mut self, now: Micros, by: i64) {
        let shown = self.at(now);
        self.latest = self.latest.max(shown);
        (self.since, self.shown) = (now, shown.saturating_add_signed(by));
    }

    fn run_at(&mut self, now: Micros, rate: u64) {
        self.jump(now, 0);
        self.rate = rate;
    }

    /// Returns the clock at its normal rate, set to the highest reading of itself or `other`.
    fn repaired(mut self, now: Micros, mut other: Clock) -> Clock {
        other.run_at(now, other.normal_rate);
        self.run_at(now, self.normal_rate);
        self.latest = self.latest.max(other.latest);
        self.shown = self.latest;
        self
    }
}

/// A clock fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockFault {
    /// A jump by this many microseconds; negative is backward.
    Jump(i64),
    /// A new rate, in microseconds per real second.
    Rate(u64),
}

/// Which of a host's clocks a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockTarget {
    Both,
    Daemon,
    Guard,
}

/// Returns the daemon's timers.
fn timers(host: &mut Node) -> [&mut Micros; 9] {
    [
        &mut host.raft.last_leader_contact,
        &mut host.raft.quorum_at,
        &mut host.raft.next_beat,
        &mut host.raft.next_window,
        &mut host.daemon.next_decision,
        &mut host.daemon.next_renewal,
        &mut host.daemon.next_report,
        &mut host.daemon.next_rule,
        &mut host.leader_state.next_decision,
    ]
}

impl World {
    /// Injects a clock fault.
    pub fn break_clocks(&mut self, node: usize, fault: ClockFault, target: ClockTarget) -> bool {
        self.history.jumps += 1;
        self.coverage.count(
            "fault",
            match fault {
                ClockFault::Jump(by) if by < 0 => "clock jumps back",
                ClockFault::Jump(_) => "clock jumps ahead",
                ClockFault::Rate(_) => "clock changes its rate",
            },
        );
        let now = self.now;
        let host = &mut self.nodes[node];
        let mut clocks = Vec::new();
        if target != ClockTarget::Guard {
            clocks.push(&mut host.clock);
        }
        if target != ClockTarget::Daemon {
            clocks.push(&mut host.guard_clock);
        }
        for clock in clocks {
            match fault {
                ClockFault::Jump(by) => clock.jump(now, by),
                ClockFault::Rate(rate) => clock.run_at(now, rate),
            }
        }
        if let (true, ClockFault::Jump(by)) = (target != ClockTarget::Guard, fault) {
            self.shift_timers(node, by);
        }
        true
    }

    /// Shifts the election, heartbeat, renewal and loop timers after a clock jump.
    fn shift_timers(&mut self, node: usize, by: i64) {
        let delay = by.saturating_neg().min(MAX_TIMER_DELAY);
        let now = self.now;
        let host = &mut self.nodes[node];
        for timer in timers(host) {
            *timer = timer.saturating_add_signed(delay);
        }
        host.raft.quorum_at = host.raft.quorum_at.min(now);
    }

    /// Repairs all clocks.
    pub fn repair_clocks(&mut self) {
        let now = self.now;
        for host in self.nodes.iter_mut().filter(|_| self.kind.jumps) {
            host.clock = host.clock.repaired(now, host.guard_clock);
            host.guard_clock = host.clock;
            for timer in timers(host) {
                *timer = (*timer).min(now);
            }
        }
    }
}
