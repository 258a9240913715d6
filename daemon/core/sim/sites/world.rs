//! Two sites and the link between them, advanced in ticks. Times are milliseconds.

use cluster_core::change::command::{COMMAND_VERSION, InitialMember, SiteCommand};
use cluster_core::change::{Applied, Command, StampedCommand, apply};
use cluster_core::decide::leader::site::site_report;
use cluster_core::decide::{Verdict, decide_cluster};
use cluster_core::model::cluster::state::Identity;
use cluster_core::model::replication::standby_cluster::RemotePrimary;
use cluster_core::model::settings::Mode;
use cluster_core::model::site::{Contact, DemotionStage, Pairing, Side, SiteTerm};
use cluster_core::model::{ClusterId, Generation, Lsn, MemberKind, Settings, TimelineId};

use super::checks::Checks;
use super::member::{Member, SYSTEM_IDENTIFIER};
use super::site::{Leader, Site};
use crate::faults::mutant::Mutant;
use crate::world::random::Random;

pub const SECOND: u64 = 1000;
const TICK: u64 = 500;
/// On a working link, reports are lost for at most this long.
const LONGEST_LOSS: u64 = 2 * SECOND;
const NAMES: [&str; 2] = ["east", "west"];

pub struct World {
    pub now: u64,
    pub sites: [Site; 2],
    pub random: Random,
    pub checks: Checks,
    pub trace: Option<Vec<String>>,
    /// Whether operators do more than switchovers and aborts. If not, the sites must recover alone.
    pub has_forced_operations: bool,
    /// The chance of a fault in each tick, in thousandths.
    pub fault_rate: u64,
    /// The chance that a streaming member catches up in one step, in thousandths.
    pub streaming_rate: u64,
    /// The age of the oldest report that a member may still serve.
    pub staleness: u64,
    last_id: u64,
    mutant: Mutant,
    /// The refusals that [`Mutant::RefusalNotRecorded`] publishes without storing them.
    unrecorded_refusals: [Option<(SiteTerm, u64)>; 2],
}

/// The PostgreSQL servers of the site that `own` is paired with.
pub fn other_postgres(own: usize) -> RemotePrimary {
    let text = format!("{}:5432 slot=site", NAMES[1 - own]);
    text.parse().expect("valid address")
}

impl World {
    /// Two paired sites of one or three members, of which the first is about to choose a primary.
    pub fn new(seed: u64, mutant: Mutant, is_traced: bool) -> World {
        let mut random = Random::new(seed);
        let mut world = World {
            now: 0,
            sites: Default::default(),
            checks: Checks::default(),
            trace: is_traced.then(Vec::new),
            has_forced_operations: random.chance(650),
            fault_rate: random.between(5, 30),
            streaming_rate: random.between(150, 900),
            staleness: if random.chance(250) {
                30 * SECOND
            } else {
                3 * SECOND
            },
            random,
            last_id: 0,
            mutant,
            unrecorded_refusals: [None, None],
        };
        world.form(0, Side::First);
        world.form(1, Side::Second);
        world
    }

