//! The safety properties of a pair of sites, and the outcomes that the schedules must reach.

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::change::command::SiteCommand;
use cluster_core::change::{Command, invariants};
use cluster_core::model::site::{DemotionStage, Handoff, HandoffStep, SiteState};
use cluster_core::model::{RequestId, TimelineId};

use super::member::Record;
use super::site::Site;

pub const LOST_COMMIT: &str = "a commit was lost";
pub const OFFER_REUSED: &str = "an offer was used twice";
pub const SUPERSEDED_OPENS: &str = "a superseded site opened although it could ask";
pub const TWIN_TIMELINE: &str = "a timeline was allocated twice";

const SWITCHED: [&str; 2] = [
    "switchover to the first site",
    "switchover to the second site",
];
const DEMOTED: &str = "planned demotion";
const ABORTED: &str = "abort after the primary stopped";
const RECLAIMED: &str = "offer reclaimed";
const HANDED_OFF: &str = "handoff promoted a primary";
const CONTINUED: &str = "leader started the promotion of a handoff";
const PROTECTED: &str = "handoff completed";
const RESTARTED: &str = "handoff restarted";
const FORCED: &str = "forced promotion";
const SUPERSEDED: &str = "active site superseded";
const REJOINED: &str = "lost site rejoined";
const FAST_FORWARD: &str = "fast-forward in a promotion";
const SPLIT: &str = "two primaries after a forced promotion";
pub const REWOUND: &str = "member rewound";

/// Each must occur in a campaign. The last four are reason codes of a waiting leader.
pub const OUTCOMES: [&str; 19] = [
    SWITCHED[0],
    SWITCHED[1],
    DEMOTED,
    ABORTED,
    RECLAIMED,
    HANDED_OFF,
    CONTINUED,
    PROTECTED,
    RESTARTED,
    FORCED,
    SUPERSEDED,
    REJOINED,
    FAST_FORWARD,
    SPLIT,
    REWOUND,
    "site-unconfirmed",
    "site-fencing",
    "site-lacks-wal",
    "site-offer-in-doubt",
];

#[derive(Default)]
pub struct Checks {
    /// The first violated property.
    pub violation: Option<String>,
    pub outcomes: BTreeSet<&'static str>,
    /// For each site, the last commit that the primary of its latest epoch acknowledged.
    pub acknowledged: [Option<Record>; 2],
    /// For each demotion and handoff, the commit that the next primary must have.
    pub promised: BTreeMap<RequestId, Record>,
    /// A site began a term without consent, and the other has not been fenced since.
    is_forced: bool,
    term_changed_at: u64,
    used_offers: BTreeSet<RequestId>,
    timelines: BTreeSet<TimelineId>,
}

impl Checks {
    pub fn fail(&mut self, text: String) {
        self.violation.get_or_insert(text);
    }

    fn reach(&mut self, outcome: &'static str) {
        self.outcomes.insert(outcome);
    }

    /// Checks a command that has changed the state of site `own`.
    pub fn after_command(
        &mut self,
        sites: &[Site; 2],
        own: usize,
        (command, before): (&Command, &SiteState),
        now: u64,
    ) {
        let state = &sites[own].state;
        for text in invariants::check(state) {
            self.fail(format!("invariant: {text}"));
        }
        if state.site.term != before.term {
            self.term_changed_at = now;
        }
        match command {
            Command::Grant(grant) => {
                self.acknowledged[own] = None;
                if !self.timelines.insert(grant.timeline) {
                    self.fail(format!("{TWIN_TIMELINE}: {}", grant.timeline));
                }
            }
            Command::FastForward(_) if before.promotion.is_some() => self.reach(FAST_FORWARD),
            Command::Activate { .. } => self.after_activation(&sites[own], own, before),
            Command::Site(command) => self.after_site_command(sites, own, command, before),
            _ => {}
        }
    }

