//! Major upgrades and their undo, with a fault in each stage and during random faults.
//!
//! `SIM_SEED` runs and traces one schedule. `SIM_SEEDS` sets how many run.

use cluster_core::cluster::conflicts::{Start, obstacle};
use cluster_core::features::upgrade::commands::UpgradeCommand;
use cluster_core::features::upgrade::leader::{cannot_redo, cannot_undo, plan};
use cluster_core::features::upgrade::state::UpgradeStage;
use cluster_core::features::upgrade::state::UpgradeStage::*;
use cluster_core::{BackupOutcome, Command, RunKind};

use crate::faults::generator::FaultGenerator;
use crate::faults::mutant::Mutant;
use crate::faults::{Fault, FaultKind};
use crate::runner::kinds::{Kind, setup_of};
use crate::world::network::{MS, Micros, SECOND};
use crate::world::random::Random;
use crate::world::upgrade::CONFIGURED_MAJOR;
use crate::world::{Setup, World};

/// The numbers of database members and witnesses.
const SIZES: [(usize, usize); 5] = [(1, 0), (2, 0), (2, 1), (3, 0), (5, 0)];
const KINDS: [Kind; 3] = [Kind::ASYNC, Kind::SYNC, Kind::STRICT];
/// The stages of an open upgrade, in the order of their declaration.
const STAGES: [UpgradeStage; 8] = [
    Checking,
    Stopping,
    Converting,
    Relinking,
    Starting,
    Unconfirmed,
    Undoing,
    Reverting,
];
/// Longer than the leader waits for a member in any stage before the switch.
const LONG_OUTAGE: Micros = 35 * SECOND;
/// More rejected commands in one schedule than races can explain.
const MAX_REJECTED: usize = 30;

impl World {
    fn stage(&self) -> Option<UpgradeStage> {
        self.log.newest().upgrade_stage()
    }

    fn major(&self) -> u32 {
        self.log.newest().upgrades.major.unwrap_or(CONFIGURED_MAJOR)
    }

    fn command_upgrade(&mut self, command: UpgradeCommand) {
        if let Some(upgrade) = &self.log.newest().upgrades.latest {
            self.operator(command.of(&upgrade.id));
        }
    }

    fn begin_upgrade(&mut self, copies: bool) {
        // An upgrade schedules a backup, which no simulated member takes.
        if let Some(run) = self.log.newest().open_run(RunKind::Backup).cloned() {
            let why = "it is not simulated".to_owned();
            self.operator(Command::EndBackup {
                run: run.index,
                member: run.backup_member,
                outcome: BackupOutcome::Failed { why },
            });
        }
        // An operator does not keep repeating a request that the API refuses.
        if obstacle(self.log.newest(), Start::Upgrade, None).is_some() {
            return;
        }
        let (id, to) = (self.new_request(), self.major() + 1);
        if let Some(Ok(spec)) = self.query_leader(|view| plan(view, to, copies, String::new())) {
            self.operator(UpgradeCommand::Begin(spec).of(&id));
        }
    }

    /// Proceeds if the checks have passed and the plan still holds, as the API does.
    fn proceed(&mut self) {
        let is_ready = self.query_leader(|view| {
            let upgrade = view.state.upgrade_in(Checking)?;
            let (spec, unchecked) = (&upgrade.spec, view.state.unchecked_members(upgrade));
            let current = plan(view, spec.to, spec.keeper == spec.source, String::new());
            Some(unchecked.is_empty() && current.as_ref() == Ok(spec))
        });
        if is_ready == Some(Some(true)) {
            self.command_upgrade(UpgradeCommand::Proceed);
        }
    }

    /// Returns false if the API refuses the undo.
    fn undo_upgrade(&mut self, discards_commits: bool) -> bool {
        let is_possible = self.query_leader(cannot_undo) == Some(None);
        if is_possible {
            let cause = "by the operator".to_owned();
            self.command_upgrade(UpgradeCommand::Undo {
                cause,
                discards_commits,
            });
        }
        is_possible
    }

    fn confirm_upgrade(&mut self) {
        self.command_upgrade(UpgradeCommand::Confirm { by: String::new() });
    }

    /// Ends the upgrade after the faults. Half are confirmed, and the rest are undone if possible.
    pub fn end_upgrade(&mut self) {
        let upgrade = self.log.newest().upgrade_in(Unconfirmed);
        if let Some(stays) = upgrade.map(|it| it.stage_index.is_multiple_of(2))
            && (stays || !self.undo_upgrade(true))
        {
            self.confirm_upgrade();
        }
    }

