//! Faults and operator actions, and their injection. They come from the random generator or from a
//! transcript, and all of them are repaired at the end of a schedule.

use cluster_core::change::Command;
use cluster_core::model::lease::Preset;
use cluster_core::model::schedule::Work;
use cluster_core::model::{MemberName, RequestId, RequestKind, RequestOutcome};

use crate::changes::Setting;
use crate::clocks::{Break, Whose};
use crate::network::{MS, Micros, SECOND};
use crate::postgres::{Postgres, Process};
use crate::world::{Event, World};

/// Background conditions of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Probability that applying the log lags in a turn, per mille.
    pub apply_lag: u64,
    /// Observing PostgreSQL never fails.
    pub is_clear_sighted: bool,
    /// Probability that a data directory is unusable after a reboot, per mille.
    pub damage: u64,
    /// Upper bound of client writes per tick, in units of 8 bytes.
    pub writes: u64,
}

/// The conditions before and after the faults.
pub const CALM: Plan = Plan {
    apply_lag: 0,
    is_clear_sighted: false,
    damage: 0,
    writes: 100,
};

/// A fault or operator action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub what: What,
    /// Time until the fault is repaired, or `None` if it is permanent.
    pub lasts: Option<Micros>,
}

/// The kind of a fault. Members are identified by node index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    HostLost(usize),
    HostFrozen(usize),
    DaemonKilled(usize),
    DaemonFrozen(usize),
    /// The daemon crashes after this many action steps.
    DiesAfterSteps(usize, u32),
    PostgresKilled(usize),
    /// PostgreSQL stops responding.
    PostgresWedged(usize),
    StorageStuck(usize),
    /// An operator runs `pg_ctl start`.
    ForeignStart(usize),
    /// The host returns with empty disks.
    Wiped(usize),
    CutOff(usize),
    /// All incoming links are cut.
    Deaf(usize),
    /// All outgoing links are cut.
    Mute(usize),
    LinkCut(usize, usize),
    /// Only the link from the first member to the second is cut.
    OneWayCut(usize, usize),
    /// A partition, given as the group of each member.
    Split(Vec<u8>),
    /// The maximum delay, and the message loss per mille.
    SlowNetwork(Micros, u64),
    Clock(usize, Break, Whose),
    Asked(RequestKind),
    CalledOff,
    Paused,
    Replaced(usize),
    /// An operator removes a member, which later joins as a new one.
    Removed(usize),
    PresetSet(Preset),
    Changed(Setting),
    /// The member is put into maintenance.
    Maintained(usize),
    /// A scheduled switchover: delay and target.
    SwitchoverAt(Micros, Option<MemberName>),
    /// A scheduled restart: delay, member, and whether it must be the primary or a replica.
    RestartAt(Micros, usize, bool),
    Unscheduled,
    SnapshotAsked(usize),
    ParameterSet(String),
    /// A client cancels a commit that is waiting for standbys.
    WaitCancelled(usize),
    /// An in-place restore, with the copy prepared by this member.
    RestoreAsked(usize),
    RestoreUndone,
    RestoreConfirmed,
}

impl What {
    /// Whether this is an operator command, which needs a leader.
    fn is_of_operators(&self) -> bool {
        match self {
            What::HostLost(_)
            | What::HostFrozen(_)
            | What::DaemonKilled(_)
            | What::DaemonFrozen(_)
            | What::DiesAfterSteps(..)
            | What::PostgresKilled(_)
            | What::PostgresWedged(_)
            | What::StorageStuck(_)
            | What::ForeignStart(_)
            | What::Wiped(_)
            | What::CutOff(_)
            | What::Deaf(_)
            | What::Mute(_)
            | What::LinkCut(..)
            | What::OneWayCut(..)
            | What::Split(_)
            | What::SlowNetwork(..)
            | What::Clock(..)
            | What::WaitCancelled(_) => false,
            What::Asked(_)
            | What::CalledOff
            | What::Paused
            | What::Replaced(_)
            | What::Removed(_)
            | What::PresetSet(_)
            | What::Changed(_)
            | What::Maintained(_)
            | What::SwitchoverAt(..)
            | What::RestartAt(..)
            | What::Unscheduled
            | What::SnapshotAsked(_)
            | What::ParameterSet(_)
            | What::RestoreAsked(_)
            | What::RestoreUndone
            | What::RestoreConfirmed => true,
        }
    }
}

