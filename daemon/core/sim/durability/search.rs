//! Breadth-first search with `stateright`, so a counterexample is the shortest one.
//!
//! The core decides which commands are valid, whether WAL is in a timeline's history, and whether a
//! flush counts for an activation. This file defines only the steps of the environment.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::Lsn;
use cluster_core::base::sync_quorum::has_flushed;
use cluster_core::base::wal::ledger::Relation;
use stateright::{Checker, HasDiscoveries, Model, Property};

use super::states::{Change, StateCache, StateSummary, timeline};
use super::world::{MAX_MEMBERS, Member, Quorum, World, Wrong};

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub members: usize,
    /// The initial sync quorum: `k` and the standbys.
    pub first: (u8, &'static [usize]),
    pub epochs: u8,
    pub writes: u8,
    pub changes: u8,
    pub clones: u8,
    /// The values of `k` that a sync quorum may have.
    pub ks: &'static [u8],
    /// Steps taken before the search begins. Each must be enabled.
    pub prefix: &'static [Step],
}

impl Bounds {
    fn first(&self) -> Quorum {
        let (k, set) = self.first;
        set.iter()
            .fold(Quorum::empty(k), |rule, member| rule.with(*member, 0))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Write(usize),
    Deliver(usize),
    Attach {
        member: usize,
        to: usize,
    },
    Revoke,
    Promise(usize),
    Report(usize),
    FastForward {
        member: usize,
        from: usize,
    },
    Grant {
        member: usize,
        among: u8,
        first: Quorum,
    },
    Promote {
        member: usize,
        epoch: u8,
    },
    Propose(Quorum),
    SetRule {
        member: usize,
        id: u8,
    },
    InForce(usize),
    Activate(usize),
    /// The primary makes the ID unusable for its server and has the proposal withdrawn.
    Withdraw {
        member: usize,
        id: u8,
    },
    Stop(usize),
    /// Mutant only: the primary stops waiting for standbys.
    Degrade(usize),
    Clone {
        member: usize,
        from: usize,
    },
    Rewind {
        member: usize,
        from: usize,
    },
}

pub struct Search {
    pub bounds: Bounds,
    pub mutant: Wrong,
    pub states: StateCache,
}

impl Search {
    pub fn new(bounds: Bounds, mutant: Wrong) -> Search {
        Search {
            bounds,
            mutant,
            states: StateCache::new(bounds.members, bounds.first(), mutant),
        }
    }

    fn is_in_history(&self, cluster: &StateSummary, member: &Member, epoch: u8) -> bool {
        if self.mutant == Wrong::NameBeforeProvenance {
            return true;
        }
        let end = Lsn(u64::from(member.wal.len()));
        cluster
            .state
            .ledger
            .relation(timeline(member.wal.line()), end, timeline(epoch))
            == Relation::InHistory
    }

    /// Returns every sync quorum over the other members: empty, or `k` of a set of at least `k`.
    fn quorums(&self, world: &World, primary: usize, among: u8) -> Vec<Quorum> {
        let mut quorums = Vec::new();
        for mask in 0..1_u8 << self.bounds.members {
            if mask & 1 << primary != 0 || mask & among != mask {
                continue;
            }
            for k in self.bounds.ks {
                let is_valid = if mask == 0 {
                    *k == 0
                } else {
                    *k > 0 && u32::from(*k) <= mask.count_ones()
                };
                if is_valid {
                    let rule = (0..self.bounds.members)
                        .filter(|member| mask & 1 << member != 0)
                        .fold(Quorum::empty(*k), |rule, member| {
                            rule.with(member, world.members[member].incarnation)
                        });
                    quorums.push(rule);
                }
            }
        }
        quorums
    }

