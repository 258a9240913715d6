//! The safety properties of sites. Each world also checks those in `checks/` for itself.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use cluster_core::base::durability::Mode;
use cluster_core::features::failover::commands::Grant;
use cluster_core::features::quorum_recovery::state::RaftGeneration;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::state::{DemotionStage, Offer, SiteState};
use cluster_core::{Applied, ClusterState, Command, RequestId, RequestKind, TimelineId, WalEnd};

use super::deployment::{Deployment, NAMES, STEP};
use super::outcomes::{Outcome, WAITS};
use crate::world::World;
use crate::world::network::Micros;
use crate::world::postgres::Data;
use crate::world::site::MAX_REPORT_AGE;

pub const LOST_COMMIT: &str = "a commit was lost";
pub const LAST_COPY: &str = "the last copy of a commit was overwritten";
pub const OFFER_REUSED: &str = "an offer was used twice";
pub const SUPERSEDED_OPENS: &str = "a superseded site opened although it could ask";
pub const TWIN_TIMELINE: &str = "a timeline was allocated twice";

#[derive(Default)]
pub struct Checks {
    /// The first violated property.
    pub violation: Option<String>,
    pub outcomes: BTreeSet<Outcome>,
    pub waits: BTreeSet<&'static str>,
    /// For each site, the position that an operator was last told would survive a handoff.
    pub confirmed: [Option<WalEnd>; 2],
    /// For each recovery plan without consent to a loss, the WAL that the paired site reported.
    pub paired_ends: BTreeMap<RaftGeneration, WalEnd>,
    /// For each demotion and handoff, the commit that the next primary must have.
    promised: BTreeMap<RequestId, WalEnd>,
    /// A site began a term without consent, and the other has not been fenced since.
    pub is_forced: bool,
    /// For each site, when a member lost its disk, and the data on it.
    pub lost_disks: [Vec<(Micros, Data)>; 2],
    term_changed_at: Micros,
    /// For each site, when the first daemon started after all were down.
    booted_at: [Micros; 2],
    was_open: [bool; 2],
    pub used_offers: BTreeSet<RequestId>,
    timelines: BTreeSet<TimelineId>,
}

impl Checks {
    pub fn fail(&mut self, text: String) {
        self.violation.get_or_insert(text);
    }

    pub fn require(&mut self, holds: bool, property: &str) {
        if !holds {
            self.fail(property.to_owned());
        }
    }

    pub fn reach(&mut self, outcome: Outcome) {
        self.outcomes.insert(outcome);
    }

    pub fn allocate(&mut self, timeline: TimelineId) {
        if !self.timelines.insert(timeline) {
            self.fail(format!("{TWIN_TIMELINE}: {timeline}"));
        }
    }
}

/// A committed command that has changed the state.
pub struct Change {
    pub command: Command,
    pub before: Rc<ClusterState>,
    pub after: Rc<ClusterState>,
}

/// The changes after the first `checked` entries, which it advances.
pub fn new_changes(world: &World, checked: &mut usize) -> Vec<Change> {
    let log = &world.log;
    let new = std::mem::replace(checked, log.committed.len())..log.committed.len();
    let change = |index: usize| Change {
        command: log.arena[log.committed[index] as usize]
            .stamp
            .command
            .clone(),
        before: Rc::clone(&log.states[index]),
        after: Rc::clone(&log.states[index + 1]),
    };
    let changed = new.filter(|index| log.outcomes[*index] == Ok(Applied::Changed));
    changed.map(change).collect()
}

/// Whether an operator has chosen the next primary, and so accepted the loss.
pub fn is_forced_failover(state: &ClusterState) -> bool {
    let request = state.moving_request();
    request.is_some_and(|request| matches!(request.kind, RequestKind::Failover { .. }))
}

pub fn intact_data(world: &World) -> impl Iterator<Item = &Data> {
    (0..world.nodes.len()).filter_map(|node| world.intact_data(node))
}

impl Deployment {
    /// Runs after every step.
    pub fn check(&mut self) {
        for own in 0..self.sites.len() {
            let site = &mut self.sites[own];
            for change in new_changes(&site.world, &mut site.checked) {
                self.check_change(own, &change);
            }
            self.check_overwritten(own);
        }
        if self.sites.len() == 2 {
            self.check_primaries();
        }
    }

    fn check_change(&mut self, own: usize, change: &Change) {
        let (before, after) = (&change.before.site, &change.after.site);
        if after.term != before.term {
            self.checks.term_changed_at = self.now;
        }
        match &change.command {
            Command::Grant(grant) => self.check_grant(own, &change.before, grant),
            Command::FastForward(_) if before.promotion.is_some() => {
                self.checks.reach(Outcome::FastForwardInPromotion);
            }
            Command::Activate { .. } => self.check_activation(own, change),
            Command::Site(command) => {
                self.note(own, || format!("commits {command:?}"));
                self.check_site_command(own, command, change);
            }
            _ => {}
        }
    }