    /// Runs a new upgrade of a healthy cluster until it enters `stage`.
    fn upgrade_until(&mut self, stage: UpgradeStage, copies: bool) {
        let (end, undoes) = (self.now + 60 * SECOND, matches!(stage, Undoing | Reverting));
        let undone_in = [Starting, Unconfirmed][self.random.index(2)];
        let (mut has_begun, mut next) = (false, self.now);
        // A stage can end in the tick in which it begins.
        let is_reached = |now| STAGES[stage as usize..].contains(&now);
        while self.violations.is_empty() && !(has_begun && self.stage().is_some_and(is_reached)) {
            if self.now >= next {
                next = self.now + 300 * MS;
                match self.stage() {
                    Some(Checking) => self.proceed(),
                    Some(now) if undoes && (now == undone_in || now == Unconfirmed) => {
                        self.undo_upgrade(now == Unconfirmed);
                    }
                    _ if has_begun => {}
                    _ => self.begin_upgrade(copies),
                }
            }
            self.run_until(self.now + MS);
            has_begun |= self.stage().is_some_and(|it| !it.is_final());
            if self.now > end {
                self.violated(&format!("{stage:?} is not reached: {:?}", self.stage()));
            }
        }
    }

    /// Repairs all faults. Every member must then run the cluster's database.
    fn must_converge(&mut self) {
        self.end_faults();
        self.must_heal();
        let rejected = self.log.outcomes.iter().filter_map(|it| it.as_ref().err());
        let rejected: Vec<_> = rejected.collect();
        if let Some(last) = rejected.get(MAX_REJECTED) {
            self.violated(&format!("a rejected command is repeated: {last}"));
        }
        let (major, database) = (self.major(), self.log.newest().system_identifier);
        let is_current = |host: &crate::world::Node| {
            let data = host.postgres.data.as_ref();
            data.is_none_or(|data| {
                Some(data.system_identifier) == database && host.major() == major
            }) && host.postgres.upgrade.staged.is_none()
                && host.durable.previous_data.is_none()
                && host.durable.conversion.is_none()
        };
        if self.violations.is_empty() && !self.nodes.iter().all(is_current) {
            self.violated("a member keeps other data than the cluster's database");
        }
    }
}

