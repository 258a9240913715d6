//! Generates the faults of a random schedule.
//!
//! Faults use a separate random number generator, so any subset of them can be recorded and
//! replayed against the same world.

use cluster_core::RequestKind;
use cluster_core::base::durability::Mode;
use cluster_core::base::lease::Preset;

use crate::faults::operations::INVALID_VALUE;
use crate::faults::settings::Setting;
use crate::faults::{BackgroundConditions, Fault, FaultKind};
use crate::runner::syntax::fault_text;
use crate::world::clocks::{ClockFault, ClockTarget};
use crate::world::network::{MS, Micros, SECOND};
use crate::world::random::Random;
use crate::world::{Setup, World};

/// Maximum number of draws when the drawn fault does not apply.
const TRIES: usize = 8;

/// Longer than the leader waits for an unreachable member that is taking a backup.
const LONG_OUTAGE: Micros = 33 * SECOND;

/// Draws faults until a deadline.
pub struct FaultGenerator {
    random: Random,
    until: Micros,
    /// Maximum interval between two faults.
    gap: Micros,
    /// When the next faults are due.
    faults: Vec<Micros>,
    jump: Option<Micros>,
    change: Option<Micros>,
    /// When the next in-place restore, undo or confirmation is due. These have their own generator
    /// so that they do not alter the other schedules.
    restore: Option<Micros>,
    restores: Random,
    may_be_async: bool,
    /// Faults are rare, and the first one takes down a member during a long operation. The timeout
    /// for that member expires only if the leader does not change.
    is_calm: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Fault(usize),
    Jump,
    Change,
    Restore,
}

impl FaultGenerator {
    /// Creates a generator for the period of `length` that starts at `now`.
    pub fn new(seed: u64, setup: &Setup, now: Micros, length: Micros) -> FaultGenerator {
        let mut random = Random::new(seed ^ 0xFA17);
        let first = now + random.between(100 * MS, 2 * SECOND);
        let mut restores = Random::new(seed ^ 0x4E57);
        let restore = restores.chance(120);
        let restore = restore.then(|| now + restores.between(SECOND, 20 * SECOND));
        FaultGenerator {
            restore,
            restores,
            until: now + length,
            gap: random.between(2 * SECOND, 9 * SECOND),
            faults: vec![first],
            jump: setup.kind.jumps.then_some(first),
            change: setup.changes.then_some(first + SECOND),
            may_be_async: setup.may_be_async,
            is_calm: Random::new(seed ^ 0xCA13).chance(30),
            random,
        }
    }

    /// Draws the background conditions.
    pub fn plan(&mut self) -> BackgroundConditions {
        BackgroundConditions {
            apply_lag: [0, 100, 500][self.random.index(3)],
            damage: 20,
            writes: if self.random.chance(150) { 2000 } else { 150 },
            has_reliable_probes: false,
        }
    }

    fn due(&self) -> Option<(Micros, Due)> {
        let faults = self.faults.iter().enumerate();
        let faults = faults.map(|(index, at)| (*at, Due::Fault(index)));
        let jump = self.jump.map(|at| (at, Due::Jump));
        let change = self.change.map(|at| (at, Due::Change));
        let restore = self.restore.map(|at| (at, Due::Restore));
        let due = faults.chain(jump).chain(change).chain(restore).min();
        due.filter(|(at, _)| *at < self.until)
    }

    /// Returns when the next fault is due, or `None` if there are no more.
    pub fn next_at(&self) -> Option<Micros> {
        self.due().map(|(at, _)| at)
    }

