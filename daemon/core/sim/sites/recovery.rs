//! The permanent loss of a site's Raft majority (decision record 0018): the survivors fall behind,
//! two operators run `clusterctl recover` while survivors crash, and the lost hosts return.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use cluster_core::features::quorum_recovery::plan::RecoveryPlan;
use cluster_core::features::quorum_recovery::state::RaftGeneration;
use cluster_core::{Command, Epoch, Lsn, RequestKind};

use super::checks::new_changes;
use super::deployment::{Deployment, collect};
use super::outcomes::Outcome;
use super::recovery_checks::{EPOCH_REUSED, LOST_HOST_GRANTS, TWO_GENERATIONS};
use crate::faults::mutant::Mutant;
use crate::faults::{Fault, FaultKind};
use crate::world::World;
use crate::world::network::{MS, Micros, SECOND};
use crate::world::postgres::Data;

/// The generation in which a cluster forms.
pub const FIRST: RaftGeneration = RaftGeneration(1);
/// How long the lost hosts run once they can reach the survivors.
const RETURN_PERIOD: Micros = 6 * SECOND;

/// A command that has a plan, and the survivors that still need it, in reverse name order.
pub type Installation = (Rc<RecoveryPlan>, Vec<usize>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The majority may continue without the survivors until this time.
    Doomed(Micros),
    Recovering,
    /// The lost hosts run, behind a partition until this time.
    Returned(Micros),
    Ended,
}

pub struct Recovery {
    pub site: usize,
    pub survivors: BTreeSet<usize>,
    stage: Stage,
    commands: [Option<Installation>; 2],
    /// The plans that take effect at a survivor's next start.
    pub staged: BTreeMap<usize, Rc<RecoveryPlan>>,
    /// The survivors that have started with the plan.
    pub moved: BTreeSet<usize>,
    pub plan: Option<Rc<RecoveryPlan>>,
    /// The old group, once the new one exists, and how many of its entries have been checked.
    pub former: Option<(World, usize)>,
}

impl Recovery {
    /// The data of the survivors that are still in the old group.
    pub fn data_of_waiting(&self) -> Vec<&Data> {
        let waiting = self.survivors.difference(&self.moved);
        waiting
            .filter_map(|node| self.former.as_ref()?.0.intact_data(*node))
            .collect()
    }

    pub fn has_ended(&self) -> bool {
        self.stage == Stage::Ended
    }
}

impl Deployment {
    /// Chooses the survivors: the largest minority at most, with a database member.
    pub fn doom_majority(&mut self) {
        let own = self.random.index(self.sites.len());
        let (site, random) = (&mut self.sites[own], &mut self.random);
        let (world, databases) = (&mut site.world, site.setup.databases);
        let count = world.nodes.len();
        let mut survivors = BTreeSet::from([random.index(databases)]);
        for _ in 1..(count - 1) / 2 {
            let among = if random.chance(700) { databases } else { count };
            survivors.insert(random.index(among));
        }
        let is_whole = |node: usize| {
            !world.nodes[node].raft.is_wiped
                && (node >= databases || world.intact_data(node).is_some())
        };
        if !(0..count).all(is_whole) {
            return;
        }
        let lasts = random.index(2) as u64 * random.below(12 * SECOND);
        let groups = (0..count).map(|node| u8::from(survivors.contains(&node)));
        let mut faults = vec![FaultKind::Split(groups.collect())];
        if random.chance(400) {
            faults.extend(world.holder.map(FaultKind::PostgresKilled));
        }
        if random.chance(200) {
            let member = world.names[random.index(databases)].clone();
            let (kind, lasts) = (FaultKind::Asked(RequestKind::Restart { member }), None);
            world.inject_fault(&Fault { kind, lasts });
            // The survivors receive the request.
            if let Some(leader) = world.ready_leader() {
                world.heartbeat(leader);
            }
        }
        for kind in faults {
            let lasts = Some(lasts + 100 * MS);
            world.inject_fault(&Fault { kind, lasts });
        }
        self.note(own, || format!("only {survivors:?} will survive"));
        self.recovery = Some(Recovery {
            site: own,
            survivors,
            stage: Stage::Doomed(self.now + lasts),
            commands: [None, None],
            staged: BTreeMap::new(),
            moved: BTreeSet::new(),
            plan: None,
            former: None,
        });
    }

