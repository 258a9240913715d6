//! Faults and operator actions, and their injection. They come from the random generator or from a
//! transcript, and all of them are repaired at the end of a schedule.

pub(super) mod corruption;
pub(super) mod drills;
pub(super) mod generator;
mod in_place;
mod limitations;
pub(super) mod mutant;
pub(super) mod operations;
pub(super) mod restores;
pub(super) mod settings;
mod upgrades;
pub(super) mod volumes;

use cluster_core::base::lease::Preset;
use cluster_core::features::planned_work::state::schedule::ScheduledAction;
use cluster_core::{Command, MemberName, RequestId, RequestKind, RequestOutcome};

use crate::faults::settings::Setting;
use crate::world::clocks::{ClockFault, ClockTarget};
use crate::world::network::{MS, Micros, SECOND};
use crate::world::postgres::{Postgres, Process};
use crate::world::{Event, World};

/// Background conditions of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackgroundConditions {
    /// Probability that applying the log lags in a turn, per mille.
    pub apply_lag: u64,
    /// Observing PostgreSQL never fails.
    pub has_reliable_probes: bool,
    /// Probability that a data directory is unusable after a reboot, per mille.
    pub damage: u64,
    /// Upper bound of client writes per tick, in units of 8 bytes.
    pub writes: u64,
}

/// The conditions before and after the faults.
pub const CALM: BackgroundConditions = BackgroundConditions {
    apply_lag: 0,
    has_reliable_probes: false,
    damage: 0,
    writes: 100,
};

/// A fault or operator action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    /// Time until the fault is repaired, or `None` if it is permanent.
    pub lasts: Option<Micros>,
}

/// The kind of a fault. Members are identified by node index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultKind {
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
    InboundCut(usize),
    /// All outgoing links are cut.
    OutboundCut(usize),
    LinkCut(usize, usize),
    /// Only the link from the first member to the second is cut.
    OneWayCut(usize, usize),
    /// A partition, given as the group of each member.
    Split(Vec<u8>),
    /// The maximum delay, and the message loss per mille.
    SlowNetwork(Micros, u64),
    Clock(usize, ClockFault, ClockTarget),
    Asked(RequestKind),
    RequestCancelled,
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

impl FaultKind {
    /// Whether this is an operator command, which needs a leader.
    fn is_operator_command(&self) -> bool {
        match self {
            FaultKind::HostLost(_)
            | FaultKind::HostFrozen(_)
            | FaultKind::DaemonKilled(_)
            | FaultKind::DaemonFrozen(_)
            | FaultKind::DiesAfterSteps(..)
            | FaultKind::PostgresKilled(_)
            | FaultKind::PostgresWedged(_)
            | FaultKind::StorageStuck(_)
            | FaultKind::ForeignStart(_)
            | FaultKind::Wiped(_)
            | FaultKind::CutOff(_)
            | FaultKind::InboundCut(_)
            | FaultKind::OutboundCut(_)
            | FaultKind::LinkCut(..)
            | FaultKind::OneWayCut(..)
            | FaultKind::Split(_)
            | FaultKind::SlowNetwork(..)
            | FaultKind::Clock(..)
            | FaultKind::WaitCancelled(_) => false,
            FaultKind::Asked(_)
            | FaultKind::RequestCancelled
            | FaultKind::Paused
            | FaultKind::Replaced(_)
            | FaultKind::Removed(_)
            | FaultKind::PresetSet(_)
            | FaultKind::Changed(_)
            | FaultKind::Maintained(_)
            | FaultKind::SwitchoverAt(..)
            | FaultKind::RestartAt(..)
            | FaultKind::Unscheduled
            | FaultKind::SnapshotAsked(_)
            | FaultKind::ParameterSet(_)
            | FaultKind::RestoreAsked(_)
            | FaultKind::RestoreUndone
            | FaultKind::RestoreConfirmed => true,
        }
    }
}