    fn standby_steps(
        &self,
        world: &World,
        cluster: &StateSummary,
        at: usize,
        steps: &mut Vec<Step>,
    ) {
        let node = &world.members[at];
        let others = (0..self.bounds.members).filter(|other| *other != at);
        for to in others.clone() {
            let Some(epoch) = world.members[to].primary_epoch else {
                continue;
            };
            let is_new = node.follows != Some((to as u8, epoch));
            let has_fork = cluster
                .epoch_entry(epoch)
                .is_some_and(|epoch_state| epoch_state.4);
            if is_new
                && node.promise <= epoch
                && has_fork
                && self.is_in_history(cluster, node, epoch)
            {
                steps.push(Step::Attach { member: at, to });
            }
        }
        if let Some((to, _)) = node.follows {
            let source = world.members[usize::from(to)].wal;
            if node.wal.len() < source.len() && node.wal.is_prefix_of(source) {
                steps.push(Step::Deliver(at));
            }
        }
        for epoch in node.used + 1..=cluster.epoch {
            if self.may_promote(cluster, node, at, epoch) {
                steps.push(Step::Promote { member: at, epoch });
            }
        }
        if self.mutant == Wrong::GrantReused
            && node.used == cluster.epoch
            && self.may_promote(cluster, node, at, node.used)
        {
            steps.push(Step::Promote {
                member: at,
                epoch: node.used,
            });
        }
        // The daemon clones and rewinds only in a newer epoch, but an operator can restore a backup
        // at any time.
        if world.clones < self.bounds.clones {
            for from in others {
                if world.members[from].wal != node.wal {
                    steps.push(Step::Clone { member: at, from });
                }
            }
            let source = world.members[cluster.holder].wal;
            if cluster.is_activated && at != cluster.holder && !node.wal.is_prefix_of(source) {
                steps.push(Step::Rewind {
                    member: at,
                    from: cluster.holder,
                });
            }
        }
    }

    fn may_promote(&self, cluster: &StateSummary, node: &Member, at: usize, epoch: u8) -> bool {
        let Some((member, incarnation, parent, start, _)) = cluster.epoch_entry(epoch) else {
            return false;
        };
        let is_same_incarnation =
            node.incarnation == incarnation || self.mutant == Wrong::GrantWithoutIncarnation;
        let is_at_start = node.wal.line() == parent && node.wal.len() == start;
        // These mutants promote at any LSN, because the position check would hide them.
        let skips_check = matches!(
            self.mutant,
            Wrong::GrantWithoutIncarnation | Wrong::GrantReused
        );
        member == at && is_same_incarnation && node.promise <= epoch && (is_at_start || skips_check)
    }

    fn sealing_steps(&self, world: &World, cluster: &StateSummary, steps: &mut Vec<Step>) {
        let target = cluster.epoch + 1;
        let members = 0..self.bounds.members;
        for at in members.clone() {
            let node = &world.members[at];
            if node.primary_epoch.is_some() && self.mutant != Wrong::RunningPrimarySeals {
                continue;
            }
            if node.promise < target {
                steps.push(Step::Promise(at));
            } else if world.seals[at] != Some(world.seal_of(at, target))
                && self.mutant != Wrong::ReportReused
                || world.seals[at].is_none()
            {
                steps.push(Step::Report(at));
            }
            let has_sealed =
                |index: usize| world.seals[index].is_some_and(|seal| seal.target == target);
            for from in members.clone().filter(|from| *from != at) {
                let source = world.members[from].wal;
                if has_sealed(at)
                    && has_sealed(from)
                    && node.wal != source
                    && node.wal.is_prefix_of(source)
                {
                    steps.push(Step::FastForward { member: at, from });
                }
            }
        }
        self.grants(world, cluster, steps);
    }

    /// Adds every grant that the core accepts, for every set of seals that the leader may use.
    fn grants(&self, world: &World, cluster: &StateSummary, steps: &mut Vec<Step>) {
        let seals: u8 = (0..MAX_MEMBERS)
            .filter(|at| world.seals[*at].is_some())
            .fold(0, |mask, at| mask | 1 << at);
        for member in 0..self.bounds.members {
            if seals & 1 << member == 0 {
                continue;
            }
            let mut firsts = self.quorums(world, member, seals);
            firsts.push(Quorum::empty(1));
            for first in firsts.into_iter().filter(|first| first.k() > 0) {
                let among = (1..1_u8 << self.bounds.members)
                    .rev()
                    .filter(|among| among & seals == *among && among & 1 << member != 0)
                    .find(|among| {
                        let change = self.grant(world, member, *among, first, cluster.epoch + 1);
                        self.states.after(world.cluster_state, change).is_some()
                    });
                if let Some(among) = among {
                    steps.push(Step::Grant {
                        member,
                        among,
                        first,
                    });
                }
            }
        }
    }

    fn grant(&self, world: &World, member: usize, among: u8, first: Quorum, epoch: u8) -> Change {
        let mut sealed = world.seals;
        for (at, seal) in sealed.iter_mut().enumerate() {
            if among & 1 << at == 0 {
                *seal = None;
            }
            if self.mutant == Wrong::ReportReused
                && let Some(seal) = seal
            {
                seal.target = epoch;
            }
        }
        Change::Grant {
            member: member as u8,
            sealed,
            first,
        }
    }

