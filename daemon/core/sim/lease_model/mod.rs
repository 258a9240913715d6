//! A small model of the lease protocol, for the exhaustive search in `search.rs`: three voters (two
//! members and a witness), discrete time, and steps that can be delayed indefinitely.
//!
//! It uses the core's `Granter`, `Holder` and `apply`, the real drift bound of 0.5 %, and the
//! presets `lan` (two ticks) and `fast` (one tick). Only mutants alter their inputs.

pub(super) mod search;
pub(super) mod states;

use std::time::Duration;

use cluster_core::base::lease::{
    BootTime, DRIFT_PER_MILLE, GRANULARITY, Granter, Holder, LeaderVote, Preset,
};
use cluster_core::{ClusterState, Epoch, MemberName, Phase};

use crate::lease_model::states::{Change, StateCache};

/// Nodes 0 and 1 are members, 2 is the witness.
pub const NODES: usize = 3;
pub const MEMBERS: usize = 2;

/// One tick of real time. The `lan` lease is two ticks: with drift, slightly more on one clock and
/// slightly less on another.
fn tick_length() -> Duration {
    Preset::Lan.times().lease / 2
}

/// Every lease has expired on every clock after this many ticks.
const USEFUL_TICKS: u8 = 3;

/// A deliberate protocol bug that the search must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wrong {
    /// The correct protocol.
    Nothing,
    /// The holder counts its lease from the reply instead of from before the request.
    CountedFromTheReply,
    /// The leader confirms a renewal without contacting a quorum.
    AnswersWithoutQuorum,
    /// Heartbeats acknowledged before the request arrived count as its confirmation.
    RoundBegunBeforeTheRequest,
    /// A new leader assumes that the old primary's lease has expired.
    NewLeaderDoesNotWait,
    /// A restarted leader counts the time before its start as already waited.
    RestartedLeaderCountsFromZero,
    /// The leader waits for exactly one lease, ignoring clock drift.
    WaitWithoutDrift,
    /// The guard kills the primary only when the daemon requests it.
    GuardDependsOnTheDaemon,
    /// The holder uses its own view of the lease length instead of the one in the reply.
    LeaseLengthNotInTheAnswer,
    /// A leader does not wait for a longer lease that it applies only after its start.
    ReadyForgetsALongerLease,
    /// A new leader waits only for the current lease length, although an earlier, longer lease is
    /// still valid.
    ForgetsThePreviousLength,
    /// A leader that restarts in its old term is ready immediately, although its state lags.
    ReadyAfterARestart,
    /// A member promotes on the grant alone, without a confirmed renewal.
    PromotesWithoutARenewal,
    /// A suspended primary resumes because its own copy of the cluster state still names it.
    ResumesOnOwnState,
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub ticks: u8,
    pub terms: u8,
    pub epochs: u8,
    pub in_flight: usize,
    pub restarts: u8,
    pub presets: u8,
    /// The cluster starts with the short lease.
    pub begins_short: bool,
    pub releases: bool,
    /// The initial leader.
    pub leader: usize,
    /// The nodes that may start an election.
    pub campaigns: [bool; NODES],
    /// Whether each node's clock runs fast.
    pub fast: [bool; NODES],
}

/// A renewal in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Flight {
    Asked {
        member: u8,
        epoch: u8,
        sent: u8,
    },
    Round {
        member: u8,
        epoch: u8,
        sent: u8,
        leader: u8,
        vote: LeaderVote,
        acks: u8,
    },
    Answered {
        member: u8,
        epoch: u8,
        sent: u8,
        lease: Duration,
    },
}

/// The Raft state of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Voter {
    pub ballot: LeaderVote,
    pub leading: Option<LeaderVote>,
    pub applied: u8,
    pub noop: Option<u8>,
    pub granter: Granter,
    /// Bit mask of the nodes that acknowledged a heartbeat of the initial leader before the search
    /// began. Only a mutant reads it.
    pub acked: u8,
}