    /// Injects the faults that are due and returns them.
    pub fn inject_due(&mut self, world: &mut World) -> Vec<Fault> {
        let Some((now, due)) = self.due() else {
            return Vec::new();
        };
        let mut injected = Vec::new();
        let is_first = world.history.faults == 0;
        for _ in 0..TRIES {
            let drawn = match due {
                Due::Fault(_) if self.is_calm && is_first => self.loss_during_backup(world),
                Due::Fault(_) => self.fault(world),
                Due::Jump => vec![self.jump(world)],
                Due::Change => vec![self.setting(world)],
                Due::Restore => vec![self.restore_operation(world)],
            };
            for fault in drawn {
                if world.inject_fault(&fault) {
                    let names = world.names.clone();
                    world.trace_world(|| format!("injected `{}`", fault_text(&fault, &names)));
                    injected.push(fault);
                }
            }
            if !injected.is_empty() {
                break;
            }
        }
        match due {
            Due::Fault(index) => {
                world.history.faults += u32::from(!injected.is_empty());
                if self.is_calm {
                    self.faults[index] = now + self.random.between(12 * SECOND, 14 * SECOND);
                    return injected;
                }
                let pause = if self.random.chance(150) {
                    self.random.between(10 * MS, 300 * MS)
                } else {
                    self.random.between(300 * MS, self.gap)
                };
                self.faults[index] = now + pause;
                // Add a fault while the request or preset change is in progress.
                let is_asked = |fault: &Fault| {
                    matches!(fault.kind, FaultKind::Asked(_) | FaultKind::PresetSet(_))
                };
                if injected.iter().any(is_asked) {
                    self.faults
                        .push(now + self.random.between(5 * MS, 900 * MS));
                }
            }
            Due::Jump => self.jump = Some(now + self.random.between(20 * MS, 2500 * MS)),
            Due::Change => self.change = Some(now + self.random.between(300 * MS, 9 * SECOND)),
            Due::Restore => {
                self.restore = Some(now + self.restores.between(500 * MS, 12 * SECOND));
            }
        }
        injected
    }

    /// Picks a node, usually the primary or the leader.
    fn victim(&mut self, world: &World) -> usize {
        let any = self.random.index(world.nodes.len());
        match self.random.below(100) {
            0..55 => world.open_primary().unwrap_or(any),
            55..75 => world.ready_leader().unwrap_or(any),
            _ => any,
        }
    }

    fn duration(&mut self) -> Micros {
        if self.random.chance(400) {
            self.random.between(50 * MS, 1500 * MS)
        } else {
            self.random.between(1500 * MS, 9 * SECOND)
        }
    }

    fn fault(&mut self, world: &World) -> Vec<Fault> {
        let node = self.victim(world);
        let length = self.duration();
        let (kind, lasts) = match self.random.below(100) {
            // Occasionally outlast the timeout for the member's running operation.
            0..17 if self.random.chance(30) => (FaultKind::HostLost(node), LONG_OUTAGE),
            0..17 => (FaultKind::HostLost(node), length),
            17..30 => (FaultKind::DaemonKilled(node), length / 2),
            30..36 => {
                let steps = self.random.below(12) as u32;
                // Kill PostgreSQL so that the daemon has steps to run.
                let kinds = [
                    FaultKind::DiesAfterSteps(node, steps),
                    FaultKind::PostgresKilled(node),
                ];
                return kinds.map(|kind| Fault { kind, lasts: None }).to_vec();
            }
            36..45 => return permanent(FaultKind::PostgresKilled(node)),
            45..51 => (FaultKind::DaemonFrozen(node), length),
            51..57 => (FaultKind::HostFrozen(node), length),
            57..72 => (self.cut(world, node), length),
            72..76 => {
                let slowest = self.random.between(20 * MS, 1500 * MS);
                (
                    FaultKind::SlowNetwork(slowest, self.random.below(300)),
                    length,
                )
            }
            76..79 => {
                let lasts = self.random.between(SECOND, 16 * SECOND);
                (FaultKind::PostgresWedged(node), lasts)
            }
            79..82 => {
                let lasts = self.random.between(SECOND, 12 * SECOND);
                (FaultKind::StorageStuck(node), lasts)
            }
            82 => return permanent(FaultKind::ForeignStart(node)),
            83 => {
                let lost = |node| Fault {
                    kind: FaultKind::HostLost(node),
                    lasts: Some(self.duration()),
                };
                return (0..world.nodes.len()).map(lost).collect();
            }
            84..92 => return vec![self.request(world, node)],
            92..98 => return self.routine_operation(world, node),
            _ => return self.replacement(world, node),
        };
        let lasts = Some(lasts);
        vec![Fault { kind, lasts }]
    }