impl World {
    /// Injects a fault. Returns false, with no effect, if the fault does not apply.
    pub fn inject_fault(&mut self, fault: &Fault) -> bool {
        let lasts = fault.lasts;
        if fault.kind.is_operator_command() && self.ready_leader().is_none() {
            return false;
        }
        match &fault.kind {
            FaultKind::HostLost(node) => self.lose_host(*node, lasts),
            FaultKind::HostFrozen(node) => self.freeze(*node, true, lasts),
            FaultKind::DaemonKilled(node) => self.lose_daemon(*node, lasts),
            FaultKind::DaemonFrozen(node) => self.freeze(*node, false, lasts),
            FaultKind::DiesAfterSteps(node, steps) => {
                self.coverage.count("fault", "dies between steps");
                self.nodes[*node].dies_after_steps = Some(*steps);
                true
            }
            FaultKind::PostgresKilled(node) => self.lose_postgres(*node),
            FaultKind::PostgresWedged(node) => self.wedge(*node, lasts),
            FaultKind::StorageStuck(node) => self.stick_storage(*node, lasts),
            FaultKind::ForeignStart(node) => self.foreign_start(*node),
            FaultKind::Wiped(node) => self.wipe(*node, lasts),
            FaultKind::CutOff(_)
            | FaultKind::InboundCut(_)
            | FaultKind::OutboundCut(_)
            | FaultKind::LinkCut(..)
            | FaultKind::OneWayCut(..)
            | FaultKind::Split(_)
            | FaultKind::SlowNetwork(..) => self.inject_network_fault(&fault.kind, lasts),
            FaultKind::Clock(node, clock_fault, target) => {
                self.break_clocks(*node, *clock_fault, *target)
            }
            FaultKind::Asked(kind) => self.submit_request(kind.clone()),
            FaultKind::RequestCancelled => self.cancel_request(),
            FaultKind::Paused => {
                self.coverage.count("fault", "paused");
                let by = "operator".to_owned();
                self.schedule_repair(lasts, Event::Resume);
                self.operator(Command::Pause { by })
            }
            FaultKind::Replaced(node) => self.replace(*node),
            FaultKind::Removed(node) => self.remove(*node),
            FaultKind::PresetSet(preset) => {
                self.coverage.count("fault", "preset changed");
                self.operator(Command::SetPreset { preset: *preset })
            }
            FaultKind::Changed(setting) => self.change_setting(setting),
            FaultKind::Maintained(node) => self.maintain(*node, lasts.unwrap_or(SECOND)),
            FaultKind::SwitchoverAt(delay, to) => {
                let (from, to) = (None, to.clone());
                self.schedule(*delay, ScheduledAction::Switchover { from, to })
            }
            FaultKind::RestartAt(delay, node, is_primary) => {
                let work = World::restart_if(self.names[*node].clone(), *is_primary);
                self.schedule(*delay, work)
            }
            FaultKind::Unscheduled => self.unschedule(),
            FaultKind::SnapshotAsked(node) => self.take_snapshot(*node),
            FaultKind::ParameterSet(value) => self.set_parameter(value),
            FaultKind::WaitCancelled(node) => self.cancel_wait(*node),
            FaultKind::RestoreAsked(node) => self.ask_restore(*node),
            FaultKind::RestoreUndone => self.undo_restore(),
            FaultKind::RestoreConfirmed => self.confirm_restore(),
        }
    }

    fn schedule_repair(&mut self, lasts: Option<Micros>, event: Event) {
        if let Some(lasts) = lasts {
            self.after(lasts, event);
        }
    }