/// The PostgreSQL and lease state of one member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Server {
    pub holder: Holder,
    pub used: u8,
    /// The epoch and the guard's deadline, while PostgreSQL is out of recovery.
    pub writable: Option<(u8, BootTime)>,
    /// The epoch of a suspended server. The model has no limit on a suspension.
    pub suspended: Option<u8>,
    pub releasing: Option<u8>,
}

/// The state of the whole model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub tick: u8,
    pub voters: [Voter; NODES],
    pub servers: [Server; MEMBERS],
    pub flights: Vec<Flight>,
    /// The ID of the cluster state after each committed entry.
    pub log: Vec<u16>,
    pub restarts: u8,
    pub presets: u8,
}

/// A transition of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Tick,
    Send {
        member: u8,
    },
    Receive {
        flight: u8,
        leader: u8,
    },
    Acknowledge {
        flight: u8,
        voter: u8,
    },
    Confirm {
        flight: u8,
    },
    Answer {
        flight: u8,
    },
    Promote {
        member: u8,
    },
    Stop {
        member: u8,
    },
    Campaign {
        node: u8,
        with: u8,
    },
    Commit {
        leader: u8,
        with: u8,
        change: Change,
    },
    Apply {
        node: u8,
    },
    Restart {
        node: u8,
        back: u8,
    },
}

fn vote(term: u64, node: u64) -> LeaderVote {
    LeaderVote { term, node }
}

/// Returns the node's clock reading at `tick`.
pub fn clock(bounds: &Bounds, node: usize, tick: u8) -> BootTime {
    let drift = u64::from(DRIFT_PER_MILLE);
    let rate = if bounds.fast[node] {
        1000 + drift
    } else {
        1000 - drift
    };
    BootTime(Duration::from_micros(
        u64::from(tick) * tick_length().as_millis() as u64 * rate + 1_000_000_000,
    ))
}

/// Returns the lease length for which the core waits exactly `lease`.
fn without_drift(lease: Duration) -> Duration {
    (lease - GRANULARITY) * (1000 - DRIFT_PER_MILLE) / (1000 + DRIFT_PER_MILLE)
}

impl State {
    /// Returns the initial state: one node leads, and member 0 is the primary of epoch 1 with its
    /// first renewal just confirmed.
    pub fn first(bounds: &Bounds, states: &StateCache) -> State {
        let begin = states.first();
        let lease = states.get(begin).longest_lease();
        let first = vote(1, bounds.leader as u64);
        let voters = [0, 1, 2].map(|node| Voter {
            ballot: first,
            leading: None,
            applied: 0,
            noop: None,
            granter: Granter::started(clock(bounds, node, 0)),
            acked: 0,
        });
        let idle = Server {
            holder: Holder::default(),
            used: 0,
            writable: None,
            suspended: None,
            releasing: None,
        };
        let mut state = State {
            tick: 0,
            voters,
            servers: [idle.clone(), idle],
            flights: Vec::new(),
            log: vec![begin],
            restarts: 0,
            presets: 0,
        };
        let leader = &mut state.voters[bounds.leader];
        leader.leading = Some(first);
        leader.acked = 0b111;
        leader.granter.lead(first, lease);
        leader.granter.ready(first, lease);
        leader.granter.confirm(lease);
        let server = &mut state.servers[0];
        server
            .holder
            .confirmed(Epoch(1), clock(bounds, 0, 0), lease);
        server.used = 1;
        server.writable = Some((1, server.holder.valid_until));
        state
    }

    /// Whether a member that does not hold the newest epoch is writable.
    pub fn has_split_brain(&self, states: &StateCache) -> bool {
        let holder = states.holder(*self.log.last().unwrap_or(&0));
        (0..MEMBERS).any(|member| self.servers[member].writable.is_some() && holder != member)
    }

    fn obey(&mut self, node: usize, vote: LeaderVote) {
        let voter = &mut self.voters[node];
        voter.ballot = vote;
        if voter.leading.is_some_and(|own| own != vote) {
            voter.leading = None;
            voter.granter.follow();
        }
    }