    fn cut(&mut self, world: &World, node: usize) -> FaultKind {
        let count = world.nodes.len();
        match self.random.below(5) {
            0 | 1 => FaultKind::CutOff(node),
            2 if self.random.chance(500) => FaultKind::InboundCut(node),
            2 => FaultKind::OutboundCut(node),
            3 => {
                let other = (node + 1 + self.random.index(count - 1)) % count;
                if self.random.chance(600) {
                    FaultKind::LinkCut(node, other)
                } else {
                    FaultKind::OneWayCut(node, other)
                }
            }
            _ => FaultKind::Split((0..count).map(|_| self.random.below(2) as u8).collect()),
        }
    }

    /// Draws an operator request.
    fn request(&mut self, world: &World, member: usize) -> Fault {
        let name = world.names[member].clone();
        let kind = match self.random.below(14) {
            0..3 => FaultKind::Asked(RequestKind::Switchover { to: None }),
            3..6 => {
                let to = self.random.index(world.names.len());
                let to = Some(world.names[to].clone());
                FaultKind::Asked(RequestKind::Switchover { to })
            }
            6 => FaultKind::Asked(RequestKind::Failover { to: name }),
            7 | 8 => FaultKind::Asked(RequestKind::Restart { member: name }),
            9 => FaultKind::Asked(RequestKind::Reload { member: name }),
            10 => FaultKind::Asked(RequestKind::Reinit {
                member: name,
                from_backup: false,
                from_primary: false,
                force: false,
            }),
            11 => FaultKind::PresetSet(match world.log.newest().settings.preset {
                Preset::Fast => Preset::Lan,
                Preset::Lan | Preset::Wan => Preset::Fast,
            }),
            12 => FaultKind::RequestCancelled,
            _ => {
                let lasts = Some(self.duration());
                let kind = FaultKind::Paused;
                return Fault { kind, lasts };
            }
        };
        Fault { kind, lasts: None }
    }

    /// Begins an in-place restore, or undoes or confirms the open one.
    fn restore_operation(&mut self, world: &World) -> Fault {
        let restore = world.log.newest().restore.as_ref();
        let kind = match restore.is_some_and(|restore| restore.is_open()) {
            false => FaultKind::RestoreAsked(self.restores.index(world.names.len())),
            true if self.restores.chance(600) => FaultKind::RestoreUndone,
            true => FaultKind::RestoreConfirmed,
        };
        Fault { kind, lasts: None }
    }

    /// A standby takes a snapshot or backup and then stays down past the timeout.
    fn loss_during_backup(&mut self, world: &World) -> Vec<Fault> {
        let primary = world.open_primary().unwrap_or_default();
        // Node 1 has the repository.
        let node = if primary == 1 { 0 } else { 1 };
        let lost = Fault {
            kind: FaultKind::HostLost(node),
            lasts: Some(LONG_OUTAGE),
        };
        [permanent(FaultKind::SnapshotAsked(node)), vec![lost]].concat()
    }

    /// Draws a routine operation.
    fn routine_operation(&mut self, world: &World, node: usize) -> Vec<Fault> {
        let delay = self.random.between(SECOND, 12 * SECOND);
        let kind = match self.random.below(10) {
            0 => FaultKind::Asked(RequestKind::RestartPending),
            1 | 2 => FaultKind::ParameterSet(
                ["64MB", "128MB", INVALID_VALUE][self.random.index(3)].to_owned(),
            ),
            3 => {
                let to = world.names[self.random.index(world.names.len())].clone();
                FaultKind::SwitchoverAt(delay, self.random.chance(500).then_some(to))
            }
            4 => FaultKind::RestartAt(delay, node, self.random.chance(500)),
            5 | 6 => {
                let lasts = Some(delay);
                let kind = FaultKind::Maintained(self.random.index(world.nodes.len()));
                return vec![Fault { kind, lasts }];
            }
            7 => {
                let taken = permanent(FaultKind::SnapshotAsked(node));
                let lost = Fault {
                    kind: FaultKind::HostLost(node),
                    lasts: Some(LONG_OUTAGE),
                };
                let is_lost = self.random.chance(100);
                return taken.into_iter().chain(is_lost.then_some(lost)).collect();
            }
            8 => FaultKind::Unscheduled,
            _ => FaultKind::WaitCancelled(node),
        };
        permanent(kind)
    }

