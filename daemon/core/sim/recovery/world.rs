//! The hosts and their Raft groups, advanced in ticks.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use cluster_core::change::command::{COMMAND_VERSION, InitialMember};
use cluster_core::change::{Command, StampedCommand, apply};
use cluster_core::decide::quorum_recovery::RecoveryPlan;
use cluster_core::decide::{Verdict, decide_cluster};
use cluster_core::model::cluster::state::Identity;
use cluster_core::model::cluster::view::{ClusterView, ReceivedReport};
use cluster_core::model::operations::quorum_recovery::RaftGeneration;
use cluster_core::model::settings::Mode;
use cluster_core::model::{
    CataloguedBackup, ClusterId, ClusterState, Epoch, Generation, Lsn, MemberKind, NodeId,
    Settings, TimelineId,
};

use super::archive::Archive;
use super::checks::Checks;
use crate::faults::mutant::Mutant;
use crate::sites::member::{Member, SYSTEM_IDENTIFIER, Server};
use crate::world::random::Random;

/// The generation in which the cluster forms.
pub const FIRST: RaftGeneration = RaftGeneration(1);
/// Numbers of database members and witnesses.
const LAYOUTS: [(usize, usize); 6] = [(3, 0), (2, 1), (3, 2), (2, 3), (5, 0), (4, 3)];
/// Longer than any timeout of the leader's rules.
const LONG: Duration = Duration::from_secs(60);

pub struct Host {
    pub member: Member,
    pub is_witness: bool,
    pub survives: bool,
    /// Down or cut off, which its group cannot tell apart.
    pub is_away: bool,
    pub is_superseded: bool,
    pub generation: RaftGeneration,
    /// Its last log index, and the state after that entry.
    pub index: u64,
    pub state: Rc<ClusterState>,
    /// The plan that created its Raft store.
    pub plan: Option<Rc<RecoveryPlan>>,
    /// The plan that takes effect at its next start.
    pub staged: Option<Rc<RecoveryPlan>>,
}

impl Host {
    pub fn stop_server(&mut self) {
        self.member.crash(0);
    }
}

pub struct World {
    pub hosts: Vec<Host>,
    pub archive: Archive,
    pub random: Random,
    pub checks: Checks,
    pub mutant: Mutant,
    pub trace: Option<Vec<String>>,
    /// The chances, in thousandths, that a standby catches up and that WAL is archived in a tick.
    pub streaming_rate: u64,
    pub archiving_rate: u64,
    /// Whether an operator has chosen the first primary after the recovery.
    pub is_forced: bool,
    last_id: u64,
}

impl World {
    /// A cluster that is about to choose its first primary.
    pub fn new(seed: u64, mutant: Mutant, is_traced: bool) -> World {
        let mut random = Random::new(seed);
        let (databases, witnesses) = LAYOUTS[random.index(LAYOUTS.len())];
        let count = databases + witnesses;
        let nofailover = random.index(databases * 4);
        let host = |index: usize| Host {
            member: Member::new(&format!("m{index}"), index as u64 + 1, index == nofailover),
            is_witness: index >= databases,
            survives: false,
            is_away: false,
            is_superseded: false,
            generation: FIRST,
            index: 0,
            state: Rc::default(),
            plan: None,
            staged: None,
        };
        let mut hosts: Vec<Host> = (0..count).map(host).collect();
        // The largest minority at most, with at least one database member.
        hosts[random.index(databases)].survives = true;
        for _ in 1..(count - 1) / 2 {
            let among = if random.chance(600) { databases } else { count };
            hosts[random.index(among)].survives = true;
        }
        let mut world = World {
            hosts,
            archive: Archive::empty(),
            checks: Checks::default(),
            mutant,
            trace: is_traced.then(Vec::new),
            streaming_rate: random.between(300, 950),
            archiving_rate: [0, 150, 600][random.index(3)],
            is_forced: false,
            random,
            last_id: 0,
        };
        world.form();
        world
    }