    fn check_grant(&mut self, own: usize, before: &ClusterState, grant: &Grant) {
        if grant.continues {
            self.check_continuation(own, grant);
        } else {
            self.checks.allocate(grant.timeline);
        }
        let world = &self.sites[own].world;
        let node = world.index_of(&grant.member);
        let Some(mut data) = node.and_then(|node| world.data_of(node)).cloned() else {
            return;
        };
        data.history
            .retain(|(id, _)| grant.continues || *id != grant.timeline);
        data.end = grant.start;
        self.check_first_primary(own, before, &data);
        if let Some(promotion) = before.site.promotion.as_ref()
            && is_forced_failover(before)
        {
            self.checks.promised.remove(&promotion.id);
        }
        let site = self.sites[own].world.site();
        site.last_commit.take_if(|last| !data.contains(*last));
        // Within a site, these give up the commits that the new primary lacks.
        let accepts_loss = before.settings.mode == Mode::Async
            || before.open_recovery().is_some()
            || is_forced_failover(before);
        if accepts_loss && before.standby_leader.is_none() {
            for timeline in site.acknowledged.keys() {
                if before.ledger.entry(*timeline).is_some() || before.open_recovery().is_some() {
                    let end = data.end_on(*timeline).unwrap_or_default();
                    let known = site.given_up.entry(*timeline).or_insert(end);
                    *known = end.min(*known);
                }
            }
        }
    }

    /// The other site has no WAL where a timeline is continued. Each site checks its own members.
    fn check_continuation(&mut self, own: usize, grant: &Grant) {
        let other = self.sites.get(1 - own);
        let mut copies = other.into_iter().flat_map(|site| intact_data(&site.world));
        if copies.any(|data| data.end_on(grant.timeline) > Some(grant.start)) {
            let text = format!("{TWIN_TIMELINE}: {} is continued", grant.timeline);
            self.checks.fail(text);
        }
    }

    fn check_site_command(&mut self, own: usize, command: &SiteCommand, change: &Change) {
        let (before, after) = (&change.before.site, &change.after.site);
        let checks = &mut self.checks;
        match command {
            SiteCommand::Demote { id } => {
                if let Some(last) = self.sites[own].world.site().last_commit {
                    checks.promised.insert(id.clone(), last);
                    let mut copies = intact_data(&self.sites[1 - own].world);
                    let has_copy = copies.any(|data| data.contains(last));
                    // The report may be older than the loss of the disk that had the commit.
                    let oldest_report = self.now.saturating_sub(self.staleness + MAX_REPORT_AGE);
                    let mut lost = checks.lost_disks[1 - own].iter();
                    let is_excused =
                        lost.any(|(at, data)| *at >= oldest_report && data.contains(last));
                    if !(has_copy || checks.is_forced || is_excused) {
                        checks.fail(format!("{LOST_COMMIT}: demoted without {last}"));
                    }
                }
                if after.open_demotion().is_none() {
                    checks.reach(Outcome::Demoted);
                }
            }
            SiteCommand::AcceptOffer(Offer { id, .. }) | SiteCommand::ReclaimOffer { id } => {
                let is_new = checks.used_offers.insert(id.clone());
                checks.require(is_new, OFFER_REUSED);
            }
            SiteCommand::AbortDemotion { .. } => {
                let stage = before.demotion.as_ref().map(|demotion| &demotion.stage);
                if matches!(stage, Some(DemotionStage::Stopped { .. })) {
                    checks.reach(Outcome::AbortedAfterStop);
                }
            }
            SiteCommand::Resolve { .. } => {
                let id = after.handoff.as_ref().map(|handoff| handoff.id.clone());
                checks.promised.extend(id.zip(checks.confirmed[own]));
            }
            SiteCommand::Promote { .. } | SiteCommand::BeginStep { .. } => {
                checks.is_forced |= after.term != before.term;
                let handoff = after.handoff.as_ref();
                let is_requested = handoff.is_some_and(|handoff| handoff.promote_by.is_some());
                if is_requested && before.promotion.is_none() && after.promotion.is_some() {
                    checks.reach(Outcome::HandoffContinued);
                }
            }
            SiteCommand::DiscardDiverged { .. } => {
                let world = &mut self.sites[own].world;
                let mut given_up: Vec<Data> = intact_data(world).cloned().collect();
                // A member can apply the command and begin its rewind within one step.
                given_up.extend(
                    world
                        .site()
                        .overwritten
                        .iter()
                        .map(|(_, data)| data.clone()),
                );
                world.site().kept.extend(given_up);
                checks.reach(Outcome::Discarded);
            }
            SiteCommand::AdoptTerm(_) if change.after.granted().is_some() => {
                checks.reach(Outcome::Superseded);
            }
            SiteCommand::EndStep { .. } if before.is_unprotected() && !after.is_unprotected() => {
                checks.reach(Outcome::Protected);
            }
            SiteCommand::UpdatePairing { .. } => checks.reach(Outcome::PairingUpdated),
            SiteCommand::ForceDemotion { .. } => checks.reach(Outcome::DemotedByForce),
            SiteCommand::ConfirmActive { .. } => checks.reach(Outcome::ConfirmedActive),
            SiteCommand::OtherRejoined { .. } => checks.reach(Outcome::Rejoined),
            SiteCommand::RestartHandoff { .. } => checks.reach(Outcome::HandoffRestarted),
            SiteCommand::CancelHandoff { .. } => checks.reach(Outcome::HandoffCancelled),
            _ => {}
        }
    }

