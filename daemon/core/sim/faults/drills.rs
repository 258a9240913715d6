//! Failover drills: the runner on the primary, its faults, and drills that meet a real fault.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use cluster_core::features::drills::commands::DrillCommand;
use cluster_core::features::drills::leader::{failed_checks, plan};
use cluster_core::features::drills::state::{
    Drill, DrillFault, DrillKind, DrillOutcome, DrillRequest, DrillResult, FAULT_LEASES,
};
use cluster_core::{ClusterView, Command, Epoch, EventKind, RecoverySetting, SettingsChange};

use crate::faults::{Fault, FaultKind};
use crate::runner::deadlines::for_each_seed;
use crate::world::World;
use crate::world::network::{MS, Message, Micros, SECOND};

/// The drill that a daemon process runs.
#[derive(Clone, Copy, Debug)]
pub struct RunningDrill {
    index: u64,
    fault: DrillFault,
    epoch: Epoch,
    until: Micros,
    /// When the daemon next checks whether the cluster has recovered.
    next_check: Micros,
}

impl World {
    /// Whether the daemon of `node` applies this fault now.
    pub fn has_drill_fault(&self, node: usize, fault: DrillFault) -> bool {
        self.nodes[node].daemon.drill.is_some_and(|drill| {
            drill.fault == fault
                && self.now < drill.until
                && self.is_responsive(node)
                && self.state_of(node).epoch() == drill.epoch
        })
    }

    /// The daemon's drill task: injects the fault, and reports once the cluster has recovered.
    pub fn advance_drill(&mut self, node: usize) {
        if self.injected_drills.is_none() {
            return;
        }
        let state = Rc::clone(self.state_of(node));
        let (me, start) = (self.names[node].clone(), self.nodes[node].start.to_string());
        let assigned = state.drills.running.as_ref().filter(|drill| {
            let runner = drill.runner.as_ref();
            runner.is_some_and(|runner| runner.member == me && runner.daemon_start == start)
        });
        let Some(drill) = assigned else {
            self.nodes[node].daemon.drill = None;
            return;
        };
        let known = self.nodes[node].daemon.drill;
        let Some(mut running) = known.filter(|known| known.index == drill.index) else {
            self.inject_drill(node, drill);
            return;
        };
        if self.now < running.next_check {
            return;
        }
        running.next_check = self.now + SECOND;
        self.nodes[node].daemon.drill = Some(running);
        if let Some(leader) = self.nodes[node].raft.leader
            && self.is_ready_for_drill()
        {
            let result = DrillResult {
                outcome: DrillOutcome::Passed,
                ..DrillResult::failed("recovered")
            };
            let command = Box::new(Command::Drill(Box::new(DrillCommand::End {
                drill: drill.index,
                member: me,
                result,
            })));
            self.send(node, leader, Message::Submit { command });
        }
    }

    fn inject_drill(&mut self, node: usize, drill: &Drill) {
        let injected = self.injected_drills.as_mut().expect("drills are enabled");
        if !injected.insert(drill.index) {
            self.violated("the fault of a drill was injected twice");
        }
        let fault = drill.request.fault.expect("a failover drill");
        let lasts = self.times_of(node).lease * FAULT_LEASES;
        let until = self.now + lasts.as_micros() as Micros;
        self.nodes[node].daemon.drill = Some(RunningDrill {
            index: drill.index,
            fault,
            epoch: drill.epoch,
            until,
            next_check: until,
        });
        if fault == DrillFault::KillPostgres {
            let kind = FaultKind::PostgresKilled(node);
            self.inject_fault(&Fault { kind, lasts: None });
        }
    }

    fn ask_leader<T>(&self, query: impl FnOnce(&ClusterView) -> T) -> Option<T> {
        let leader = self.ready_leader()?;
        let (host, no_requests) = (&self.nodes[leader], BTreeMap::new());
        Some(query(&ClusterView::settled(
            host.id,
            self.state_of(leader),
            &host.leader_state.reports,
            &self.log.voters,
            &no_requests,
        )))
    }