    fn form(&mut self) {
        let founder = |host: &Host| InitialMember {
            name: host.member.name.clone(),
            node: host.member.node,
            kind: if host.is_witness {
                MemberKind::Witness
            } else {
                MemberKind::Database
            },
            peer: String::new(),
        };
        let form = Command::Form {
            identity: Identity {
                id: ClusterId("main".to_owned()),
                name: "main".parse().expect("valid name"),
                generation: Generation(1),
            },
            members: self.hosts.iter().map(founder).collect(),
            settings: Box::new(Settings {
                mode: [Mode::Async, Mode::Sync, Mode::Strict][self.random.index(3)],
                ..Settings::default()
            }),
        };
        let member = self.hosts[0].member.name.clone();
        let initialized = Command::Initialized {
            member: member.clone(),
            system_identifier: SYSTEM_IDENTIFIER,
            timeline: TimelineId::FIRST,
        };
        let mut state = ClusterState::default();
        state.catalogue.push(CataloguedBackup {
            id: "backup".to_owned(),
            member: member.clone(),
            epoch: Epoch::NONE,
            timeline: TimelineId::FIRST,
            end: Lsn(1),
            began_unix_ms: 0,
            ended_unix_ms: 0,
            bytes: 1,
            major: 18,
            kind: "full".to_owned(),
            builds_on: Vec::new(),
        });
        for (index, command) in (1..).zip([form, Command::Initialize { member }, initialized]) {
            apply(&mut state, index, &stamp(command)).expect("the cluster forms");
        }
        let state = Rc::new(state);
        for host in &mut self.hosts {
            (host.index, host.state) = (3, Rc::clone(&state));
        }
    }

    /// A number that has not been used before.
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn note(&mut self, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            let line = format!("{:.500}", text());
            if trace.last() != Some(&line) {
                trace.push(line);
            }
        }
    }

    /// The hosts of a generation that reach each other, if they are a majority. All of them then
    /// have the latest log.
    pub fn quorum(&mut self, generation: RaftGeneration) -> Option<Vec<usize>> {
        let takes_part = |index: &usize| {
            let host = &self.hosts[*index];
            host.generation == generation && !host.is_away && !host.is_superseded
        };
        let group: Vec<usize> = (0..self.hosts.len()).filter(takes_part).collect();
        let hosts = group.iter().map(|index| &self.hosts[*index]);
        let latest = hosts.max_by_key(|host| host.index)?;
        let (index, state) = (latest.index, Rc::clone(&latest.state));
        if group.len() * 2 <= state.members.len() {
            return None;
        }
        self.replicate(&group, index, &state);
        Some(group)
    }

    fn replicate(&mut self, group: &[usize], index: u64, state: &Rc<ClusterState>) {
        for at in group {
            let host = &mut self.hosts[*at];
            (host.index, host.state) = (index, Rc::clone(state));
        }
    }

    pub fn state_of(&self, group: &[usize]) -> Rc<ClusterState> {
        Rc::clone(&self.hosts[group[0]].state)
    }

    pub fn commit(&mut self, group: &[usize], command: Command) {
        let mut state = ClusterState::clone(&self.state_of(group));
        let (index, stamped) = (self.hosts[group[0]].index + 1, stamp(command));
        let result = apply(&mut state, index, &stamped);
        self.note(|| format!("{group:?} {result:?} {:?}", stamped.command));
        if let (Ok(_), Command::Grant(grant)) = (&result, &stamped.command) {
            self.checks.on_grant(grant);
        }
        self.replicate(group, index, &Rc::new(state));
    }

    /// Advances the members of a generation, and then its leader.
    pub fn tick(&mut self, generation: RaftGeneration) {
        let group = self.quorum(generation).unwrap_or_default();
        for (index, host) in self.hosts.iter_mut().enumerate() {
            let is_primary = matches!(host.member.server, Server::Primary { .. });
            if is_primary && host.generation == generation && !group.contains(&index) {
                host.stop_server();
            }
        }
        if group.is_empty() {
            return;
        }
        for index in &group {
            if !self.hosts[*index].is_witness && self.random.chance(850) {
                self.step(&group, *index);
            }
        }
        self.decide(&group);
    }

    fn decide(&mut self, group: &[usize]) {
        let (state, ages) = (self.state_of(group), BTreeMap::new());
        let mut reports = BTreeMap::new();
        for host in group.iter().map(|index| &self.hosts[*index]) {
            if !host.is_witness {
                let (report, age) = (host.member.report(), Duration::ZERO);
                reports.insert(host.member.name.clone(), ReceivedReport::new(report, age));
            }
        }
        let holder = state.granted().map(|epoch| &epoch.holder);
        let is_renewed = holder.is_some_and(|holder| reports.contains_key(holder));
        // The leader is no member, so it never asks for another election.
        let view = ClusterView::settled(NodeId(u64::MAX), &state, &reports, &[], &ages);
        let view = ClusterView {
            leading_for: LONG,
            base_age: if is_renewed { Duration::ZERO } else { LONG },
            ended_age: LONG,
            previous_lease_settled: true,
            ..view
        };
        match decide_cluster(&view).verdict {
            Verdict::Propose(command, _) => self.commit(group, *command),
            Verdict::Wait(reason) => self.note(|| format!("{group:?} waits: {reason:?}")),
            Verdict::Pass | Verdict::Voters(..) | Verdict::Elect(..) => {}
        }
    }
}

fn stamp(command: Command) -> StampedCommand {
    StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command,
    }
}