    fn is_ready(&self, node: usize) -> Option<LeaderVote> {
        let voter = &self.voters[node];
        voter.leading.filter(|vote| voter.granter.is_ready(*vote))
    }

    /// Returns all enabled steps.
    pub fn steps(&self, bounds: &Bounds, states: &StateCache, mutant: Wrong) -> Vec<Step> {
        let mut steps = Vec::with_capacity(24);
        if self.tick < bounds.ticks {
            steps.push(Step::Tick);
        }
        self.member_steps(bounds, states, mutant, &mut steps);
        self.flight_steps(mutant, &mut steps);
        for node in 0..NODES as u8 {
            let voter = &self.voters[usize::from(node)];
            if usize::from(voter.applied) + 1 < self.log.len() {
                steps.push(Step::Apply { node });
            }
            if self.restarts < bounds.restarts {
                steps.push(Step::Restart { node, back: 0 });
                if voter.applied > 0 {
                    steps.push(Step::Restart { node, back: 1 });
                }
            }
            for other in (0..NODES as u8).filter(|other| *other != node) {
                self.pair_steps(node, other, bounds, states, &mut steps);
            }
        }
        steps
    }

    fn member_steps(
        &self,
        bounds: &Bounds,
        states: &StateCache,
        mutant: Wrong,
        steps: &mut Vec<Step>,
    ) {
        for member in 0..MEMBERS as u8 {
            let server = &self.servers[usize::from(member)];
            let applied_state = self.log[usize::from(self.voters[usize::from(member)].applied)];
            let held = states
                .granted(applied_state)
                .filter(|(_, holder)| *holder == usize::from(member));
            let mine = self
                .flights
                .iter()
                .filter(|flight| flight.member() == member)
                .count();
            if let Some((epoch, _)) = held {
                let again = Flight::Asked {
                    member,
                    epoch,
                    sent: self.tick,
                };
                if mine < bounds.in_flight && !self.flights.contains(&again) {
                    steps.push(Step::Send { member });
                }
                let now = clock(bounds, usize::from(member), self.tick);
                let lasts = server.holder.epoch == Epoch(u64::from(epoch))
                    && now < server.holder.valid_until;
                let may = lasts || mutant == Wrong::PromotesWithoutARenewal;
                let resumes = mutant == Wrong::ResumesOnOwnState && server.suspended == Some(epoch);
                if server.used < epoch && server.writable.is_none() && may || resumes {
                    steps.push(Step::Promote { member });
                }
            }
            if bounds.releases && (server.writable.is_some() || server.suspended.is_some()) {
                steps.push(Step::Stop { member });
            }
        }
    }

    fn flight_steps(&self, mutant: Wrong, steps: &mut Vec<Step>) {
        for (index, flight) in self.flights.iter().enumerate() {
            let index = index as u8;
            match flight {
                Flight::Asked { .. } => {
                    for leader in 0..NODES {
                        if self.is_ready(leader).is_some() {
                            steps.push(Step::Receive {
                                flight: index,
                                leader: leader as u8,
                            });
                        }
                    }
                }
                Flight::Round {
                    leader, vote, acks, ..
                } => {
                    for voter in 0..NODES as u8 {
                        let may = self.voters[usize::from(voter)].ballot <= *vote;
                        if voter != *leader && acks & (1 << voter) == 0 && may {
                            steps.push(Step::Acknowledge {
                                flight: index,
                                voter,
                            });
                        }
                    }
                    if acks.count_ones() >= 2 || mutant == Wrong::AnswersWithoutQuorum {
                        steps.push(Step::Confirm { flight: index });
                    }
                }
                Flight::Answered { .. } => steps.push(Step::Answer { flight: index }),
            }
        }
    }

