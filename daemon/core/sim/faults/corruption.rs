//! Damaged pages, scrubs and repairs.

use cluster_core::base::durability::Mode;
use cluster_core::features::planned_work::leader::schedules::started;
use cluster_core::features::scrubs::state::{CorruptionPolicy, IntegrityReport, Scrub};
use cluster_core::{
    Command, PostgresStatus, RecoverySetting, Recurrence, RequestId, RequestKind, SettingsChange,
};

use crate::faults::settings::Setting;
use crate::faults::{Fault, FaultKind};
use crate::runner::deadlines::for_each_seed;
use crate::world::World;
use crate::world::network::{MS, Micros, SECOND};

/// One member's scrubs.
#[derive(Clone, Debug, Default)]
pub struct Scrubber {
    report: IntegrityReport,
    /// When the running scrub ends, and the log index at which it began.
    running: Option<(Micros, u64)>,
}

impl World {
    pub fn is_damaged(&self, node: usize) -> bool {
        let data = self.nodes[node].postgres.data.as_ref();
        data.is_some_and(|data| data.is_damaged)
    }

    /// Advances the member's scrub and returns its report.
    pub fn scrub(
        &mut self,
        node: usize,
        postgres: &PostgresStatus,
    ) -> Option<Box<IntegrityReport>> {
        let Scrubber {
            mut report,
            mut running,
        } = self.nodes[node].scrubber.take()?;

        report.set_incarnation(self.nodes[node].durable.incarnation);
        let state = &self.state_of(node).integrity;
        if started(postgres).is_none() {
            running = None;
            report.stop_scrub();
        } else if let Some((_, index)) = running.take_if(|(ends, _)| *ends <= self.now) {
            let found = self.is_damaged(node).then_some("a damaged page");
            report.finish_scrub(
                Scrub {
                    index,
                    ..Scrub::default()
                },
                found,
            );
        } else if running.is_none()
            && report.is_scrub_due(&self.names[node], state, &Recurrence::Off, 0)
        {
            let ends = self.now + self.random.between(200 * MS, 3 * SECOND);
            running = Some((ends, self.nodes[node].raft.applied as u64));
            report.begin_scrub();
        }
        self.nodes[node].scrubber = Some(Scrubber {
            report: report.clone(),
            running,
        });
        Some(Box::new(report))
    }

    pub fn check_repair_source(&mut self, source: usize, request: Option<&RequestId>) {
        let request = request.and_then(|id| self.log.newest().requests.get(id));
        if request.is_some_and(|request| request.is_repair()) && self.is_damaged(source) {
            self.violated("a repair copied damaged data");
        }
    }

    /// Scrubs every member, then damages `nodes`. Only the first of them detects the damage.
    fn corrupt(&mut self, nodes: &[usize], policy: CorruptionPolicy) {
        // A failed observation cancels a switchover.
        self.plan.has_reliable_probes = true;
        for node in &mut self.nodes {
            node.scrubber = Some(Scrubber::default());
        }
        let recovery = vec![RecoverySetting::CorruptionPolicy(policy)];
        assert!(self.change_settings(SettingsChange {
            recovery,
            ..SettingsChange::default()
        }));
        assert!(self.operator(Command::RequestScrub {
            by: "operator".to_owned()
        }));
        self.run_until(self.now + 6 * SECOND);
        for node in nodes {
            self.nodes[*node]
                .postgres
                .data
                .as_mut()
                .expect("data")
                .is_damaged = true;
        }
        self.nodes[nodes[0]]
            .scrubber
            .as_mut()
            .expect("set above")
            .report
            .suspect("a checksum failure");
        self.within(10 * SECOND, "corruption is recorded", |world| {
            !world.log.newest().integrity.corrupt.is_empty()
        });
    }

    fn is_repaired(&self) -> bool {
        self.log.newest().integrity.corrupt.is_empty()
            && !(0..self.nodes.len()).any(|node| self.is_damaged(node))
    }