    /// The first primary of a promoted site has what its demotion or handoff promised.
    fn check_activation(&mut self, own: usize, change: &Change) {
        let (before, world) = (&change.before.site, &self.sites[own].world);
        let (Some(promotion), Some(epoch)) = (&before.promotion, change.after.granted()) else {
            return;
        };
        let data = world.index_of(&epoch.holder);
        if let Some(promised) = self.checks.promised.get(&promotion.id).copied()
            && let Some(data) = data.and_then(|node| world.data_of(node))
            && !data.contains(promised)
        {
            let text = format!("{LOST_COMMIT}: {} lacks {promised}", epoch.holder);
            self.checks.fail(text);
        }
        let switched = [Outcome::SwitchedToFirst, Outcome::SwitchedToSecond];
        self.checks.reach(match promotion.is_other_fenced {
            true if before.term.id == promotion.id.0 => switched[own],
            true => Outcome::OfferReclaimed,
            false if before.confirmation().is_some() => Outcome::HandedOff,
            false => Outcome::PromotedByForce,
        });
    }

    /// Every acknowledged commit in a data directory that is rewound or cloned is also on another
    /// member or in a kept copy, unless an operator or mode `async` has given it up.
    fn check_overwritten(&mut self, own: usize) {
        for (node, data) in std::mem::take(&mut self.sites[own].world.site().overwritten) {
            let worlds = || self.sites.iter().map(|site| &site.world);
            let models = || worlds().filter_map(|world| world.site.as_deref());
            for (timeline, begin) in data.history.iter().copied() {
                let ends = models().filter_map(|site| site.acknowledged.get(&timeline).copied());
                let lsn = ends.max().min(data.end_on(timeline)).unwrap_or_default();
                let limits = models().filter_map(|site| site.given_up.get(&timeline).copied());
                let lsn = limits.fold(lsn, Ord::min);
                let commit = WalEnd { timeline, lsn };
                let has_commit = |copy: &Data| copy.contains(commit);
                let waiting = self.recovery.iter().flat_map(|it| it.data_of_waiting());
                let mut copies = worlds().flat_map(intact_data).chain(waiting);
                if lsn <= begin || copies.any(has_commit) {
                    continue;
                }
                if models().flat_map(|site| &site.kept).any(has_commit) {
                    self.checks.reach(Outcome::LastCopyKept);
                } else {
                    let (site, name) = (NAMES[own], &self.sites[own].world.names[node]);
                    let text = format!("{LAST_COPY}: {commit}, on {name} of {site}");
                    self.checks.fail(text);
                }
            }
            if self.sites[own].is_passive() {
                self.checks.reach(Outcome::DivergedReplaced);
            }
        }
    }

    /// Both sites accept writes only after an operator has promoted one without the other.
    fn check_primaries(&mut self) {
        let checks = &mut self.checks;
        for (own, site) in self.sites.iter().enumerate() {
            let (world, other) = (&site.world, &self.sites[1 - own]);
            if world.nodes.iter().all(|host| !host.daemon_up) {
                checks.booted_at[own] = self.now + STEP;
            }
            let verdicts = world.nodes.iter().map(|one| one.leader_state.last_verdict);
            checks
                .waits
                .extend(verdicts.filter(|code| WAITS.contains(code)));
            // The guard of a thawed host needs a moment for its kill.
            let primary = world.open_primary();
            let is_open = primary.is_some_and(|node| world.nodes[node].thawed_until <= self.now);
            let opens = !std::mem::replace(&mut checks.was_open[own], is_open) && is_open;
            let is_superseded = other.state().site.term > site.state().site.term;
            let booted_at = checks.booted_at[own];
            let could_know = checks.term_changed_at + self.staleness + STEP < booted_at
                && site.inbound.reachable_since <= booted_at;
            checks.require(!(opens && is_superseded && could_know), SUPERSEDED_OPENS);
        }
        let [first, second] = [0, 1].map(|own| &self.sites[own].state().site);
        let is_fenced = |site: &SiteState| site.is_fenced && !site.owns_term();
        if first.term == second.term && (is_fenced(first) || is_fenced(second)) {
            checks.is_forced = false;
        }
        if checks.was_open == [true; 2] {
            checks.reach(Outcome::TwoPrimariesAfterForce);
            checks.require(checks.is_forced, "both sites accept writes");
        }
    }
}