    /// Adds the steps that `node` can take with one other voter, which makes a quorum of three.
    fn pair_steps(
        &self,
        node: u8,
        with: u8,
        bounds: &Bounds,
        states: &StateCache,
        steps: &mut Vec<Step>,
    ) {
        let (own, other) = (
            &self.voters[usize::from(node)],
            &self.voters[usize::from(with)],
        );
        let next = own.ballot.term.max(other.ballot.term) + 1;
        if next <= u64::from(bounds.terms) && bounds.campaigns[usize::from(node)] {
            steps.push(Step::Campaign { node, with });
        }
        let Some(leading) = own.leading.filter(|leading| other.ballot <= *leading) else {
            return;
        };
        let mut commit = |change| {
            steps.push(Step::Commit {
                leader: node,
                with,
                change,
            })
        };
        if own.noop.is_none() && !own.granter.is_ready(leading) {
            commit(Change::Noop);
        }
        if !own.granter.is_ready(leading) {
            return;
        }
        let applied_state = self.log[usize::from(own.applied)];
        let state = states.get(applied_state);
        let epoch = states.epoch(applied_state);
        match state
            .latest_epoch
            .as_ref()
            .map(|epoch_state| epoch_state.phase)
        {
            Some(Phase::Granted) => commit(Change::Revoke),
            Some(phase) if epoch < bounds.epochs => {
                for member in 0..MEMBERS as u8 {
                    let is_same = states.holder(applied_state) == usize::from(member);
                    let may = is_same || phase == Phase::Released || own.granter.lease_waited_out();
                    if may && usize::from(own.applied) + 1 == self.log.len() {
                        commit(Change::Grant { member });
                    }
                }
            }
            Some(_) | None => {}
        }
        if self.presets < bounds.presets && state.previous_lease.is_none() {
            commit(Change::OtherPreset);
        }
        for member in 0..MEMBERS as u8 {
            if let Some(epoch) = self.servers[usize::from(member)].releasing {
                commit(Change::Release { member, epoch });
            }
        }
    }

    /// Returns the state after `step`.
    pub fn after(
        &self,
        step: Step,
        bounds: &Bounds,
        states: &mut StateCache,
        mutant: Wrong,
    ) -> State {
        let mut next = self.clone();
        match step {
            Step::Tick => next.advance_time(bounds, mutant),
            Step::Send { member } => {
                let applied_state = self.log[usize::from(self.voters[usize::from(member)].applied)];
                let epoch = states.epoch(applied_state);
                next.flights.push(Flight::Asked {
                    member,
                    epoch,
                    sent: self.tick,
                });
            }
            Step::Receive { flight, leader } => next.receive(flight, leader, mutant),
            Step::Acknowledge { flight, voter } => {
                if let Flight::Round { vote, acks, .. } = &mut next.flights[usize::from(flight)] {
                    *acks |= 1 << voter;
                    let vote = *vote;
                    next.obey(usize::from(voter), vote);
                }
            }
            Step::Confirm { flight } => next.confirm(flight, states, mutant),
            Step::Answer { flight } => next.answer(flight, bounds, states, mutant),
            Step::Promote { member } => {
                let applied_state = self.log[usize::from(self.voters[usize::from(member)].applied)];
                let server = &mut next.servers[usize::from(member)];
                if mutant == Wrong::PromotesWithoutARenewal {
                    let epoch = Epoch(u64::from(states.epoch(applied_state)));
                    let now = clock(bounds, usize::from(member), self.tick);
                    let lease = states.get(applied_state).settings.times().lease;
                    server.holder.confirmed(epoch, now, lease);
                }
                let epoch = server.holder.epoch.0 as u8;
                server.used = epoch;
                server.suspended = None;
                server.writable = Some((epoch, server.holder.valid_until));
            }
            Step::Stop { member } => {
                let server = &mut next.servers[usize::from(member)];
                server.releasing = server
                    .writable
                    .map(|(epoch, _)| epoch)
                    .or(server.suspended.take());
                server.writable = None;
            }
            Step::Campaign { node, with } => next.campaign(node, with, states, mutant),
            Step::Commit {
                leader,
                with,
                change,
            } => next.commit(leader, with, change, states),
            Step::Apply { node } => next.apply(node, states, mutant),
            Step::Restart { node, back } => next.restart(node, back, bounds, states, mutant),
        }
        let depends_on_old_answers = matches!(
            mutant,
            Wrong::CountedFromTheReply | Wrong::LeaseLengthNotInTheAnswer
        );
        if !depends_on_old_answers {
            next.normalize(bounds, mutant);
        }
        next.flights.sort_unstable();
        next
    }