    /// Runs in every step.
    pub fn advance_recovery(&mut self) {
        let Some(mut recovery) = self.recovery.take() else {
            return;
        };
        if let Some((former, checked)) = &mut recovery.former {
            former.run_until(self.now);
            collect(former, "lost", &mut self.checks, &mut self.trace);
            let changes = new_changes(former, checked).into_iter();
            for change in changes {
                if let Command::Grant(grant) = &change.command {
                    self.check_lost_grant(&recovery, grant.epoch);
                    self.checks.allocate(grant.timeline);
                }
            }
        }
        match recovery.stage {
            Stage::Doomed(until) if until <= self.now => self.lose_majority(&mut recovery),
            Stage::Recovering if recovery.moved == recovery.survivors => {
                self.await_primary(&mut recovery);
            }
            Stage::Recovering if self.lacks_data(&recovery) => {
                let world = &mut self.sites[recovery.site].world;
                for node in 0..world.nodes.len() {
                    world.nodes[node].is_absent = false;
                    world.start_host(node);
                }
                recovery.stage = Stage::Ended;
            }
            Stage::Recovering => {
                for index in 0..recovery.commands.len() {
                    let command = recovery.commands[index].take();
                    recovery.commands[index] = self.run_command(&mut recovery, command);
                }
                self.restart_survivor(&mut recovery);
            }
            Stage::Returned(until) => self.run_lost_hosts(&mut recovery, until),
            Stage::Doomed(_) | Stage::Ended => {}
        }
        self.recovery = Some(recovery);
    }

    fn lose_majority(&mut self, recovery: &mut Recovery) {
        self.note(recovery.site, || "the majority is lost".to_owned());
        let world = &mut self.sites[recovery.site].world;
        for node in (0..world.nodes.len()).filter(|node| !recovery.survivors.contains(node)) {
            world.crash_host(node);
            world.nodes[node].is_absent = true;
        }
        let archive = &mut world.site().archive;
        let ends = archive.wal.values().map(|data| data.end.0);
        match (self.random.below(10), ends.max()) {
            (0, Some(end)) => archive.first = Lsn(end - self.random.below(end / 4)),
            (1, _) => archive.without_history = archive.wal.keys().last().copied(),
            _ => {}
        }
        recovery.stage = Stage::Recovering;
    }

    /// Whether the loss has interrupted a rewind or clone of every survivor. No recovery is possible
    /// then, so the schedule continues with the hosts repaired.
    fn lacks_data(&self, recovery: &Recovery) -> bool {
        let (world, mut survivors) = (&self.sites[recovery.site].world, recovery.survivors.iter());
        recovery.plan.is_none()
            && recovery.staged.is_empty()
            && survivors.all(|node| world.intact_data(*node).is_none())
    }

    /// Advances one operator's command, which may be interrupted after any step.
    fn run_command(
        &mut self,
        recovery: &mut Recovery,
        command: Option<Installation>,
    ) -> Option<Installation> {
        let Some((plan, mut remaining)) = command else {
            let begins = self.random.chance(60);
            return begins.then(|| self.plan_recovery(recovery)).flatten();
        };
        match self.random.below(20) {
            0 => return None,
            1..=16 => return Some((plan, remaining)),
            _ => {}
        }
        let node = remaining.pop()?;
        if !self.world_of(recovery, node).is_responsive(node) {
            return None;
        }
        let installed = recovery.plan.as_ref();
        let installed = installed.filter(|_| recovery.moved.contains(&node));
        let own = recovery.staged.get(&node).or(installed);
        let generation = own.map_or(FIRST, |own| own.record.generation);
        if generation != plan.record.generation {
            let name = &self.sites[recovery.site].world.names[node];
            let is_expected = plan.replaces.get(name) == Some(&generation);
            if !is_expected && self.mutant != Mutant::SecondPlanAccepted {
                self.checks.reach(Outcome::RacingPlanRefused);
                return None;
            }
            self.checks.require(generation == FIRST, TWO_GENERATIONS);
            recovery.staged.insert(node, Rc::clone(&plan));
        }
        Some((plan, remaining))
    }

    /// The world in which a survivor runs now.
    pub fn world_of<'a>(&'a self, recovery: &'a Recovery, node: usize) -> &'a World {
        match &recovery.former {
            Some((former, _)) if !recovery.moved.contains(&node) => former,
            _ => &self.sites[recovery.site].world,
        }
    }