impl World {
    /// Injects a fault. Returns false, with no effect, if the fault does not apply.
    pub fn strike(&mut self, fault: &Fault) -> bool {
        let lasts = fault.lasts;
        if fault.what.is_of_operators() && self.ready_leader().is_none() {
            return false;
        }
        match &fault.what {
            What::HostLost(node) => self.lose_host(*node, lasts),
            What::HostFrozen(node) => self.freeze(*node, true, lasts),
            What::DaemonKilled(node) => self.lose_daemon(*node, lasts),
            What::DaemonFrozen(node) => self.freeze(*node, false, lasts),
            What::DiesAfterSteps(node, steps) => {
                self.coverage.count("fault", "dies between steps");
                self.nodes[*node].dies_after_steps = Some(*steps);
                true
            }
            What::PostgresKilled(node) => self.lose_postgres(*node),
            What::PostgresWedged(node) => self.wedge(*node, lasts),
            What::StorageStuck(node) => self.stick_storage(*node, lasts),
            What::ForeignStart(node) => self.foreign_start(*node),
            What::Wiped(node) => self.wipe(*node, lasts),
            What::CutOff(_)
            | What::Deaf(_)
            | What::Mute(_)
            | What::LinkCut(..)
            | What::OneWayCut(..)
            | What::Split(_)
            | What::SlowNetwork(..) => self.harm_network(&fault.what, lasts),
            What::Clock(node, clock_fault, target) => {
                self.break_clocks(*node, *clock_fault, *target)
            }
            What::Asked(kind) => self.ask(kind.clone()),
            What::CalledOff => self.call_off(),
            What::Paused => {
                self.coverage.count("fault", "paused");
                let by = "operator".to_owned();
                self.cure(lasts, Event::Resume);
                self.operator(Command::Pause { by })
            }
            What::Replaced(node) => self.replace(*node),
            What::Removed(node) => self.remove(*node),
            What::PresetSet(preset) => {
                self.coverage.count("fault", "preset changed");
                self.operator(Command::SetPreset { preset: *preset })
            }
            What::Changed(setting) => self.change(setting),
            What::Maintained(node) => self.maintain(*node, lasts.unwrap_or(SECOND)),
            What::SwitchoverAt(delay, to) => {
                let (from, to) = (None, to.clone());
                self.schedule(*delay, Work::Switchover { from, to })
            }
            What::RestartAt(delay, node, is_primary) => {
                let work = World::restart_if(self.names[*node].clone(), *is_primary);
                self.schedule(*delay, work)
            }
            What::Unscheduled => self.unschedule(),
            What::SnapshotAsked(node) => self.take_snapshot(*node),
            What::ParameterSet(value) => self.set_parameter(value),
            What::WaitCancelled(node) => self.cancel_wait(*node),
            What::RestoreAsked(node) => self.ask_restore(*node),
            What::RestoreUndone => self.undo_restore(),
            What::RestoreConfirmed => self.confirm_restore(),
        }
    }

    fn cure(&mut self, lasts: Option<Micros>, event: Event) {
        if let Some(lasts) = lasts {
            self.after(lasts, event);
        }
    }

    /// Repairs all faults.
    pub fn end_faults(&mut self) {
        self.say_world(|| "the faults end".to_owned());
        self.plan = CALM;
        self.network.heal();
        self.mend_clocks();
        for node in 0..self.nodes.len() {
            self.nodes[node].dies_after_steps = None;
            self.nodes[node].storage_stuck = None;
            self.nodes[node].postgres.wedged_since = None;
            let postgres = &mut self.nodes[node].postgres;
            let kept = postgres.aside.as_mut().map(|(_, unusable)| unusable);
            for unusable in kept.into_iter().chain([&mut postgres.unusable]) {
                if *unusable == Some(false) {
                    *unusable = None;
                }
            }
            self.thaw(node, true);
            self.thaw(node, false);
            self.start_host(node);
            self.start_daemon(node);
        }
    }

    fn lose_host(&mut self, node: usize, lasts: Option<Micros>) -> bool {
        if !self.nodes[node].host_up {
            return false;
        }
        self.coverage.count("fault", "host lost");
        self.crash_host(node);
        self.cure(lasts, Event::StartHost { node });
        true
    }

    fn lose_daemon(&mut self, node: usize, lasts: Option<Micros>) -> bool {
        if !self.nodes[node].host_up || !self.nodes[node].daemon_up {
            return false;
        }
        self.coverage.count("fault", "daemon killed");
        self.crash_daemon(node);
        self.cure(lasts, Event::StartDaemon { node });
        true
    }

    fn lose_postgres(&mut self, node: usize) -> bool {
        if !self.nodes[node].host_up || !self.nodes[node].postgres.runs() {
            return false;
        }
        self.coverage.count("fault", "PostgreSQL killed");
        self.say(node, || "PostgreSQL dies".to_owned());
        self.nodes[node].postgres.vanish();
        self.nodes[node].mind.is_dirty = true;
        true
    }

    fn freeze(&mut self, node: usize, is_host: bool, lasts: Option<Micros>) -> bool {
        let host = &mut self.nodes[node];
        if !host.host_up || host.host_frozen || host.daemon_frozen {
            return false;
        }
        if is_host {
            host.host_frozen = true;
            self.coverage.count("fault", "host frozen");
            self.say(node, || "host freezes".to_owned());
        } else {
            host.daemon_frozen = true;
            self.coverage.count("fault", "daemon frozen");
            self.say(node, || "clusterd freezes".to_owned());
        }
        let host = is_host;
        self.cure(lasts, Event::Thaw { node, host });
        true
    }