    /// Normalizes the state, so that states that differ only in irrelevant details are equal.
    fn normalize(&mut self, bounds: &Bounds, mutant: Wrong) {
        let tick = self.tick;
        let holders = [self.servers[0].holder, self.servers[1].holder];
        self.flights.retain(|flight| {
            // A request older than the longest lease cannot extend any lease.
            let is_late = flight.sent() + USEFUL_TICKS <= tick;
            let holder = holders[usize::from(flight.member())];
            let extends = match flight {
                Flight::Answered {
                    member,
                    sent,
                    lease,
                    epoch,
                } => {
                    let until = clock(bounds, usize::from(*member), *sent).after(*lease);
                    let of = Epoch(u64::from(*epoch));
                    of > holder.epoch || of == holder.epoch && until > holder.valid_until
                }
                Flight::Asked { .. } | Flight::Round { .. } => true,
            };
            !is_late && extends
        });
        for (member, server) in self.servers.iter_mut().enumerate() {
            let now = clock(bounds, member, tick);
            server.holder.renewed_at = BootTime::default();
            if server.holder.valid_until <= now {
                server.holder.valid_until = BootTime::default();
            }
        }
        let highest = self
            .voters
            .iter()
            .map(|voter| voter.ballot.term)
            .max()
            .unwrap_or(0);
        let above = |vote: LeaderVote| {
            self.voters
                .iter()
                .filter(|voter| voter.ballot > vote)
                .count()
                >= 2
        };
        let is_over = self
            .voters
            .each_ref()
            .map(|voter| voter.leading.is_some_and(above));
        for (node, voter) in self.voters.iter_mut().enumerate() {
            let needs_quorum = !matches!(
                mutant,
                Wrong::AnswersWithoutQuorum | Wrong::RoundBegunBeforeTheRequest
            );
            if is_over[node] && needs_quorum {
                // Two of three voters have a higher vote, so this leader cannot reach a quorum
                // again.
                voter.leading = None;
            }
            let may_lead = highest < u64::from(bounds.terms) && bounds.campaigns[node];
            if voter.leading.is_none() && !may_lead {
                // This node can never lead again.
                voter.granter = Granter::started(BootTime::default());
                voter.noop = None;
                if node >= MEMBERS {
                    voter.applied = self.log.len() as u8 - 1;
                }
            }
        }
        let kept = bounds.restarts.saturating_sub(self.restarts);
        let min_applied = self
            .voters
            .iter()
            .map(|voter| voter.applied)
            .min()
            .unwrap_or(0);
        let gone = min_applied.saturating_sub(kept);
        self.log.drain(..usize::from(gone));
        for voter in &mut self.voters {
            voter.applied -= gone;
            voter.noop = voter.noop.map(|noop| noop.saturating_sub(gone));
        }
    }

    fn advance_time(&mut self, bounds: &Bounds, mutant: Wrong) {
        self.tick += 1;
        for node in 0..NODES {
            let now = clock(bounds, node, self.tick);
            self.voters[node].granter.advance_to(now, tick_length());
        }
        for member in 0..MEMBERS {
            let now = clock(bounds, member, self.tick);
            let server = &mut self.servers[member];
            // The guard suspends the primary at the last permitted instant.
            if server.writable.is_some_and(|(_, deadline)| now >= deadline)
                && mutant != Wrong::GuardDependsOnTheDaemon
            {
                server.suspended = server.writable.take().map(|(epoch, _)| epoch);
            }
        }
    }