    /// Restarts a survivor that has stored a plan.
    fn restart_survivor(&mut self, recovery: &mut Recovery) {
        let mut staged = recovery.staged.keys().copied();
        let Some(node) = staged.find(|node| {
            let host = &self.world_of(recovery, *node).nodes[*node];
            host.host_up && !host.host_frozen
        }) else {
            return;
        };
        let plan = Rc::clone(&recovery.staged[&node]);
        if !self.random.chance(200) {
            return;
        }
        recovery.staged.remove(&node);
        if recovery.plan.is_none() {
            self.check_installed(recovery, &plan);
            let site = &mut self.sites[recovery.site];
            let next = site.world.successor(&site.setup, &plan);
            let mut former = std::mem::replace(&mut site.world, next);
            former.site().remote = None;
            recovery.former = Some((former, std::mem::take(&mut site.checked)));
        }
        let first = recovery.plan.get_or_insert(Rc::clone(&plan));
        self.checks.require(*first == plan, TWO_GENERATIONS);
        let (former, _) = recovery.former.as_mut().expect("the old group");
        self.sites[recovery.site].world.take_over(former, node);
        recovery.moved.insert(node);
        if self.random.chance(300) {
            let lasts = self.random.between(300 * MS, 3 * SECOND);
            let (kind, lasts) = (FaultKind::HostLost(node), Some(lasts));
            let world = &mut self.sites[recovery.site].world;
            world.inject_fault(&Fault { kind, lasts });
        }
    }

    /// Once the new group serves or is known to block, adds new hosts and starts the lost ones.
    fn await_primary(&mut self, recovery: &mut Recovery) {
        let site = &mut self.sites[recovery.site];
        let plan = recovery.plan.as_ref().expect("a survivor has the plan");
        let (state, is_open) = (site.state().clone(), site.world.open_primary().is_some());
        let is_blocked = plan.blocks_writes() && state.followable().is_some();
        self.checks
            .require(!(is_blocked && is_open), "mode strict was lowered");
        if !(is_open || is_blocked || state.is_site_promotion()) {
            return;
        }
        if !self.random.chance(30) {
            return;
        }
        if is_blocked {
            self.checks.reach(Outcome::StrictBlockedWrites);
        }
        let (former, _) = recovery.former.as_mut().expect("the old group");
        former.network.heal();
        for node in 0..former.nodes.len() {
            let survives = recovery.survivors.contains(&node);
            let host = if survives { &site.world } else { &*former };
            let host = &host.nodes[node];
            let is_excluded = state.supersedes(&host.name, host.id, FIRST);
            self.checks.require(
                is_excluded != survives,
                "a host is wrongly excluded or kept",
            );
            for world in [&mut *former, &mut site.world]
                .into_iter()
                .filter(|_| !survives)
            {
                world.nodes[node].is_absent = false;
                world.start_host(node);
            }
        }
        let partitioned_for = self.random.index(2) as u64 * RETURN_PERIOD;
        recovery.stage = Stage::Returned(self.now + partitioned_for);
    }

    /// A lost host that reaches a survivor asks for its generation, and stops if it is excluded.
    fn run_lost_hosts(&mut self, recovery: &mut Recovery, partitioned_until: Micros) {
        let state = self.sites[recovery.site].state();
        let (former, _) = recovery.former.as_mut().expect("the old group");
        let asks = self.now >= partitioned_until && self.mutant != Mutant::ReturningHostDoesNotAsk;
        for node in 0..former.nodes.len() {
            let host = &former.nodes[node];
            if asks && host.host_up && state.supersedes(&host.name, host.id, FIRST) {
                former.crash_host(node);
                former.nodes[node].is_absent = true;
            }
        }
        if self.now >= partitioned_until + RETURN_PERIOD {
            (recovery.stage, recovery.former) = (Stage::Ended, None);
        }
    }

    fn check_lost_grant(&mut self, recovery: &Recovery, epoch: Epoch) {
        let reserved = recovery.plan.as_ref().map(|plan| plan.record.epoch);
        self.checks.require(Some(epoch) < reserved, EPOCH_REUSED);
        match recovery.stage {
            Stage::Returned(until) if self.now <= until + 100 * MS => {
                self.checks.reach(Outcome::LostHostsGranted);
            }
            _ => self.checks.fail(LOST_HOST_GRANTS.to_owned()),
        }
    }
}
