//! Liveness under faults that are never repaired, and safety with a rolled-back disk.

use cluster_core::RequestKind;
use cluster_core::base::lease::Preset;

use crate::faults::mutant::Mutant;
use crate::faults::{Fault, FaultKind};
use crate::runner::kinds::Kind;
use crate::world::network::{MS, Micros, SECOND};
use crate::world::postgres::Process;
use crate::world::{Setup, World};

const SEEDS: u64 = 25;
const PRESET: Preset = Preset::Lan;

/// The length of a lease. Losing the primary's host costs at least this.
pub fn lease() -> Micros {
    PRESET.times().lease.as_micros() as Micros
}

/// Runs `check` on healthy clusters in `sync` mode, with the primary and one standby as arguments.
pub fn for_each_seed(databases: usize, check: impl Fn(&mut World, usize, usize)) {
    let setup = Setup {
        kind: Kind::SYNC,
        preset: PRESET,
        databases,
        witnesses: usize::from(databases == 2),
        ..Setup::default()
    };
    for seed in 1..=SEEDS {
        let mut world = World::new(seed, &setup, Mutant::None);
        world.must_become_healthy();
        let offset = world.random.between(MS, SECOND);
        world.run_until(world.now + 8 * SECOND + offset);
        world.trace = Some(Vec::new());
        let primary = world.open_primary().expect("a primary");
        check(&mut world, primary, (primary + 1) % databases);
        let trace = world.trace.unwrap_or_default().join("\n");
        assert!(world.violations.is_empty(), "seed {seed}:\n{trace}");
    }
}

impl World {
    pub fn inject(&mut self, kind: FaultKind) {
        assert!(self.inject_fault(&Fault { kind, lasts: None }) || !self.violations.is_empty());
    }

    pub fn within(&mut self, limit: Micros, expectation: &str, holds: impl Fn(&World) -> bool) {
        let end = self.now + limit;
        while self.violations.is_empty() && !holds(self) {
            self.run_until(self.now + 50 * MS);
            if self.now > end {
                self.violated(&format!("not within {} ms: {expectation}", limit / MS));
            }
        }
    }

    pub fn throughout(
        &mut self,
        duration: Micros,
        expectation: &str,
        holds: impl Fn(&World) -> bool,
    ) {
        let end = self.now + duration;
        while self.violations.is_empty() && self.now < end {
            self.run_until(self.now + 50 * MS);
            if !holds(self) {
                self.violated(&format!("no longer true: {expectation}"));
            }
        }
    }

    pub fn fails_over_within(&mut self, limit: Micros, old: usize) {
        self.within(limit, "another primary commits", |world| {
            let primary = world.open_primary();
            primary.is_some_and(|new| new != old && !world.commits_wait(new))
        });
    }

    pub fn write_unsent_wal(&mut self, primary: usize) {
        let data = self.nodes[primary].postgres.data.as_mut();
        data.expect("data").end.0 += 4000;
    }

    fn restart(&mut self, node: usize) {
        let member = self.names[node].clone();
        self.inject(FaultKind::Asked(RequestKind::Restart { member }));
    }

    /// Both data hosts lose power, and the primary's disk is rolled back by five seconds.
    fn roll_back(&mut self, primary: usize, standby: usize) {
        let host = &self.nodes[primary];
        let (mut data, marks) = (host.postgres.data.clone(), host.flush_marks.clone());
        if let Some(data) = &mut data {
            (data.ended_clean, data.was_in_recovery) = (false, false);
        }
        self.run_until(self.now + 5 * SECOND);
        self.inject(FaultKind::HostLost(primary));
        self.inject(FaultKind::HostLost(standby));
        self.nodes[primary].postgres.data = data;
        self.nodes[primary].flush_marks = marks;
    }
}

#[test]
fn crash_failover_is_no_slower_than_host_loss_failover() {
    for_each_seed(3, |world, primary, _| {
        world.nodes[primary].postgres.startup_takes = 600 * SECOND;
        world.write_unsent_wal(primary);
        world.inject(FaultKind::PostgresKilled(primary));
        world.fails_over_within(lease(), primary);
    });
}