    fn primary_steps(
        &self,
        world: &World,
        cluster: &StateSummary,
        at: usize,
        epoch: u8,
        steps: &mut Vec<Step>,
    ) {
        let server = &world.members[at].server;
        if self.mutant == Wrong::DegradesAlone && server.open {
            steps.push(Step::Degrade(at));
        }
        if server.open && world.writes < self.bounds.writes {
            steps.push(Step::Write(at));
        }
        for (id, of, rule) in &cluster.live {
            let is_older = *id < server.given && self.mutant == Wrong::OlderRuleApplied;
            if *of == epoch && (*id > server.given || is_older) && server.newest != Some(*rule) {
                steps.push(Step::SetRule {
                    member: at,
                    id: *id,
                });
            }
        }
        let is_proven = server.evaluated == server.newest && server.activation_lsn.is_some();
        if server.newest.is_some() && !is_proven {
            steps.push(Step::InForce(at));
        }
        let is_current = cluster.is_granted && cluster.epoch == epoch;
        if !is_current {
            steps.push(Step::Stop(at));
            return;
        }
        if let Some(change) = self.activation(world, cluster, at)
            && let Some(after) = self.states.after(world.cluster_state, change)
            && after != world.cluster_state
        {
            steps.push(Step::Activate(at));
        }
        for (id, _, _) in cluster.live.iter().filter(|live| live.1 == epoch) {
            let was_set = *id <= server.given && self.mutant == Wrong::SetAndWithdrawn;
            let change = Change::Withdraw { rule: *id };
            if (*id > server.given || was_set)
                && self.states.after(world.cluster_state, change).is_some()
            {
                steps.push(Step::Withdraw {
                    member: at,
                    id: *id,
                });
            }
        }
        if world.changes < self.bounds.changes {
            let newest = cluster.live.last().map(|live| live.2);
            for rule in self.quorums(world, at, 0xF) {
                if newest != Some(rule) {
                    steps.push(Step::Propose(rule));
                }
            }
        }
    }

    /// Returns the activation that follows from the primary's report on the newest sync quorum.
    fn activation(&self, world: &World, cluster: &StateSummary, at: usize) -> Option<Change> {
        let node = &world.members[at];
        // The activation LSN belongs to the newest sync quorum that was set. After a `Withdraw`,
        // `given` may be higher.
        let set = cluster.live.iter().rev().find(|live| {
            live.1 == cluster.epoch
                && live.0 <= node.server.given
                && Some(live.2) == node.server.newest
        });
        let (mut rule, mut x) = (set.map_or(0, |live| live.0), node.server.activation_lsn);
        if self.mutant == Wrong::OlderRuleApplied {
            rule = node.server.given;
        }
        let is_first = !cluster.is_activated;
        let is_premature = self.mutant == Wrong::ActivatedBeforeX && !is_first
            || self.mutant == Wrong::NoActivationBarrier && is_first;
        if is_premature && self.mutant == Wrong::NoActivationBarrier {
            rule = cluster.live.iter().find(|live| live.1 == cluster.epoch)?.0;
            x = Some(node.wal.len());
        }
        let (x, quorum) = (x?, cluster.live.iter().find(|live| live.0 == rule)?.2);
        let mut by = Quorum::empty(0);
        for member in 0..self.bounds.members {
            if let Some(incarnation) = quorum.incarnation_of(member) {
                let flushed = node.server.replies[member][usize::from(incarnation)];
                let lsn = |position: u8| Lsn(u64::from(position));
                let counts = has_flushed(lsn(x), lsn(flushed), lsn(node.wal.len()));
                let skips_check = self.mutant == Wrong::NameBeforeProvenance && flushed >= x;
                if counts || is_premature || skips_check {
                    by = by.with(member, incarnation);
                }
            }
        }
        Some(Change::Activate { rule, at: x, by })
    }
}

impl Model for Search {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let mut world = World::first(self.bounds.members, self.bounds.first());
        for step in self.bounds.prefix {
            let mut steps = Vec::new();
            self.actions(&world, &mut steps);
            assert!(
                steps.contains(step),
                "{step:?} is not among the enabled steps {steps:?}"
            );
            world = self.next_state(&world, *step).expect("the step is enabled");
        }
        vec![world]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let cluster = self.states.get(world.cluster_state);
        for at in 0..self.bounds.members {
            match world.members[at].primary_epoch {
                Some(epoch) => self.primary_steps(world, &cluster, at, epoch, steps),
                None => self.standby_steps(world, &cluster, at, steps),
            }
        }
        if cluster.epoch < self.bounds.epochs {
            if cluster.is_granted {
                steps.push(Step::Revoke);
            } else {
                self.sealing_steps(world, &cluster, steps);
            }
        }
    }

