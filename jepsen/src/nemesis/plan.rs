//! Chooses the faults, targets and timing of a round.

use std::time::Duration;

use cluster_tests::{Baseline, Cluster};
use rand::rngs::StdRng;
use rand::{Rng, RngExt as _};
use serde_json::Value;

use super::fault::Target;
use super::{Class, Fault, FaultQueue, sequence};

/// The random choices of one round.
pub struct Plan {
    pub fault: Fault,
    /// A fault that overlaps with the first.
    pub second: Option<Fault>,
    /// The second fault of a sequence, and whether it hits the primary rather than the first target.
    pub follower: Option<(Fault, bool)>,
    pub role: Role,
    pub other: usize,
    pub is_held: bool,
    pub delay: Duration,
    pub duration: Duration,
    pub cooldown: Duration,
}

/// The role to target, if the fault applies to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Primary,
    /// The Raft leader.
    Leader,
    Any,
}

/// The members' roles at the start of the round.
pub struct Roles {
    pub primary: Option<usize>,
    pub leader: Option<usize>,
}

impl Plan {
    /// Always draws the values in the same order, so that a seed reproduces the run.
    pub fn new(queue: &mut FaultQueue, members: usize, holds_all: bool, rng: &mut StdRng) -> Self {
        let fault = queue.draw(rng);
        let role = match pick(rng, 10) {
            // A leader that can send but not receive keeps its followers from electing another.
            0..3 if fault.class() == Class::OneWay => Role::Leader,
            0..5 => Role::Primary,
            5..7 => Role::Leader,
            _ => Role::Any,
        };
        let other = pick(rng, members);
        let is_held = rng.random_bool(0.5)
            || holds_all
            || fault.class().needs_volumes()
            || matches!(fault.class(), Class::Disturbance | Class::Backlog);
        let is_double = rng.random_bool(0.4);
        let is_single = is_held || !is_double || !fault.is_single_failure() || fault.is_exclusive();
        Self {
            fault,
            role,
            other,
            // Whether a degrading quorum was recorded before the failure cannot be seen from outside.
            is_held: is_held && fault.class() != Class::Degrade,
            delay: Duration::from_millis(rng.random_range(0..3000)),
            duration: Duration::from_millis(rng.random_range(200..9000)),
            cooldown: Duration::from_millis(rng.random_range(500..4000)),
            follower: match sequence::followers(fault) {
                [] => None,
                faults => Some((
                    faults[pick(rng, faults.len())],
                    rng.random_bool(0.7)
                        || matches!(fault.class(), Class::Impaired | Class::Backlog)
                        || fault == Fault::DuringPromotion,
                )),
            },
            second: if is_single {
                None
            } else {
                queue.draw_concurrent(fault, rng)
            },
        }
    }
}

impl Roles {
    pub fn of(cluster: &Cluster, control: Option<Baseline>) -> Self {
        Self {
            primary: cluster.primaries().first().copied(),
            leader: match control {
                None => leader(cluster),
                Some(_) => None,
            },
        }
    }

    /// Returns the member with `role`, or the next member that the fault applies to.
    pub fn target(&self, cluster: &Cluster, fault: Fault, role: Role, other: usize) -> usize {
        let count = cluster.members.len();
        let preferred = match role {
            Role::Primary => self.primary,
            Role::Leader => self.leader,
            Role::Any => None,
        };
        let is_possible = |index: &usize| match fault.target() {
            Target::Any => true,
            Target::Database => !cluster.members[*index].is_witness,
            Target::Primary => Some(*index) == self.primary,
            Target::Standby => Some(*index) != self.primary && !cluster.members[*index].is_witness,
        };
        let first = preferred.unwrap_or(other);
        let mut all = (0..count).map(|step| (first + step) % count);
        all.find(is_possible).unwrap_or(first)
    }
}

/// Returns the Raft leader according to `clusterctl status`.
pub fn leader(cluster: &Cluster) -> Option<usize> {
    let status = cluster.ctl(&["status", "-o", "json"]).unwrap_or_default();
    let status: Value = serde_json::from_str(&status).unwrap_or_default();
    let name = status["raft_leader"].as_str();
    let is_leader = |member: &cluster_tests::Member| Some(member.name.as_str()) == name;
    cluster.members.iter().position(is_leader)
}

fn pick(rng: &mut impl Rng, count: usize) -> usize {
    rng.random_range(0..count)
}