    /// Repairs all faults.
    pub fn end_faults(&mut self) {
        self.trace_world(|| "the faults end".to_owned());
        self.plan = CALM;
        self.network.heal();
        self.repair_clocks();
        for node in 0..self.nodes.len() {
            self.nodes[node].dies_after_steps = None;
            self.nodes[node].storage_stuck = None;
            self.nodes[node].postgres.wedged_since = None;
            let postgres = &mut self.nodes[node].postgres;
            let kept = postgres
                .previous_data
                .as_mut()
                .map(|(_, unusable)| unusable);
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
        self.schedule_repair(lasts, Event::StartHost { node });
        true
    }

    fn lose_daemon(&mut self, node: usize, lasts: Option<Micros>) -> bool {
        if !self.nodes[node].host_up || !self.nodes[node].daemon_up {
            return false;
        }
        self.coverage.count("fault", "daemon killed");
        self.crash_daemon(node);
        self.schedule_repair(lasts, Event::StartDaemon { node });
        true
    }

    fn lose_postgres(&mut self, node: usize) -> bool {
        if !self.nodes[node].host_up || !self.nodes[node].postgres.runs() {
            return false;
        }
        self.coverage.count("fault", "PostgreSQL killed");
        self.trace_member(node, || "PostgreSQL dies".to_owned());
        self.nodes[node].postgres.terminate();
        self.nodes[node].daemon.is_dirty = true;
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
            self.trace_member(node, || "host freezes".to_owned());
        } else {
            host.daemon_frozen = true;
            self.coverage.count("fault", "daemon frozen");
            self.trace_member(node, || "clusterd freezes".to_owned());
        }
        let host = is_host;
        self.schedule_repair(lasts, Event::Thaw { node, host });
        true
    }

    fn inject_network_fault(&mut self, kind: &FaultKind, lasts: Option<Micros>) -> bool {
        let count = self.nodes.len();
        let network = &mut self.network;
        let name = match kind {
            FaultKind::CutOff(node) => {
                let groups: Vec<u8> = (0..count).map(|other| u8::from(other == *node)).collect();
                network.split(&groups);
                "member cut off"
            }
            FaultKind::InboundCut(node) => {
                (0..count).for_each(|other| network.set(other, *node, false));
                "one way cut"
            }
            FaultKind::OutboundCut(node) => {
                (0..count).for_each(|other| network.set(*node, other, false));
                "one way cut"
            }
            FaultKind::LinkCut(node, other) => {
                network.set(*node, *other, false);
                network.set(*other, *node, false);
                "one link cut"
            }
            FaultKind::OneWayCut(node, other) => {
                network.set(*node, *other, false);
                "one link cut"
            }
            FaultKind::Split(groups) => {
                network.split(groups);
                "network split"
            }
            FaultKind::SlowNetwork(slowest, loss) => {
                (network.slowest, network.loss) = (*slowest, *loss);
                "slow network"
            }
            _ => return false,
        };
        self.coverage.count("fault", name);
        self.schedule_repair(lasts, Event::HealNetwork);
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
        self.trace_member(node, || "PostgreSQL stops responding".to_owned());
        self.schedule_repair(lasts, Event::Unwedge { node });
        true
    }

    fn stick_storage(&mut self, node: usize, lasts: Option<Micros>) -> bool {
        self.coverage.count("fault", "storage stuck");
        self.nodes[node].storage_stuck = Some(self.now);
        self.trace_member(node, || "storage blocks writes".to_owned());
        self.schedule_repair(lasts, Event::StorageWorks { node });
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
    fn submit_request(&mut self, kind: RequestKind) -> bool {
        self.coverage.count("fault", kind.verb());
        self.may_lower(&kind);
        let (id, by) = (self.new_request(), "operator".to_owned());
        self.operator(Command::Ask { id, kind, by })
    }

    fn cancel_request(&mut self) -> bool {
        let newest = self.log.newest();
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
        self.trace_member(node, || "returns with empty disks".to_owned());
        let host = &mut self.nodes[node];
        host.raft = crate::world::raft::RaftNode {
            is_wiped: true,
            ..Default::default()
        };
        host.raft.last_leader_contact = self.now;
        if let Some(real_raft) = &mut self.real_raft {
            real_raft.wipe(node);
        }
        host.durable = Default::default();
        host.postgres = Postgres::empty();
        host.postgres.process = Process::None;
        self.lose_unarchived_wal(node);
        let downtime = lasts.unwrap_or_else(|| self.random.between(500 * MS, 3 * SECOND));
        self.after(downtime, Event::StartHost { node });
        true
    }
}