    fn requests_nothing(&mut self) {
        self.throughout(15 * SECOND, "nothing is requested", |world| {
            world.log.newest().requests.is_empty()
        });
    }
}

#[test]
fn one_intact_copy_repairs_the_others() {
    for (databases, damaged) in [
        (2, &[0][..]),
        (2, &[1]),
        (3, &[1, 0]),
        (3, &[0, 1]),
        (3, &[1, 2]),
    ] {
        for_each_seed(databases, |world, primary, _| {
            let nodes: Vec<_> = damaged
                .iter()
                .map(|offset| (primary + offset) % databases)
                .collect();
            world.corrupt(&nodes, CorruptionPolicy::Repair);
            world.within(150 * SECOND, "every copy is repaired", World::is_repaired);
            world.must_heal();
        });
    }
}

#[test]
fn a_repair_survives_a_fault_at_any_step() {
    for fault in [
        FaultKind::HostLost,
        FaultKind::DaemonKilled,
        FaultKind::PostgresKilled,
        FaultKind::CutOff,
    ] {
        for_each_seed(3, |world, _, _| {
            let (damaged, victim) = (world.random.index(3), world.random.index(3));
            world.corrupt(&[damaged], CorruptionPolicy::Repair);
            let delay = world.random.between(MS, 6 * SECOND);
            world.run_until(world.now + delay);
            world.inject_fault(&Fault {
                kind: fault(victim),
                lasts: Some(6 * SECOND),
            });
            world.within(200 * SECOND, "the copy is repaired", World::is_repaired);
            world.must_heal();
        });
    }
}

#[test]
fn nothing_changes_if_every_copy_is_damaged() {
    for_each_seed(2, |world, primary, standby| {
        world.corrupt(&[standby, primary], CorruptionPolicy::Repair);
        world.requests_nothing();
    });
}

#[test]
fn a_repair_respects_a_pause_and_strict_mode() {
    for obstacle in [
        FaultKind::Paused,
        FaultKind::Changed(Setting::Mode(Mode::Strict)),
    ] {
        for_each_seed(2, |world, _, standby| {
            world.inject(obstacle.clone());
            world.corrupt(&[standby], CorruptionPolicy::Repair);
            world.requests_nothing();
        });
    }
}

#[test]
fn a_corrupt_standby_is_promoted_only_as_a_last_resort() {
    let switchover = |_| FaultKind::Asked(RequestKind::Switchover { to: None });
    type Case = (usize, fn(usize) -> FaultKind, bool);
    let cases: [Case; 5] = [
        (3, FaultKind::HostLost, false),
        (3, FaultKind::PostgresKilled, false),
        (3, switchover, false),
        (2, FaultKind::PostgresKilled, false),
        (2, FaultKind::HostLost, true),
    ];
    for (databases, fault, is_promoted) in cases {
        for_each_seed(databases, |world, primary, standby| {
            world.corrupt(&[standby], CorruptionPolicy::Alert);
            world.requests_nothing();
            let epoch = world.log.newest().epoch();
            world.inject(fault(primary));
            world.within(20 * SECOND, "the expected member is promoted", |world| {
                world.log.newest().epoch() > epoch
                    && world
                        .open_primary()
                        .is_some_and(|new| (new == standby) == is_promoted)
            });
        });
    }
}

#[test]
fn an_intact_standby_is_not_cloned_from_a_corrupt_primary() {
    for_each_seed(2, |world, primary, standby| {
        world.corrupt(&[primary], CorruptionPolicy::Alert);
        world.run_until(world.now + SECOND);
        let member = world.names[standby].clone();
        world.inject(FaultKind::Asked(RequestKind::Reinit {
            member,
            from_backup: false,
            from_primary: false,
            force: false,
        }));
        world.throughout(10 * SECOND, "the standby is intact", |world| {
            !world.is_damaged(standby)
        });
        assert!(world.log.newest().open_requests().is_empty());
    });
}
