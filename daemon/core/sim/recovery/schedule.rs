//! The three periods of a schedule: a random history, the recovery, and the return of the lost hosts.

use cluster_core::change::Command;
use cluster_core::model::cluster::lease::Preset;
use cluster_core::model::{Lsn, RequestId, RequestKind};

use super::checks::{BLOCKED, FORCED, LOST_HOST_GRANTS, SPLIT, TWO_GENERATIONS};
use super::operator::Installation;
use super::world::{FIRST, World};
use crate::faults::mutant::Mutant;
use crate::sites::member::Server;

/// Enough ticks to describe every member and open the first primary.
const STARTUP: u64 = 20;
/// The ticks in which survivors and commands may crash.
const FAULT_PERIOD: u64 = 25;
/// The operator chooses a primary if there is none by this tick.
const PATIENCE: u64 = 70;
const RECOVERY_LIMIT: u64 = 200;

impl World {
    /// Runs the old group, of which the survivors may miss the last part, and loses its majority.
    pub fn run_history(&mut self) {
        let end = STARTUP + self.random.below(70);
        let cut_from: Vec<u64> = (0..self.hosts.len())
            .map(|_| end + 10 - self.random.below(50).min(end + 10 - STARTUP))
            .collect();
        for now in 0..end {
            for (host, from) in self.hosts.iter_mut().zip(&cut_from) {
                if host.survives && now >= *from {
                    host.is_away = true;
                } else if host.is_away && self.random.chance(200) {
                    host.is_away = false;
                }
            }
            if now >= STARTUP {
                self.disturb();
            }
            self.tick(FIRST);
        }
        for host in &mut self.hosts {
            host.is_away = !host.survives;
            let is_primary = matches!(host.member.server, Server::Primary { .. });
            if is_primary || !host.survives {
                host.stop_server();
            }
            // A former primary usually starts again as a standby.
            if host.survives && self.random.chance(800) {
                host.member.server = Server::Detached;
            }
        }
        let ends = self.archive.wal.values().map(|wal| wal.last().end.lsn.0);
        if let Some(shortest) = ends.min().filter(|_| self.random.chance(150)) {
            self.archive.first = Lsn(self.random.below(shortest));
        }
        self.note(|| "the majority is lost".to_owned());
    }

    fn disturb(&mut self) {
        let Some(group) = self.quorum(FIRST) else {
            return;
        };
        let index = group[self.random.index(group.len())];
        match self.random.below(60) {
            0..=2 => self.hosts[index].is_away = true,
            3..=5 => self.crash_primary(&group),
            6 => {
                let preset = [Preset::Lan, Preset::Wan][self.random.index(2)];
                self.commit(&group, Command::SetPreset { preset });
            }
            7 => {
                let member = self.hosts[index].member.name.clone();
                self.ask(&group, RequestKind::Reload { member });
            }
            _ => {}
        }
    }

    fn crash_primary(&mut self, group: &[usize]) {
        for index in group {
            let host = &mut self.hosts[*index];
            if matches!(host.member.server, Server::Primary { .. }) {
                host.stop_server();
            }
        }
    }

    fn ask(&mut self, group: &[usize], kind: RequestKind) {
        let id = RequestId(format!("r{}", self.next_id()));
        let by = String::new();
        self.commit(group, Command::Ask { id, kind, by });
    }

    /// Lets two operators run the command until the new group serves, while survivors crash.
    pub fn run_recovery(&mut self) {
        let mut commands: [Option<Installation>; 2] = [None, None];
        for now in 0..RECOVERY_LIMIT {
            let has_faults = now < FAULT_PERIOD;
            for command in &mut commands {
                self.operate(command, has_faults);
            }
            for index in 0..self.hosts.len() {
                let host = &mut self.hosts[index];
                if !host.survives {
                    continue;
                }
                if has_faults && self.random.chance(40) {
                    host.is_away = true;
                    host.stop_server();
                } else if (host.is_away || host.staged.is_some()) && self.random.chance(400) {
                    self.restart(index);
                }
            }
            let survivors = self.hosts.iter().filter(|host| host.survives);
            let newest = survivors.map(|host| host.generation).max();
            if let Some(generation) = newest.filter(|generation| *generation != FIRST) {
                self.tick(generation);
                if let Some(group) = self.quorum(generation).filter(|_| !has_faults) {
                    if self.has_recovered(&group) {
                        return;
                    }
                    if now == PATIENCE {
                        self.force_primary(&group);
                    }
                }
            }
            if self.checks.violation.is_some() {
                return;
            }
        }
        self.checks.fail("the recovery does not end".to_owned());
    }