    fn after_site_command(
        &mut self,
        sites: &[Site; 2],
        own: usize,
        command: &SiteCommand,
        before: &SiteState,
    ) {
        let site = &sites[own].state.site;
        match command {
            SiteCommand::Demote { id } => {
                if let Some(record) = self.acknowledged[own] {
                    self.promised.insert(id.clone(), record);
                    let mut members = sites[1 - own].members.iter();
                    if !self.is_forced && !members.any(|member| member.wal.contains(record)) {
                        self.fail(format!("{LOST_COMMIT}: demoted without {}", record.end));
                    }
                }
                if site.open_demotion().is_none() {
                    self.reach(DEMOTED);
                }
            }
            SiteCommand::AcceptOffer(offer) => self.use_offer(&offer.id),
            SiteCommand::ReclaimOffer { id } => self.use_offer(id),
            SiteCommand::AbortDemotion { .. } => {
                let stage = before.demotion.as_ref().map(|demotion| &demotion.stage);
                if matches!(stage, Some(DemotionStage::Stopped { .. })) {
                    self.reach(ABORTED);
                }
            }
            SiteCommand::Promote { .. } | SiteCommand::BeginStep { .. } => {
                self.is_forced |= site.term != before.term;
                let is_requested = |handoff: &Handoff| handoff.promote_by.is_some();
                if before.promotion.is_none()
                    && site.promotion.is_some()
                    && site.handoff.as_ref().is_some_and(is_requested)
                {
                    self.reach(CONTINUED);
                }
            }
            SiteCommand::AdoptTerm(_) if sites[own].state.granted().is_some() => {
                self.reach(SUPERSEDED);
            }
            SiteCommand::OtherRejoined { .. } => self.reach(REJOINED),
            SiteCommand::RestartHandoff { .. } => self.reach(RESTARTED),
            SiteCommand::EndStep { .. }
                if site
                    .handoff
                    .as_ref()
                    .is_some_and(|all| all.next_step().is_none()) =>
            {
                self.reach(PROTECTED);
            }
            _ => {}
        }
    }

    fn use_offer(&mut self, id: &RequestId) {
        if !self.used_offers.insert(id.clone()) {
            self.fail(format!("{OFFER_REUSED}: {id}"));
        }
    }

    /// The first primary of a promoted site has what its demotion or handoff promised.
    fn after_activation(&mut self, site: &Site, own: usize, before: &SiteState) {
        let (Some(promotion), Some(epoch)) = (&before.promotion, site.state.granted()) else {
            return;
        };
        if let Some(record) = self.promised.get(&promotion.id).copied()
            && !site.member(&epoch.holder).wal.contains(record)
        {
            self.fail(format!(
                "{LOST_COMMIT}: {} lacks {}",
                epoch.holder, record.end
            ));
        }
        let handoff = before.handoff.as_ref();
        let is_handoff = handoff.is_some_and(|handoff| handoff.is_running(HandoffStep::Promotion));
        self.reach(match promotion.is_other_fenced {
            true if before.term.id == promotion.id.0 => SWITCHED[own],
            true => RECLAIMED,
            false if is_handoff => HANDED_OFF,
            false => FORCED,
        });
    }

    /// Checks a primary of site `own` that opens for writes. No report is older than `staleness`.
    pub fn on_opening(&mut self, sites: &[Site; 2], own: usize, staleness: u64) {
        let site = &sites[own];
        let is_superseded = sites[1 - own].state.site.term > site.state.site.term;
        let is_returning = self.term_changed_at + staleness < site.booted_at;
        if is_superseded && is_returning && site.reaches_other_since <= site.booted_at {
            self.fail(SUPERSEDED_OPENS.to_owned());
        }
    }

    /// Both sites accept writes only after an operator has promoted one without the other.
    pub fn after_tick(&mut self, sites: &[Site; 2]) {
        let [first, second] = sites.each_ref().map(|site| &site.state.site);
        let is_fenced = |site: &SiteState| site.is_fenced && !site.owns_term();
        if first.term == second.term && (is_fenced(first) || is_fenced(second)) {
            self.is_forced = false;
        }
        if sites.iter().all(|site| site.open_primary().is_some()) {
            self.reach(SPLIT);
            if !self.is_forced {
                self.fail("both sites accept writes".to_owned());
            }
        }
    }
}