    fn form(&mut self, own: usize, side: Side) {
        let size = if self.random.chance(250) { 1 } else { 3 };
        let has_nofailover = self.random.chance(400);
        let members: Vec<Member> = (1..=size)
            .map(|node| {
                Member::new(
                    &format!("{}{node}", NAMES[own]),
                    node,
                    node == 3 && has_nofailover,
                )
            })
            .collect();
        let founder = |member: &Member| InitialMember {
            name: member.name.clone(),
            node: member.node,
            kind: MemberKind::Database,
            peer: String::new(),
        };
        let form = Command::Form {
            identity: Identity {
                id: ClusterId(NAMES[own].to_owned()),
                name: NAMES[own].parse().expect("valid name"),
                generation: Generation(1),
            },
            members: members.iter().map(founder).collect(),
            settings: Box::new(Settings {
                mode: Mode::Async,
                standby_cluster: (side == Side::Second).then(|| other_postgres(own)),
                ..Settings::default()
            }),
        };
        let member = members[0].name.clone();
        let initialized = Command::Initialized {
            member: member.clone(),
            system_identifier: SYSTEM_IDENTIFIER,
            timeline: TimelineId::FIRST,
        };
        let pair = Command::Site(Box::new(SiteCommand::Pair {
            pairing: Pairing {
                id: "pair".to_owned(),
                side,
                slot: "site".to_owned(),
                other_name: NAMES[1 - own].parse().expect("valid name"),
                other_key: String::new(),
                other_peers: Vec::new(),
                other_postgres: other_postgres(own),
                other_networks: Vec::new(),
                other_cas: Vec::new(),
                tracking: None,
            },
            term: SiteTerm::default(),
            highest_timeline: TimelineId::FIRST,
            by: String::new(),
        }));
        self.sites[own].members = members;
        for command in [form, Command::Initialize { member }, initialized, pair] {
            assert!(self.commit(own, command), "the site forms");
        }
    }