    fn operate(&mut self, command: &mut Option<Installation>, has_faults: bool) {
        let mut survivors = self.hosts.iter().filter(|host| host.survives);
        let is_needed = survivors.any(|host| host.generation == FIRST);
        *command = match command.take() {
            Some(_) if has_faults && self.random.chance(150) => None,
            Some(running) if self.random.chance(300) => Some(running),
            Some(mut running) => self.install_next(&mut running).then_some(running),
            None if is_needed && self.random.chance(500) => self.begin_recovery(),
            None => None,
        };
    }

    /// Whether every survivor takes part, and a primary is open or is known to block.
    fn has_recovered(&mut self, group: &[usize]) -> bool {
        let survivors = self.hosts.iter().filter(|host| host.survives);
        if survivors.count() != group.len() {
            return false;
        }
        let (state, host) = (self.state_of(group), &self.hosts[group[0]]);
        let is_blocked = host.plan.as_ref().is_some_and(|plan| plan.blocks_writes());
        let mut members = group.iter().map(|index| &self.hosts[*index].member);
        let is_open = members.any(|member| member.is_open());
        if is_blocked && is_open {
            self.checks.fail("mode strict was lowered".to_owned());
        }
        if is_blocked && state.followable().is_some() {
            self.checks.outcomes.insert(BLOCKED);
            return true;
        }
        is_open
    }

    /// `clusterctl failover` to the most advanced survivor, if the leader has no candidate.
    fn force_primary(&mut self, group: &[usize]) {
        let hosts = group.iter().map(|index| &self.hosts[*index]);
        let databases = hosts.filter(|host| !host.is_witness);
        let best = databases.max_by_key(|host| host.member.wal.last().end);
        let to = best.expect("a database member").member.name.clone();
        if self.state_of(group).granted().is_none() {
            self.is_forced = true;
            self.checks.outcomes.insert(FORCED);
            self.ask(group, RequestKind::Failover { to });
        }
    }

    /// Starts the lost hosts, perhaps behind a partition at first.
    pub fn run_return(&mut self) {
        let survivor = self.hosts.iter().find(|host| host.survives);
        let survivor = survivor.expect("a survivor");
        let (new, generation) = (survivor.state.clone(), survivor.generation);
        let partitioned_for = [0, 30][self.random.index(2)];
        let epoch_of = |world: &World| {
            let lost = world.hosts.iter().filter(|host| !host.survives);
            lost.map(|host| host.state.epoch()).max()
        };
        for now in 0..partitioned_for + 10 {
            let is_reachable = now >= partitioned_for;
            let asks = is_reachable && self.mutant != Mutant::ReturningHostDoesNotAsk;
            for host in &mut self.hosts {
                host.is_away = false;
                if asks && new.supersedes(&host.member.name, host.member.node, host.generation) {
                    host.is_superseded = true;
                    host.stop_server();
                }
            }
            if let Some(group) = self.quorum(FIRST).filter(|_| self.random.chance(100)) {
                self.crash_primary(&group);
            }
            let before = epoch_of(self);
            self.tick(FIRST);
            if epoch_of(self) != before && is_reachable {
                self.checks.fail(LOST_HOST_GRANTS.to_owned());
            } else if epoch_of(self) != before {
                self.checks.outcomes.insert(SPLIT);
            }
        }
        for host in &self.hosts {
            if host.survives && host.generation != generation {
                self.checks.fail(TWO_GENERATIONS.to_owned());
            }
            if host.is_superseded == host.survives {
                let name = &host.member.name;
                self.checks
                    .fail(format!("{name} is wrongly excluded or kept"));
            }
        }
    }
}