    fn receive(&mut self, index: u8, leader: u8, mutant: Wrong) {
        let Flight::Asked {
            member,
            epoch,
            sent,
        } = self.flights[usize::from(index)]
        else {
            return;
        };
        let voter = &self.voters[usize::from(leader)];
        let Some(vote) = voter.leading else { return };
        let old = if mutant == Wrong::RoundBegunBeforeTheRequest {
            voter.acked
        } else {
            0
        };
        let acks = (1 << leader) | old;
        self.flights[usize::from(index)] = Flight::Round {
            member,
            epoch,
            sent,
            leader,
            vote,
            acks,
        };
    }

    /// Checks readiness and the grant, records the confirmation and replies, in one atomic step.
    fn confirm(&mut self, index: u8, states: &StateCache, mutant: Wrong) {
        let Flight::Round {
            member,
            epoch,
            sent,
            leader,
            vote,
            ..
        } = self.flights[usize::from(index)]
        else {
            return;
        };
        let voter = &mut self.voters[usize::from(leader)];
        let applied_state = self.log[usize::from(voter.applied)];
        let is_still_granted = states.granted(applied_state) == Some((epoch, usize::from(member)));
        if !voter.granter.is_ready(vote) || !is_still_granted {
            self.flights.remove(usize::from(index));
            return;
        }
        let lease = states.get(applied_state).settings.times().lease;
        voter.granter.confirm(match mutant {
            Wrong::WaitWithoutDrift => without_drift(lease),
            _ => lease,
        });
        self.flights[usize::from(index)] = Flight::Answered {
            member,
            epoch,
            sent,
            lease,
        };
    }

    fn answer(&mut self, index: u8, bounds: &Bounds, states: &StateCache, mutant: Wrong) {
        let Flight::Answered {
            member,
            epoch,
            sent,
            lease,
        } = self.flights.remove(usize::from(index))
        else {
            return;
        };
        let node = usize::from(member);
        let applied_state = self.log[usize::from(self.voters[node].applied)];
        let sent = match mutant {
            Wrong::CountedFromTheReply => clock(bounds, node, self.tick),
            _ => clock(bounds, node, sent),
        };
        let lease = match mutant {
            Wrong::LeaseLengthNotInTheAnswer => states.get(applied_state).settings.times().lease,
            _ => lease,
        };
        let server = &mut self.servers[node];
        let before = server.holder;
        server
            .holder
            .confirmed(Epoch(u64::from(epoch)), sent, lease);
        debug_assert!(server.holder.epoch >= before.epoch);
        let until = server.holder.valid_until;
        let is_valid = server.holder.epoch == Epoch(u64::from(epoch))
            && clock(bounds, node, self.tick) < until;
        if server
            .suspended
            .take_if(|of| *of == epoch && is_valid)
            .is_some()
        {
            server.writable = Some((epoch, until));
        }
        if let Some((of, deadline)) = &mut server.writable
            && *of == epoch
        {
            *deadline = (*deadline).max(server.holder.valid_until);
        }
    }

    fn lease_waited_by(state: &ClusterState, mutant: Wrong) -> Duration {
        match mutant {
            Wrong::NewLeaderDoesNotWait => Duration::ZERO,
            Wrong::WaitWithoutDrift => without_drift(state.longest_lease()),
            Wrong::ForgetsThePreviousLength => state.settings.times().lease,
            _ => state.longest_lease(),
        }
    }

    fn campaign(&mut self, node: u8, with: u8, states: &StateCache, mutant: Wrong) {
        let (node, with) = (usize::from(node), usize::from(with));
        let term = self.voters[node]
            .ballot
            .term
            .max(self.voters[with].ballot.term)
            + 1;
        let vote = vote(term, node as u64);
        self.obey(node, vote);
        self.obey(with, vote);
        let applied_state = self.log[usize::from(self.voters[node].applied)];
        let lease = State::lease_waited_by(states.get(applied_state), mutant);
        let voter = &mut self.voters[node];
        voter.leading = Some(vote);
        voter.noop = None;
        voter.acked = 0;
        voter.granter.lead(vote, lease);
    }