    /// A number that has not been used before.
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn note(&mut self, own: usize, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            let line = format!("{} {:.400}", NAMES[own], text());
            // A leader repeats its reason for waiting in every tick.
            let mut recent = trace.iter().rev().take(4);
            if !recent.any(|earlier| earlier.ends_with(&line)) {
                trace.push(format!("{:>7} {line}", self.now));
            }
        }
    }

    /// Applies a command if the site has a quorum, and returns whether the state changed.
    pub fn commit(&mut self, own: usize, command: Command) -> bool {
        if !self.sites[own].has_quorum(self.now) {
            return false;
        }
        let Some(command) = self.mutate(own, command) else {
            return false;
        };
        let stamp = StampedCommand {
            version: COMMAND_VERSION,
            at_unix_ms: self.now,
            command,
        };
        let site = &mut self.sites[own];
        // No rule reads these, and copying them would dominate the run time.
        site.state.history.clear();
        site.state.settings_log.clear();
        let before = site.state.clone();
        site.index += 1;
        let result = apply(&mut site.state, site.index, &stamp);
        site.update_timers(self.now);
        self.note(own, || format!("{result:?} {:?}", stamp.command));
        let is_changed = result == Ok(Applied::Changed);
        if is_changed {
            let change = (&stamp.command, &before.site);
            self.checks
                .after_command(&self.sites, own, change, self.now);
        } else if self.sites[own].state != before {
            self.checks
                .fail(format!("{result:?} changed the state: {:?}", stamp.command));
        }
        is_changed
    }

    /// The command as the mutant alters it, or `None` if the mutant drops it.
    fn mutate(&mut self, own: usize, mut command: Command) -> Option<Command> {
        let state = &self.sites[own].state;
        if let (Mutant::TimelinesWithoutParity, Command::Grant(grant)) = (self.mutant, &mut command)
        {
            let reserved = state.site.reserved_timeline.unwrap_or(TimelineId::FIRST);
            grant.timeline = state.ledger.highest().max(reserved).next();
        }
        let Command::Site(inner) = &mut command else {
            return Some(command);
        };
        let stage = state.site.open_demotion().map(|demotion| &demotion.stage);
        let is_offered = matches!(stage, Some(DemotionStage::Offered { .. }));
        match (self.mutant, &mut **inner) {
            (Mutant::FinalPositionNotChecked, SiteCommand::RecordFinalPosition { end, .. }) => {
                end.lsn = Lsn::ZERO;
            }
            (Mutant::ConfirmedPositionNotChecked, SiteCommand::Resolve { confirmation, .. }) => {
                confirmation.end.lsn = Lsn::ZERO;
            }
            (Mutant::RefusalNotRecorded, SiteCommand::RefuseOffer(offer)) => {
                self.unrecorded_refusals[own] = Some((offer.term.clone(), offer.sequence));
                return None;
            }
            (Mutant::ReclaimsWithoutRefusal, SiteCommand::AbortDemotion { id, .. })
                if is_offered =>
            {
                let id = id.clone();
                return Some(Command::Site(Box::new(SiteCommand::ReclaimOffer { id })));
            }
            _ => {}
        }
        Some(command)
    }

    /// Replaces the Raft leader. The command that it had in flight may still be committed.
    pub fn change_leader(&mut self, own: usize, gap: u64) {
        let in_flight = self.sites[own].leader.in_flight.take();
        if let Some(command) = in_flight.filter(|_| self.random.chance(500)) {
            self.commit(own, command);
        }
        self.sites[own].leader = Leader::elected_at(self.now + gap);
    }

    /// Observes, exchanges reports and lets each leader decide once.
    pub fn run_leaders(&mut self) {
        for own in 0..2 {
            if !self.sites[own].has_quorum(self.now) {
                self.change_leader(own, TICK);
            }
            self.sites[own].observe(self.now, TICK, &mut self.random);
            self.publish(own);
        }
        for own in 0..2 {
            self.poll(own);
            self.decide(own);
        }
        self.checks.after_tick(&self.sites);
        self.now += TICK;
    }

    fn publish(&mut self, own: usize) {
        let (now, site) = (self.now, &mut self.sites[own]);
        site.published.retain(|(at, _)| now <= at + self.staleness);
        if !site.has_quorum(now) {
            return;
        }
        let report = site.with_view(now, |view| site_report(&view));
        let mut report = report.expect("the site is paired");
        if let Some((term, sequence)) = &self.unrecorded_refusals[own]
            && *term == report.term
        {
            report.refused_offers = *sequence;
        }
        site.published.push_back((now, report));
    }

    /// Whether site `own` can get a report from the other site.
    pub fn reaches_other(&self, own: usize) -> bool {
        self.now >= self.sites[own].cut_until && self.sites[1 - own].has_quorum(self.now)
    }

    fn poll(&mut self, own: usize) {
        let (now, site) = (self.now, &self.sites[own]);
        if !self.reaches_other(own) {
            self.sites[own].reaches_other_since = now + TICK;
            return;
        }
        let last = site.received.as_ref().map_or(site.booted_at, |(at, _)| *at);
        if now < site.booted_at || now < last + LONGEST_LOSS && self.random.chance(400) {
            return;
        }
        let published = &self.sites[1 - own].published;
        let chosen = if self.random.chance(500) {
            published.back()
        } else {
            published.get(self.random.index(published.len()))
        };
        self.sites[own].received = chosen.map(|(_, report)| (now, report.clone()));
    }

    fn decide(&mut self, own: usize) {
        if let Some(command) = self.sites[own].leader.in_flight.take() {
            self.commit(own, command);
        }
        let site = &self.sites[own];
        if !site.has_quorum(self.now) || self.now < site.leader.since {
            return;
        }
        let is_deaf = self.mutant == Mutant::ReturningSiteDoesNotAsk
            && !site.is_passive()
            && site.open_primary().is_none();
        let decided = site.with_view(self.now, |mut view| {
            if is_deaf {
                view.site.contact = Contact::Unreachable;
                view.site.without_primary_for = Some(std::time::Duration::ZERO);
            }
            decide_cluster(&view)
        });
        match decided.verdict {
            // An operator's command may now be committed first.
            Verdict::Propose(command, _) if self.random.chance(300) => {
                self.sites[own].leader.in_flight = Some(*command);
            }
            Verdict::Propose(command, _) => {
                self.commit(own, *command);
            }
            Verdict::Wait(reason) => {
                if reason.code().starts_with("site-") {
                    self.checks.outcomes.insert(reason.code());
                }
                self.note(own, || format!("waits: {reason:?}"));
            }
            Verdict::Pass | Verdict::Voters(..) | Verdict::Elect(..) => {}
        }
    }
}