    /// A standby's host returns with empty disks.
    fn replacement(&mut self, world: &World, node: usize) -> Vec<Fault> {
        let state = world.log.newest();
        let is_holder = state
            .latest_epoch
            .as_ref()
            .is_some_and(|epoch_state| epoch_state.holder == world.names[node]);
        let is_well = state
            .granted()
            .is_some_and(|epoch_state| epoch_state.is_activated);
        let is_open = state
            .members
            .values()
            .any(|member| member.joining.is_some());
        // Wiping a second member before the first is replaced would lose the quorum.
        let others_up = (0..world.nodes.len())
            .all(|other| world.is_responsive(other) && !world.nodes[other].raft.is_wiped);
        if is_holder || !is_well || is_open || !others_up || world.ready_leader() == Some(node) {
            return Vec::new();
        }
        let wiped = Fault {
            kind: FaultKind::Wiped(node),
            lasts: Some(self.random.between(500 * MS, 3 * SECOND)),
        };
        let comes_back = match self.random.below(3) {
            0 => FaultKind::Removed(node),
            _ => FaultKind::Replaced(node),
        };
        [vec![wiped], permanent(comes_back)].concat()
    }

    fn jump(&mut self, world: &World) -> Fault {
        let node = self.victim(world);
        let what = match self.random.below(10) {
            0..3 => ClockFault::Rate(self.random.between(500_000, 2_000_000)),
            3..6 => ClockFault::Jump(self.distance()),
            _ => ClockFault::Jump(-self.distance()),
        };
        let target = match self.random.below(10) {
            0..5 => ClockTarget::Both,
            5..7 => ClockTarget::Daemon,
            _ => ClockTarget::Guard,
        };
        let what = FaultKind::Clock(node, what, target);
        Fault {
            kind: what,
            lasts: None,
        }
    }

    /// Draws a clock jump, from less than a lease to a long suspend.
    fn distance(&mut self) -> i64 {
        let max = [500 * MS, 4 * SECOND, 30 * SECOND, 3600 * SECOND];
        let max = max[self.random.index(4)];
        self.random.between(10 * MS, max) as i64
    }

    /// Draws a change to the durability settings.
    fn setting(&mut self, world: &World) -> Fault {
        let node = self.random.index(world.names.len());
        let setting = match self.random.below(12) {
            0..3 => Setting::K(1 + self.random.below(2) as u32),
            3..6 => match world.log.newest().settings.mode {
                Mode::Strict => Setting::Mode(Mode::Sync),
                Mode::Sync | Mode::Async => Setting::Mode(Mode::Strict),
            },
            6 | 7 if self.may_be_async => Setting::Mode(Mode::Async),
            6..8 => Setting::KMin(1 + self.random.below(2) as u32),
            8 => {
                let zone = ["east", "west", "north"][self.random.index(3)];
                let zone = self.random.chance(700).then(|| zone.to_owned());
                Setting::Zone(node, zone)
            }
            9 => Setting::NoSync(node, self.random.chance(500)),
            10 => Setting::SyncPriority(node, self.random.below(3) as u32),
            _ => Setting::Back,
        };
        let what = FaultKind::Changed(setting);
        Fault {
            kind: what,
            lasts: None,
        }
    }
}

fn permanent(what: FaultKind) -> Vec<Fault> {
    vec![Fault {
        kind: what,
        lasts: None,
    }]
}