    fn harm_network(&mut self, kind: &What, lasts: Option<Micros>) -> bool {
        let count = self.nodes.len();
        let network = &mut self.network;
        let name = match kind {
            What::CutOff(node) => {
                let groups: Vec<u8> = (0..count).map(|other| u8::from(other == *node)).collect();
                network.split(&groups);
                "member cut off"
            }
            What::Deaf(node) => {
                (0..count).for_each(|other| network.set(other, *node, false));
                "one way cut"
            }
            What::Mute(node) => {
                (0..count).for_each(|other| network.set(*node, other, false));
                "one way cut"
            }
            What::LinkCut(node, other) => {
                network.set(*node, *other, false);
                network.set(*other, *node, false);
                "one link cut"
            }
            What::OneWayCut(node, other) => {
                network.set(*node, *other, false);
                "one link cut"
            }
            What::Split(groups) => {
                network.split(groups);
                "network split"
            }
            What::SlowNetwork(slowest, loss) => {
                (network.slowest, network.loss) = (*slowest, *loss);
                "slow network"
            }
            _ => return false,
        };
        self.coverage.count("fault", name);
        self.cure(lasts, Event::HealNetwork);
        true
    }

    fn wedge(&mut self, node: usize, lasts: Option<Micros>) -> bool {
        let now = self.now;
        let postgres = &mut self.nodes[node].postgres;
        if !postgres.runs() || postgres.wedged_since.is_some() {
            return false;
        }
        postgres.wedged_since = Some(now);
        self.coverage.count("fault", "PostgreSQL wedged");
        self.say(node, || "PostgreSQL stops responding".to_owned());
        self.cure(lasts, Event::Unwedge { node });
        true
    }

    fn stick_storage(&mut self, node: usize, lasts: Option<Micros>) -> bool {
        self.coverage.count("fault", "storage stuck");
        self.nodes[node].storage_stuck = Some(self.now);
        self.say(node, || "storage blocks writes".to_owned());
        self.cure(lasts, Event::StorageWorks { node });
        true
    }

    fn foreign_start(&mut self, node: usize) -> bool {
        let ready = self.now + 100 * MS;
        let host = &mut self.nodes[node];
        let can_start = host.host_up
            && !host.host_frozen
            && host.postgres.set_is_empty()
            && host.durable.marker.is_none()
            && host
                .postgres
                .data
                .as_ref()
                .is_some_and(|data| data.has_signal);
        if can_start {
            host.postgres.start(ready);
            host.postgres.is_foreign = true;
            self.coverage.count("fault", "foreign start");
        }
        can_start
    }

    pub fn new_request(&mut self) -> RequestId {
        self.next_number += 1;
        RequestId(format!("r{}", self.next_number))
    }

    /// Submits an operator request.
    fn ask(&mut self, kind: RequestKind) -> bool {
        self.coverage.count("fault", kind.verb());
        self.may_lower(&kind);
        let (id, by) = (self.new_request(), "operator".to_owned());
        self.operator(Command::Ask { id, kind, by })
    }

    fn call_off(&mut self) -> bool {
        let newest = self.truth.newest();
        let Some(id) = newest.moving_request().map(|request| request.id.clone()) else {
            return false;
        };
        self.coverage.count("fault", "request cancelled");
        let outcome = RequestOutcome::Failed {
            why: "cancelled by operator".to_owned(),
        };
        self.operator(Command::End { id, outcome })
    }

    fn replace(&mut self, node: usize) -> bool {
        self.operator(Command::ReplaceMember {
            member: self.names[node].clone(),
            peer: String::new(),
            by: "operator".to_owned(),
        })
    }

    fn remove(&mut self, node: usize) -> bool {
        let is_removed = self.operator(Command::RemoveMember {
            member: self.names[node].clone(),
            force: true,
            by: "operator".to_owned(),
        });
        if is_removed {
            self.coverage.count("fault", "member removed");
        }
        is_removed
    }

    fn wipe(&mut self, node: usize, lasts: Option<Micros>) -> bool {
        self.coverage.count("fault", "host wiped");
        self.crash_host(node);
        self.say(node, || "returns with empty disks".to_owned());
        let host = &mut self.nodes[node];
        host.raft = crate::raft::RaftNode {
            is_wiped: true,
            ..Default::default()
        };
        host.raft.last_heard = self.now;
        if let Some(real_raft) = &mut self.library {
            real_raft.wipe(node);
        }
        host.durable = Default::default();
        host.postgres = Postgres::empty();
        host.postgres.process = Process::None;
        let downtime = lasts.unwrap_or_else(|| self.random.between(500 * MS, 3 * SECOND));
        self.after(downtime, Event::StartHost { node });
        true
    }
}