    fn is_ready_for_drill(&self) -> bool {
        self.ask_leader(failed_checks) == Some(None)
    }

    fn enable_drills(&mut self) {
        self.plan.has_reliable_probes = true;
        self.injected_drills = Some(BTreeSet::new());
        self.within(60 * SECOND, "doctor is clean", World::is_ready_for_drill);
    }

    fn begin_drill(&mut self, fault: DrillFault) {
        self.enable_drills();
        let request = DrillRequest {
            kind: DrillKind::Failover,
            fault: Some(fault),
            accepts_data_loss: false,
            by: "operator".to_owned(),
            reason: String::new(),
            due_unix_ms: None,
        };
        let begin = self.ask_leader(|view| plan(view, &request));
        let begin = begin.expect("a leader").expect("the drill can start");
        assert!(self.operator(Command::Drill(Box::new(begin))));
        self.within(5 * SECOND, "the drill begins", |world| {
            !world.log.newest().drills.is_empty()
        });
    }

    fn await_drill_result(&mut self) -> Option<Drill> {
        self.within(200 * SECOND, "the drill ends", |world| {
            !world.log.newest().drills.ended.is_empty()
        });
        self.log.newest().drills.ended.last().cloned()
    }
}

#[test]
fn the_cluster_detects_every_fault_and_recovers() {
    for fault in DrillFault::ALL {
        for_each_seed(3, |world, _, _| {
            world.begin_drill(fault);
            let Some(drill) = world.await_drill_result() else {
                return;
            };
            assert_eq!(drill.outcome(), Some(DrillOutcome::Passed), "{drill:?}");
            if fault != DrillFault::DropReplication {
                assert_eq!(drill.caused_epoch, Some(drill.epoch.next()), "{drill:?}");
            }
            let state = Rc::clone(world.log.newest());
            let history = state.history.iter();
            for grant in history.filter(|entry| entry.what == EventKind::Granted) {
                assert_eq!(grant.drill().is_some(), grant.epoch == drill.epoch.next());
            }
            world.must_heal();
        });
    }
}

#[test]
fn a_drill_ends_and_loses_nothing_whatever_fails_meanwhile() {
    for real in [
        FaultKind::HostLost,
        FaultKind::DaemonKilled,
        FaultKind::CutOff,
    ] {
        for fault in DrillFault::ALL {
            for_each_seed(3, |world, _, _| {
                world.begin_drill(fault);
                let (victim, delay) = (world.random.index(3), world.random.between(MS, 4 * SECOND));
                world.run_until(world.now + delay);
                world.inject_fault(&Fault {
                    kind: real(victim),
                    lasts: Some(6 * SECOND),
                });
                world.await_drill_result();
                world.must_heal();
            });
        }
    }
}

#[test]
fn a_drill_fails_if_its_runner_never_returns() {
    for_each_seed(3, |world, primary, _| {
        world.begin_drill(DrillFault::StopRenewals);
        world.inject(FaultKind::HostLost(primary));
        let outcome = world.await_drill_result().and_then(|drill| drill.outcome());
        assert_eq!(outcome, Some(DrillOutcome::Failed));
    });
}

#[test]
fn a_scheduled_drill_runs_once_although_the_leader_changes() {
    for_each_seed(3, |world, _, _| {
        world.enable_drills();
        let schedule = "daily 00:02".parse().expect("a schedule");
        assert!(world.change_settings(SettingsChange {
            recovery: vec![RecoverySetting::FailoverDrillSchedule(schedule)],
            ..SettingsChange::default()
        }));
        world.within(130 * SECOND, "the drill begins", |world| {
            !world.log.newest().drills.is_empty()
        });
        if let Some(leader) = world.ready_leader() {
            world.inject_fault(&Fault {
                kind: FaultKind::DaemonKilled(leader),
                lasts: Some(2 * SECOND),
            });
        }
        world.await_drill_result();
        world.throughout(20 * SECOND, "there is one drill", |world| {
            world.log.newest().drills.all().count() == 1
        });
        world.must_heal();
    });
}