    fn next_state(&self, before: &World, step: Step) -> Option<World> {
        let cluster: Arc<StateSummary> = self.states.get(before.cluster_state);
        let mut world = before.clone();
        let target = cluster.epoch + 1;
        match step {
            Step::Write(at) => {
                world.members[at].wal.push(8 + world.writes);
                world.writes += 1;
                world.acknowledge(at, self.mutant);
            }
            Step::Deliver(at) => {
                let (to, _) = world.members[at].follows?;
                let end = world.members[at].wal.len() + 1;
                world.members[at].wal = world.members[usize::from(to)].wal.cut(end);
                world.reply(to.into(), at, self.mutant);
            }
            Step::Attach { member, to } => {
                world.members[member].follows = Some((to as u8, world.members[to].primary_epoch?));
                world.reply(to, member, self.mutant);
            }
            Step::Revoke => {
                world.cluster_state = self.states.after(world.cluster_state, Change::Revoke)?
            }
            Step::Promise(at) => world.members[at].promise = target,
            Step::Report(at) => {
                if self.mutant != Wrong::SealedWithReceiver {
                    world.members[at].follows = None;
                }
                world.seals[at] = Some(world.seal_of(at, target));
            }
            Step::FastForward { member, from } => {
                world.members[member].wal = world.members[from].wal;
                world.seals[member] = None;
            }
            Step::Grant {
                member,
                among,
                first,
            } => {
                let change = self.grant(before, member, among, first, target);
                world.cluster_state = self.states.after(world.cluster_state, change)?;
                if self.mutant != Wrong::ReportReused {
                    world.seals = [None; MAX_MEMBERS];
                }
            }
            Step::Promote { member, epoch } => {
                let fork = world.members[member].wal.len();
                world.promote(member, epoch);
                let change = Change::Promoted {
                    member: member as u8,
                    epoch,
                    fork,
                };
                world.cluster_state = self
                    .states
                    .after(world.cluster_state, change)
                    .unwrap_or(world.cluster_state);
            }
            Step::Propose(rule) => {
                world.changes += 1;
                world.cluster_state = self
                    .states
                    .after(world.cluster_state, Change::Propose(rule))?;
            }
            Step::SetRule { member, id } => {
                let rule = cluster.live.iter().find(|live| live.0 == id)?.2;
                let keeps = (self.mutant == Wrong::OlderRuleApplied).then_some((
                    world.members[member].server.given,
                    world.members[member].server.activation_lsn,
                ));
                world.set_rule(member, id, rule, self.mutant);
                // The leader still holds the activation LSN of the newer sync quorum.
                if let Some((given, x)) = keeps.filter(|(given, _)| *given > id) {
                    world.members[member].server.given = given;
                    world.members[member].server.activation_lsn = x;
                }
            }
            Step::InForce(at) => world.in_force(at),
            Step::Activate(at) => {
                let change = self.activation(before, &cluster, at)?;
                world.cluster_state = self.states.after(world.cluster_state, change)?;
                world.members[at].server.open = true;
                // From now on clients can read all of its WAL, whether or not it was acknowledged.
                if !cluster.is_activated {
                    let wal = world.members[at].wal;
                    world.visible |= wal.writes(wal.len());
                }
            }
            Step::Withdraw { member, id } => {
                let server = &mut world.members[member].server;
                server.given = server.given.max(id);
                world.cluster_state = self
                    .states
                    .after(world.cluster_state, Change::Withdraw { rule: id })?;
            }
            Step::Stop(at) => world.stop(at),
            Step::Degrade(at) => {
                world.members[at].server.evaluated = Some(Quorum::empty(0));
                world.acknowledge(at, self.mutant);
            }
            Step::Clone { member, from } => self.replace_data(&mut world, member, from, false)?,
            Step::Rewind { member, from } => self.replace_data(&mut world, member, from, true)?,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Search>> {
        vec![
            Property::always("no visible write is lost", |search: &Search, world| {
                search.has_visible_writes(world)
            }),
            Property::always(
                "a promoted member has every visible write",
                |search: &Search, world| search.has_visible_writes_when_promoted(world),
            ),
            Property::always("a timeline is opened once", |_, world: &World| {
                !world.is_opened_twice && world.has_one_history()
            }),
            Property::sometimes("another member serves", |search: &Search, world| {
                search.serves(world, |cluster| cluster.holder != 0)
            }),
            Property::sometimes("the same member serves again", |search: &Search, world| {
                search.serves(world, |cluster| cluster.holder == 0 && cluster.epoch > 1)
            }),
            Property::sometimes("the last epoch serves", |search: &Search, world| {
                search.serves(world, |cluster| cluster.epoch == search.bounds.epochs)
            }),
            Property::sometimes(
                "a write is acknowledged in a later epoch",
                |search: &Search, world| {
                    search.serves(world, |cluster| cluster.epoch > 1)
                        && world.visible != 0
                        && world.visible & !world.members[0].wal.writes(u8::MAX) != 0
                },
            ),
            Property::sometimes(
                "the sync quorum degrades to k = 0",
                |search: &Search, world| search.serves(world, |cluster| cluster.live[0].2.k() == 0),
            ),
            Property::sometimes("the sync quorum has k = 2", |search: &Search, world| {
                search.serves(world, |cluster| cluster.live[0].2.k() == 2)
            }),
            Property::sometimes("the old primary follows", |_, world: &World| {
                world.members[0].follows.is_some()
            }),
            Property::sometimes(
                "a new incarnation is a synchronous standby",
                |search: &Search, world| {
                    search.serves(world, |cluster| {
                        (0..MAX_MEMBERS)
                            .any(|member| cluster.live[0].2.incarnation_of(member) > Some(0))
                    })
                },
            ),
        ]
    }
}

impl Search {
    fn replace_data(
        &self,
        world: &mut World,
        member: usize,
        from: usize,
        is_rewind: bool,
    ) -> Option<()> {
        world.replace_data(member, from, is_rewind);
        let incarnation = world.members[member].incarnation;
        let change = Change::Describe {
            member: member as u8,
            life: incarnation,
        };
        world.cluster_state = self.states.after(world.cluster_state, change)?;
        Some(())
    }

    /// Whether there is an activated, open primary and `condition` holds.
    fn serves(&self, world: &World, condition: impl Fn(&StateSummary) -> bool) -> bool {
        let cluster = self.states.get(world.cluster_state);
        cluster.is_activated && world.members[cluster.holder].server.open && condition(&cluster)
    }

    /// The activated primary of the newest epoch has every write that a client has seen.
    fn has_visible_writes(&self, world: &World) -> bool {
        !self.states.get(world.cluster_state).is_activated
            || self.has_visible_writes_when_promoted(world)
    }

    /// The same property from promotion on, which is stronger and fails sooner.
    fn has_visible_writes_when_promoted(&self, world: &World) -> bool {
        let cluster = self.states.get(world.cluster_state);
        let primary = &world.members[cluster.holder];
        primary.primary_epoch != Some(cluster.epoch)
            || world.visible & !primary.wal.writes(primary.wal.len()) == 0
    }
}

/// The result of a search.
pub struct SearchResult {
    pub states: usize,
    pub edges: usize,
    pub depth: usize,
    pub cluster_states: usize,
    pub took: Duration,
    pub is_complete: bool,
    /// The situations reached, which show that the search is not vacuous.
    pub reached: Vec<&'static str>,
    /// The violated property and the steps that lead to it.
    pub counterexample: Option<(&'static str, Vec<Step>)>,
}

pub fn search(bounds: Bounds, mutant: Wrong, threads: usize, limit: Duration) -> SearchResult {
    let begun = std::time::Instant::now();
    let checker = Search::new(bounds, mutant)
        .checker()
        .threads(threads)
        .timeout(limit)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let took = begun.elapsed();
    let properties = checker.model().properties();
    let is_failure = |name: &str| {
        properties
            .iter()
            .any(|property| property.name == name && property.expectation.discovery_is_failure())
    };
    let (mut counterexample, mut reached) = (None, Vec::new());
    for (name, path) in checker.discoveries() {
        if is_failure(name) {
            counterexample = Some((name, path.into_actions()));
        } else {
            reached.push(name);
        }
    }
    reached.sort_unstable();
    SearchResult {
        states: checker.unique_state_count(),
        edges: checker.state_count(),
        depth: checker.max_depth(),
        cluster_states: checker.model().states.count(),
        is_complete: counterexample.is_none() && took < limit,
        took,
        reached,
        counterexample,
    }
}