#[test]
fn recovering_grantee_yields_to_standbys_that_return_later() {
    for_each_seed(3, |world, primary, _| {
        world.write_unsent_wal(primary);
        for node in 0..3 {
            world.inject(FaultKind::HostLost(node));
            let seconds = if node == primary { 600 } else { 8 };
            world.nodes[node].postgres.startup_takes = seconds * SECOND;
            world.start_host(node);
        }
        world.fails_over_within(20 * SECOND, primary);
    });
}

#[test]
fn primary_that_cannot_restart_is_failed_over() {
    for databases in [2, 3] {
        for_each_seed(databases, |world, primary, _| {
            world.nodes[primary].postgres.cannot_start = true;
            world.restart(primary);
            world.fails_over_within(15 * SECOND, primary);
        });
    }
}

#[test]
fn failed_starts_back_off_and_resume_after_the_repair() {
    for_each_seed(3, |world, _, standby| {
        world.nodes[standby].postgres.cannot_start = true;
        let before = world.nodes[standby].postgres.starts;
        world.inject(FaultKind::PostgresKilled(standby));
        world.throughout(30 * SECOND, "starts back off", |world| {
            world.nodes[standby].postgres.starts <= before + 10
        });
        world.nodes[standby].postgres.cannot_start = false;
        world.must_heal();
    });
}

#[test]
fn stalled_replacement_does_not_block_later_decisions() {
    for_each_seed(5, |world, primary, standby| {
        let second = (primary + 2) % 5;
        world.inject(FaultKind::HostLost(standby));
        world.run_until(world.now + 2 * lease());
        world.inject(FaultKind::Replaced(standby));
        world.inject(FaultKind::Wiped(second));
        world.run_until(world.now + 2 * lease());
        world.inject(FaultKind::Replaced(second));
        world.within(20 * SECOND, "the second member is replaced", |world| {
            let member = &world.log.newest().members[&world.names[second]];
            member.joining.is_none() && member.node.0 != second as u64 + 1
        });
    });
}

#[test]
fn a_standby_without_its_daemon_does_not_block_failover() {
    for_each_seed(5, |world, primary, standby| {
        world.inject(FaultKind::DaemonKilled(standby));
        world.run_until(world.now + 4 * lease());
        world.inject(FaultKind::HostLost(primary));
        world.fails_over_within(3 * lease(), primary);
    });
}

#[test]
fn pause_restarts_only_a_primary_stopped_by_lease_expiry() {
    for_each_seed(3, |world, primary, standby| {
        let serves = |world: &World| world.open_primary() == Some(primary);
        world.inject(FaultKind::Paused);
        world.run_until(world.now + SECOND);
        world.inject(FaultKind::PostgresKilled(standby));
        world.inject(FaultKind::DaemonKilled(primary));
        world.run_until(world.now + 2 * lease());
        world.start_daemon(primary);
        world.within(15 * SECOND, "the primary resumes", serves);
        world.inject(FaultKind::CutOff(primary));
        world.run_until(world.now + 2 * lease());
        world.network.heal();
        world.within(15 * SECOND, "the primary resumes after a partition", serves);
        world.run_until(world.now + SECOND);
        world.inject(FaultKind::PostgresKilled(primary));
        world.throughout(3 * lease(), "stopped servers stay stopped", |world| {
            let is_stopped =
                |node: usize| matches!(world.nodes[node].postgres.process, Process::None);
            is_stopped(primary) && is_stopped(standby) && world.open_primary().is_none()
        });
        world.restart(primary);
        world.within(15 * SECOND, "a restart starts the primary", serves);
        world.must_heal();
    });
}

#[test]
fn a_rolled_back_primary_is_not_trusted() {
    for_each_seed(2, |world, primary, standby| {
        world.roll_back(primary, standby);
        world.start_host(primary);
        world.throughout(15 * SECOND, "there is no primary", |world| {
            world.open_primary().is_none()
        });
        world.start_host(standby);
        world.fails_over_within(15 * SECOND, primary);
        world.must_heal();
    });
}