/// Runs `schedule` on `count` healthy clusters, which cover every size in every mode.
fn for_each_cluster(count: u64, schedule: impl Fn(&mut World, &Setup, u64)) {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let (traced, count) = (number("SIM_SEED"), number("SIM_SEEDS").unwrap_or(count));
    let mut failures = Vec::new();
    for seed in traced.map_or(0..count, |seed| seed..seed + 1) {
        let (databases, witnesses) = SIZES[seed as usize % SIZES.len()];
        let kind = KINDS[seed as usize % KINDS.len()];
        if databases == 1 && kind == Kind::STRICT {
            continue;
        }
        let mut setup = setup_of(kind, seed, &mut Random::new(seed));
        if setup.databases != databases {
            setup = Setup {
                kind,
                databases,
                ..Setup::default()
            };
        }
        (setup.witnesses, setup.with_data) = (witnesses, 0);
        let mut world = World::new(seed, &setup, Mutant::None);
        world.trace = traced.map(|_| Vec::new());
        world.must_become_healthy();
        world.run_until(world.now + 2 * SECOND);
        schedule(&mut world, &setup, seed);
        world
            .trace
            .iter()
            .flatten()
            .for_each(|line| println!("{line}"));
        if let Some(violation) = world.violations.first() {
            let (mode, stage) = (kind.as_str(), world.stage());
            failures.push(format!(
                "{seed} ({mode}, {databases}+{witnesses}, {stage:?}) {violation}"
            ));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Runs a new upgrade into the stage for `seed`, and sometimes a little further.
fn enter_stage(world: &mut World, seed: u64) {
    let copies = world.random.chance(250);
    world.upgrade_until(STAGES[seed as usize % STAGES.len()], copies);
    let delay = [0, 300 * MS, SECOND][world.random.index(3)];
    let delay = world.random.between(0, delay + 1);
    world.run_until(world.now + delay);
}

/// Lets the upgrade continue for `duration`.
fn attend(world: &mut World, duration: Micros) {
    for _ in 0..duration.div_ceil(SECOND) {
        world.proceed();
        world.run_until(world.now + SECOND);
    }
}

/// Checks that the cluster recovers without a forced failover.
fn must_converge_alone(world: &mut World) {
    world.must_converge();
    if !world.history.accepted.is_empty() {
        world.violated("the operator had to force a failover");
    }
}

#[test]
fn successive_upgrades_are_confirmed_or_undone() {
    for_each_cluster(15, |world, _, seed| {
        for stays in [seed % 2 == 0, true, false] {
            let major = world.major();
            world.upgrade_until(Unconfirmed, seed % 4 == 0);
            world.run_until(world.now + 6 * SECOND);
            match stays {
                true => world.confirm_upgrade(),
                false => _ = world.undo_upgrade(true),
            }
            world.run_until(world.now + SECOND);
            must_converge_alone(world);
            if world.major() != major + u32::from(stays) {
                world.violated("the cluster runs the wrong version");
            }
        }
    });
}

#[test]
fn an_undo_in_any_stage_returns_every_commit() {
    for_each_cluster(120, |world, _, seed| {
        enter_stage(world, seed);
        for _ in 0..10 {
            world.undo_upgrade(world.stage() == Some(Unconfirmed));
            world.run_until(world.now + 300 * MS);
        }
        must_converge_alone(world);
        if world.major() != CONFIGURED_MAJOR {
            world.violated("the upgrade was not undone");
        }
    });
}

#[test]
fn an_undo_waits_for_a_member_with_every_commit() {
    for_each_cluster(30, |world, setup, _| {
        if setup.databases < 5 {
            return;
        }
        world.upgrade_until(Checking, false);
        world.run_until(world.now + 2 * SECOND);
        let upgrade = world.log.newest().upgrades.latest.clone();
        let spec = upgrade.expect("an upgrade").spec;
        let keeper = world.index_of(&spec.keeper).expect("a member");
        let lagging = spec.relinked.first().and_then(|name| world.index_of(name));
        let lagging = lagging.expect("a standby");
        world.nodes[lagging].postgres.impairments.is_rejected = true;
        world.run_until(world.now + SECOND / 2);
        attend(world, 20 * SECOND);
        world.nodes[lagging].postgres.impairments.is_rejected = false;
        if world.stage() == Some(Unconfirmed) && world.undo_upgrade(true) {
            world.inject(FaultKind::HostLost(keeper));
            world.run_until(world.now + LONG_OUTAGE);
        }
        must_converge_alone(world);
    });
}

#[test]
fn the_new_version_returns_if_the_keeper_is_lost_during_an_undo() {
    let redone_in = std::cell::RefCell::new(Vec::new());
    for_each_cluster(180, |world, _, seed| {
        if world.nodes.len() < 3 {
            return;
        }
        world.upgrade_until(Unconfirmed, seed % 4 == 0);
        world.run_until(world.now + 8 * SECOND);
        let upgrade = world.log.newest().upgrades.latest.clone();
        let keeper = world
            .index_of(&upgrade.expect("an upgrade").spec.keeper)
            .expect("a member");
        assert!(world.undo_upgrade(true), "seed {seed}");
        let delay = world.random.between(20 * MS, 3 * SECOND);
        world.run_until(world.now + delay);
        world.inject(FaultKind::HostLost(keeper));
        world.run_until(world.now + 20 * SECOND);
        let stage = world.stage();
        if stage == Some(Undone) && world.query_leader(cannot_redo) == Some(None) {
            let cause = "by the operator".to_owned();
            world.command_upgrade(UpgradeCommand::Redo {
                cause,
                discards_commits: true,
            });
        }
        world.run_until(world.now + 60 * SECOND);
        // In `strict` mode, one remaining database admits no clients.
        let is_promoted = world
            .log
            .newest()
            .granted()
            .is_some_and(|it| it.fork.is_some());
        match world.stage() {
            Some(Unconfirmed) if is_promoted => redone_in.borrow_mut().extend(stage),
            // Another member has cloned the old database.
            Some(Undone) => {}
            _ => world.violated("the new version has no primary"),
        }
        world.must_converge();
    });
    let redone_in = redone_in.into_inner();
    assert!(
        redone_in.contains(&Reverting) && redone_in.contains(&Undone),
        "{redone_in:?}"
    );
}

#[test]
fn a_failed_conversion_or_relinking_loses_nothing() {
    for_each_cluster(45, |world, setup, _| {
        let failing = world.random.index(setup.databases);
        let is_source = world.open_primary() == Some(failing);
        world.nodes[failing].postgres.upgrade.fails = true;
        world.upgrade_until(Converting, false);
        attend(world, 8 * SECOND);
        must_converge_alone(world);
        if is_source && (world.stage(), world.open_primary()) != (Some(Failed), Some(failing)) {
            world.violated("the old primary did not return");
        }
    });
}

#[test]
fn the_loss_of_any_member_in_any_stage_loses_nothing() {
    for_each_cluster(600, |world, _, seed| {
        enter_stage(world, seed);
        let any = world.random.index(world.nodes.len());
        let spec = world
            .log
            .newest()
            .upgrades
            .latest
            .as_ref()
            .map(|it| &it.spec);
        let victims = [
            spec.and_then(|spec| world.index_of(&spec.source)),
            spec.and_then(|spec| world.index_of(&spec.keeper)),
            world.ready_leader(),
            None,
        ];
        let node = victims[world.random.index(victims.len())].unwrap_or(any);
        let kind = match world.random.below(6) {
            0 | 1 => FaultKind::HostLost(node),
            2 => FaultKind::DaemonKilled(node),
            3 => FaultKind::CutOff(node),
            _ => FaultKind::DiesAfterSteps(node, world.random.below(12) as u32),
        };
        let lasts = [300 * MS, 4 * SECOND, LONG_OUTAGE][world.random.index(3)];
        world.trace_world(|| format!("injected {kind:?} for {lasts}"));
        world.inject_fault(&Fault {
            kind,
            lasts: Some(lasts),
        });
        attend(world, lasts / 2);
        // The member may also miss the end of the upgrade.
        if world.random.chance(300) {
            world.end_upgrade();
        }
        attend(world, lasts / 2 + 3 * SECOND);
        must_converge_alone(world);
    });
}

/// The next leader has no report of the lost one.
#[test]
fn an_upgrade_continues_or_ends_while_the_raft_leader_stays_lost() {
    for_each_cluster(120, |world, setup, seed| {
        if setup.databases < 3 {
            return;
        }
        enter_stage(world, seed);
        let Some(leader) = world.ready_leader() else {
            return;
        };
        world.inject(FaultKind::HostLost(leader));
        attend(world, LONG_OUTAGE);
        if world.stage().is_some_and(UpgradeStage::holds_grants) {
            world.violated("the upgrade keeps the database stopped");
        }
        must_converge_alone(world);
    });
}

#[test]
fn other_operations_wait_or_are_refused_in_any_stage() {
    for_each_cluster(240, |world, setup, seed| {
        enter_stage(world, seed);
        let node = world.random.index(setup.databases);
        let (delay, name) = (
            world.random.between(MS, 3 * SECOND),
            world.names[node].clone(),
        );
        let kind = match world.random.below(7) {
            0 | 1 => FaultKind::Paused,
            2 => FaultKind::Maintained(node),
            3 => FaultKind::SwitchoverAt(delay, Some(name)),
            4 => FaultKind::RestartAt(delay, node, world.open_primary() == Some(node)),
            5 => FaultKind::SnapshotAsked(node),
            _ => FaultKind::RestoreAsked(node),
        };
        world.trace_world(|| format!("injected {kind:?}"));
        let (stage, lasts) = (world.stage(), Some(LONG_OUTAGE));
        world.inject_fault(&Fault { kind, lasts });
        attend(world, 15 * SECOND);
        // An operation during the checks delays the upgrade, whose outage may have only just begun.
        if stage == Some(Checking) && world.open_primary().is_none() {
            attend(world, 15 * SECOND);
        }
        if world.open_primary().is_none() {
            world.violated(&format!("no primary after an operation in {stage:?}"));
        }
        world.must_converge();
    });
}

#[test]
fn upgrades_keep_every_property_during_random_faults() {
    for_each_cluster(600, |world, setup, seed| {
        // A wiped host must not cost the Raft majority.
        if world.nodes.len() < 3 {
            return;
        }
        enter_stage(world, seed);
        let mut faults = FaultGenerator::new(seed, setup, world.now, 30 * SECOND);
        world.plan = faults.plan();
        world.plan.damage = 0;
        while let Some(at) = faults.next_at().filter(|_| world.violations.is_empty()) {
            world.run_until(at.min(world.now + 500 * MS));
            if world.now >= at {
                faults.inject_due(world);
            }
            match world.random.below(30) {
                0 => _ = world.undo_upgrade(false),
                1 => world.end_upgrade(),
                2..10 if world.stage().is_none_or(UpgradeStage::is_final) => {
                    world.begin_upgrade(false)
                }
                _ => world.proceed(),
            }
        }
        world.must_converge();
    });
}