    fn commit(&mut self, leader: u8, with: u8, change: Change, states: &mut StateCache) {
        let Some(vote) = self.voters[usize::from(leader)].leading else {
            return;
        };
        self.obey(usize::from(with), vote);
        let newest = *self.log.last().unwrap_or(&0);
        let after = states.apply(newest, change);
        self.log.push(after);
        match change {
            Change::Noop => {
                self.voters[usize::from(leader)].noop = Some(self.log.len() as u8 - 1);
            }
            Change::OtherPreset => self.presets += 1,
            Change::Release { member, .. } => self.servers[usize::from(member)].releasing = None,
            Change::Revoke | Change::Grant { .. } => {}
        }
    }

    fn apply(&mut self, node: u8, states: &StateCache, mutant: Wrong) {
        let voter = &mut self.voters[usize::from(node)];
        voter.applied += 1;
        let applied_state = self.log[usize::from(voter.applied)];
        if let (Some(noop), Some(vote)) = (voter.noop, voter.leading)
            && voter.applied >= noop
        {
            voter.noop = None;
            let lease = match mutant {
                Wrong::ReadyForgetsALongerLease => Duration::ZERO,
                Wrong::RestartedLeaderCountsFromZero if self.restarts > 0 => Duration::ZERO,
                _ => State::lease_waited_by(states.get(applied_state), mutant),
            };
            voter.granter.ready(vote, lease);
        }
    }

    /// Restarts the daemon. A leader resumes its term, but its applied state may lag.
    fn restart(&mut self, node: u8, back: u8, bounds: &Bounds, states: &StateCache, mutant: Wrong) {
        self.restarts += 1;
        let now = clock(bounds, usize::from(node), self.tick);
        let voter = &mut self.voters[usize::from(node)];
        voter.applied -= back;
        voter.noop = None;
        voter.granter = Granter::started(now);
        let applied_state = self.log[usize::from(voter.applied)];
        if let Some(vote) = voter.leading {
            let lease = match mutant {
                Wrong::RestartedLeaderCountsFromZero => Duration::ZERO,
                _ => State::lease_waited_by(states.get(applied_state), mutant),
            };
            voter.granter.lead(vote, lease);
            if mutant == Wrong::ReadyAfterARestart {
                voter.granter.ready(vote, lease);
            }
        }
        self.flights.retain(|flight| match flight {
            Flight::Round { leader, .. } => *leader != node,
            Flight::Asked { .. } => true,
            Flight::Answered { member, .. } => *member != node,
        });
        if let Some(server) = self.servers.get_mut(usize::from(node)) {
            // The daemon recovers the epoch and deadline from the armed guard.
            server.holder = Holder::default();
            if let Some((epoch, deadline)) = server.writable {
                server.holder.epoch = Epoch(u64::from(epoch));
                server.holder.valid_until = deadline;
            }
        }
    }
}

impl Flight {
    fn sent(&self) -> u8 {
        match self {
            Flight::Asked { sent, .. }
            | Flight::Round { sent, .. }
            | Flight::Answered { sent, .. } => *sent,
        }
    }

    fn member(&self) -> u8 {
        match self {
            Flight::Asked { member, .. }
            | Flight::Round { member, .. }
            | Flight::Answered { member, .. } => *member,
        }
    }
}

/// Returns the name of a member.
pub fn member_name(member: usize) -> MemberName {
    ["a", "b"][member].parse().expect("valid name")
}

/// The search's bounds assume that the short lease is waited out in one tick, on the slowest clock.
#[test]
fn the_fast_lease_is_one_tick() {
    let slowest = tick_length() * (1000 - DRIFT_PER_MILLE) / 1000;
    let wait = cluster_core::base::lease::wait_for(Preset::Fast.times().lease);
    assert!(wait <= slowest, "{wait:?} exceeds {slowest:?}");
}
