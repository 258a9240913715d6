//! Standby clusters and paired sites: switchover, promotion and handoff.

mod site_continuity;
mod site_location;
mod site_members;
mod site_promotion;
mod site_role;
mod site_shutdown;
mod site_upgrade;
mod standby_cluster;
mod survival;

use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::base::slot::SlotReport;
use cluster_core::features::failover::commands::Grant;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::leader::{advance_handoff, site_report};
use cluster_core::features::sites::role_change::target_obstacle;
use cluster_core::features::sites::state::{
    Confirmation, Contact, DemotionStage, HandoffStep, Offer, Pairing, RemoteProbe, RemoteServer,
    Side, SiteReport, SiteTerm, SiteView, StepState,
};
use cluster_core::features::slots::member::slot_report;
use cluster_core::features::slots::state::SlotListing;
use cluster_core::{
    Cause, ClusterState, ClusterView, Command, Epoch, Lsn, PostgresStatus, Reason, RequestId,
    RequestKind, TimelineId, Verdict, WalEnd, decide_cluster,
};

use crate::cluster::{commit, formed, must_apply, name, revoke, seal, serving, set};
use crate::failover::decisions::{Fixture, standby};
use crate::slots::cdc;

const LONG: Duration = Duration::from_secs(100);

pub fn remote() -> RemotePrimary {
    "db1:5432".parse().expect("valid address")
}

pub fn id() -> RequestId {
    RequestId("r".to_owned())
}

pub fn end(timeline: u32, lsn: u64) -> WalEnd {
    WalEnd {
        timeline: TimelineId(timeline),
        lsn: Lsn(lsn),
    }
}

pub fn term(number: u64, active: Side) -> SiteTerm {
    let id = format!("t{number}");
    SiteTerm { number, id, active }
}

pub fn offer(term: SiteTerm, end: WalEnd) -> Offer {
    Offer {
        id: id(),
        sequence: 1,
        by: String::new(),
        term,
        end,
        is_withdrawn: false,
    }
}

/// The leader of one site, and what it knows about the other.
pub struct Site {
    pub fixture: Fixture,
    pub other: Option<SiteReport>,
    unchanged_for: Duration,
    without_primary_for: Option<Duration>,
}

impl Site {
    pub fn unpaired(state: ClusterState) -> Site {
        Site {
            fixture: Fixture::at(state),
            other: None,
            unchanged_for: Duration::from_secs(2),
            without_primary_for: None,
        }
    }

    /// A standby cluster with a as its standby leader.
    pub fn passive(mode: Mode) -> Site {
        let mut state = formed(mode);
        state.settings.standby_cluster = Some(remote());
        let (member, why) = (name("a"), String::new());
        must_apply(&mut state, Command::SetStandbyLeader { member, why });
        let mut site = Site::unpaired(state);
        site.fixture.report("a").postgres = standby(200);
        site
    }

    /// Pairs the site as the second side, in term 1. The other site is unreachable.
    pub fn paired(mut self) -> Site {
        let is_passive = self.state().settings.standby_cluster.is_some();
        self.must(SiteCommand::Pair {
            pairing: Pairing {
                id: "pair".to_owned(),
                side: Side::Second,
                slot: "site".to_owned(),
                other_name: "other".parse().expect("valid name"),
                other_key: String::new(),
                other_peers: Vec::new(),
                other_postgres: remote(),
                other_networks: Vec::new(),
                other_cas: Vec::new(),
                tracking: None,
            },
            term: term(
                1,
                if is_passive {
                    Side::First
                } else {
                    Side::Second
                },
            ),
            highest_timeline: TimelineId(2),
            by: String::new(),
        });
        self
    }

    pub fn state(&mut self) -> &mut ClusterState {
        &mut self.fixture.state
    }

    /// The report of the other site, which becomes reachable in the same term.
    pub fn other(&mut self) -> &mut SiteReport {
        let term = self.fixture.state.site.term.clone();
        self.other.get_or_insert_with(|| SiteReport {
            pairing: "pair".to_owned(),
            term,
            ..SiteReport::default()
        })
    }

    pub fn accepts(&mut self, command: SiteCommand) -> bool {
        commit(self.state(), Command::Site(Box::new(command))).is_ok()
    }

    pub fn must(&mut self, command: SiteCommand) {
        must_apply(self.state(), Command::Site(Box::new(command)));
    }

    /// Makes a member a standby that has sealed for the next epoch.
    pub fn seal(&mut self, member: &str, end: WalEnd) {
        let mut own = seal(member, self.state().epoch().next().0, end.lsn.0);
        own.timeline = end.timeline;
        let report = self.fixture.report(member);
        (report.seal, report.postgres) = (Some(own), standby(end.lsn.0));
        if let PostgresStatus::Standby(standby) = &mut report.postgres {
            (standby.timeline, standby.receiver) = (end.timeline, None);
        }
    }

    pub fn seal_all(&mut self, end: WalEnd) {
        for member in ["a", "b", "c"] {
            self.seal(member, end);
        }
    }

    /// The primary, a, has stopped, and every member has sealed at 0/D2.
    pub fn release(&mut self) {
        let (epoch, member, why) = (Epoch(1), name("a"), Cause::DemoteCluster);
        must_apply(self.state(), Command::Release { epoch, member, why });
        self.seal_all(end(2, 210));
    }

    pub fn begin_demotion(&mut self, is_switchover: bool) {
        self.must(SiteCommand::BeginDemotion {
            id: id(),
            to: remote(),
            is_switchover,
            by: String::new(),
        });
    }

    pub fn stage(&mut self) -> DemotionStage {
        let demotion = self.state().site.demotion.clone();
        demotion.expect("a demotion").stage
    }

    /// Evaluates a query of the leader's view.
    pub fn ask<T>(&self, query: impl Fn(&ClusterView) -> T) -> T {
        let site = SiteView {
            contact: self
                .other
                .as_ref()
                .map_or(Contact::Unreachable, Contact::Report),
            unchanged_for: self.unchanged_for,
            without_primary_for: self.without_primary_for,
        };
        self.fixture.with_view(&[], |view| {
            query(&ClusterView {
                leading_for: LONG,
                ended_age: Duration::from_secs(5),
                site,
                ..view.clone()
            })
        })
    }

    /// Applies the leader's commands until it waits or has granted an epoch. Returns the grant, or
    /// the code of the last reason.
    pub fn run(&mut self) -> Result<Grant, &'static str> {
        for _ in 0..20 {
            let decided = self.ask(decide_cluster);
            let code = decided.reason().code();
            let Verdict::Propose(command, _) = decided.verdict else {
                return Err(code);
            };
            must_apply(self.state(), (*command).clone());
            if let Command::Grant(grant) = *command {
                return Ok(*grant);
            }
        }
        panic!("the leader never stops proposing");
    }

    pub fn waits(&mut self) -> &'static str {
        self.run().expect_err("no epoch is granted")
    }

    pub fn grants(&mut self) -> Grant {
        self.run().expect("an epoch is granted")
    }
}

/// An active site whose primary has stopped for a switchover, ahead of the other site.
fn stopped() -> Site {
    let mut site = Site::unpaired(serving()).paired();
    site.other().end = Some(end(2, 200));
    site.begin_demotion(true);
    assert_eq!(site.waits(), "site-demotion");
    assert_eq!(site.stage(), DemotionStage::Stopping);
    site.release();
    assert_eq!(site.waits(), "site-demotion");
    assert_eq!(site.stage(), DemotionStage::Stopped { end: end(2, 210) });
    site
}

#[test]
fn a_nofailover_member_with_the_most_wal_is_only_a_source_in_every_mode() {
    for mode in [Mode::Async, Mode::Sync, Mode::Strict] {
        let mut site = Site::passive(mode);
        site.fixture.report("a").tags.nofailover = true;
        site.state().settings.standby_cluster = None;
        // More than `maximum_lag_on_failover` ahead of the others.
        let most = end(1, 1 << 30);
        site.seal_all(end(1, 100));
        site.seal("a", most);
        assert_eq!(site.waits(), "fast-forward", "{mode:?}");
        let wanted = site.state().fast_forward.clone().expect("a fast-forward");
        assert_eq!((wanted.member, wanted.from), (name("b"), name("a")));
        site.seal("b", most);
        let grant = site.grants();
        assert_eq!((grant.member, grant.start), (name("b"), most.lsn));
    }
}

#[test]
fn a_switchover_is_aborted_unless_the_other_site_has_the_final_position() {
    // A later timeline may have forked before the final position.
    for other in [Some(end(2, 209)), Some(end(3, 900)), None] {
        let mut site = stopped();
        site.other().end = other;
        assert_eq!(site.waits(), "site-demotion");
        site.unchanged_for = LONG;
        let grant = site.grants();
        assert_eq!((grant.member, grant.start), (name("a"), Lsn(210)));
        assert_eq!(grant.timeline, TimelineId(4));
        std::assert_matches!(site.stage(), DemotionStage::Aborted { .. });
    }
}

#[test]
fn a_demotion_waits_while_the_primary_makes_progress() {
    let mut site = Site::unpaired(serving()).paired();
    site.other().end = Some(end(2, 200));
    site.begin_demotion(true);
    site.waits();
    site.unchanged_for = LONG * 10;
    site.fixture.advanced("a", 119);
    site.fixture.advanced("b", 0);
    site.waits();
    assert_eq!(site.stage(), DemotionStage::Stopping);
    site.fixture.advanced("a", 120);
    site.waits();
    std::assert_matches!(site.stage(), DemotionStage::Aborted { .. });
}

#[test]
fn a_switchover_waits_until_every_candidate_of_the_other_site_has_the_logical_slots() {
    let slot = slot_report("cdc", Some(&cdc(false)));
    let unusable = SlotReport {
        trouble: Some("lacks WAL".to_owned()),
        ..slot.clone()
    };
    for (on_c, may_stop) in [(None, false), (Some(&unusable), false), (Some(&slot), true)] {
        let mut passive = site_continuity::passive(Mode::Sync);
        for (member, copy) in [("a", Some(&slot)), ("b", Some(&slot)), ("c", on_c)] {
            passive.fixture.report(member).health.slots.observed =
                copy.into_iter().cloned().collect();
        }
        let mut site = Site::unpaired(serving()).paired();
        let health = &mut site.fixture.report("a").health;
        health.slots.observed = vec![slot.clone()];
        health.slots.status.listing = Some(SlotListing {
            epoch: Epoch(1),
            after_index: 0,
            has_logical_wal: true,
        });
        site.other().end = Some(end(2, 200));
        let report = passive.ask(site_report).expect("a report");
        (site.other().slot_copies, site.other().location) = (report.slot_copies, report.location);
        assert_eq!(site.ask(target_obstacle).is_none(), may_stop);
        site.begin_demotion(true);
        assert_eq!(site.waits(), "site-demotion");
        assert_eq!(site.stage() == DemotionStage::Stopping, may_stop);
    }
}

#[test]
fn an_offer_is_reclaimed_only_after_a_refusal() {
    let mut site = stopped();
    site.other().end = Some(end(2, 210));
    assert_eq!(site.waits(), "site-demotion");
    assert!(site.state().settings.standby_cluster.is_some());
    (site.other, site.unchanged_for) = (None, LONG);
    assert_eq!(site.waits(), "site-offer-in-doubt");
    site.other().refused_offers = 0;
    assert_eq!(site.waits(), "site-offer-in-doubt");
    site.other().refused_offers = 1;
    assert_eq!(site.grants().start, Lsn(210));
}

#[test]
fn an_offer_is_answered_once() {
    let offer = offer(term(1, Side::First), end(1, 200));
    let mut site = Site::passive(Mode::Sync).paired();
    site.must(SiteCommand::RefuseOffer(offer.clone()));
    assert!(!site.accepts(SiteCommand::AcceptOffer(offer.clone())));

    let mut site = Site::passive(Mode::Sync).paired();
    site.must(SiteCommand::AcceptOffer(offer.clone()));
    assert!(!site.accepts(SiteCommand::RefuseOffer(offer.clone())));
    let (to, by) = (remote(), String::new());
    site.must(SiteCommand::ForceDemotion { to, by });
    assert!(!site.accepts(SiteCommand::AcceptOffer(offer)));
}

#[test]
fn an_accepted_offer_waits_for_a_member_with_the_final_position() {
    let mut site = Site::passive(Mode::Async).paired();
    site.must(SiteCommand::AcceptOffer(offer(
        term(1, Side::First),
        end(3, 200),
    )));
    site.seal_all(end(3, 199));
    assert_eq!(site.waits(), "site-lacks-wal");
    site.seal("c", end(3, 200));
    let grant = site.grants();
    assert_eq!((grant.member, grant.timeline), (name("c"), TimelineId(4)));
}

#[test]
fn a_diverged_member_on_a_higher_timeline_is_not_promoted() {
    let other = term(2, Side::First);
    let (required, by) = (None, String::new());
    let forced = SiteCommand::Promote {
        id: id(),
        required,
        by,
    };
    for promotion in [
        SiteCommand::AcceptOffer(offer(other.clone(), end(1, 300))),
        forced,
    ] {
        let mut site = Site::unpaired(serving()).paired();
        site.must(SiteCommand::AdoptTerm(other.clone()));
        site.release();
        site.waits();
        // The site has followed the other one on timeline 1, but a is not rewound yet.
        let timeline = TimelineId(1);
        must_apply(site.state(), Command::SetFirstTimeline { timeline });
        site.seal_all(end(1, 300));
        site.seal("a", end(2, 900));
        site.must(promotion);
        let grant = site.grants();
        assert_eq!((grant.member, grant.parent), (name("b"), timeline));
        assert_eq!(grant.timeline, TimelineId(4));
    }
}

#[test]
fn a_forced_promotion_waits_until_a_reachable_site_is_fenced() {
    let mut site = Site::passive(Mode::Sync).paired();
    site.other().is_fenced = true;
    let (required, by) = (None, String::new());
    site.must(SiteCommand::Promote {
        id: id(),
        required,
        by,
    });
    site.seal_all(end(1, 200));
    assert_eq!(
        site.waits(),
        "site-fencing",
        "the report is from an earlier term"
    );
    site.other = None;
    site.other().is_fenced = true;
    site.grants();
}

/// An active site that has lost its primary and cannot reach the other site.
fn returning() -> Site {
    let mut site = Site::unpaired(serving()).paired();
    revoke(site.state());
    site.seal_all(end(2, 200));
    assert_eq!(site.waits(), "site-unconfirmed");
    site
}

#[test]
fn a_returning_site_opens_only_when_it_is_known_to_be_active() {
    let mut site = returning();
    site.other().is_passive = true;
    site.grants();

    let mut site = returning();
    site.must(SiteCommand::ConfirmActive { by: String::new() });
    site.grants();

    let mut site = returning();
    site.other().term = term(2, Side::First);
    site.waits();
    assert!(site.state().settings.standby_cluster.is_some() && site.state().site.is_fenced);
}

#[test]
fn a_local_failover_does_not_depend_on_the_other_site() {
    let mut site = returning();
    site.without_primary_for = Some(Duration::from_secs(5));
    site.grants();
}

#[test]
fn a_site_that_was_lost_after_a_grant_asks_before_the_activation() {
    let mut site = Site::unpaired(formed(Mode::Async)).paired();
    site.seal_all(end(1, 100));
    site.other().is_passive = true;
    let Grant {
        epoch,
        member,
        start: fork,
        ..
    } = site.grants();
    must_apply(
        site.state(),
        Command::Promoted {
            epoch,
            member,
            fork,
        },
    );
    site.other = None;
    assert_eq!(site.waits(), "site-unconfirmed");
    assert!(site.state().activated_quorum().is_none());
    site.other().is_passive = true;
    site.waits();
    assert!(site.state().activated_quorum().is_some());
}

#[test]
fn a_forced_failover_does_not_outlive_the_active_role() {
    let mut site = returning();
    let (kind, by) = (RequestKind::Failover { to: name("b") }, String::new());
    must_apply(site.state(), Command::Ask { id: id(), kind, by });
    assert_eq!(site.waits(), "site-unconfirmed");
    site.other().term = term(2, Side::First);
    site.waits();
    assert!(site.state().open_requests().is_empty());
}

/// A passive site in the resolution of a handoff to a and b, up to 0/C8 on timeline 2.
fn resolving() -> Site {
    let mut site = Site::passive(Mode::Sync).paired();
    site.must(SiteCommand::Resolve {
        id: id(),
        confirmation: Confirmation {
            members: set(&["a", "b"]),
            end: end(2, 200),
            last_commit_unix_ms: None,
        },
        promotes: false,
        by: String::new(),
    });
    site
}

fn step(site: &mut Site, step: HandoffStep) -> Option<StepState> {
    site.state()
        .site
        .handoff
        .as_ref()?
        .steps
        .get(&step)
        .cloned()
}

#[test]
fn a_handoff_promotes_only_a_participant_and_with_all_wal_of_the_site() {
    let mut site = resolving();
    site.seal_all(end(2, 200));
    site.seal("c", end(2, 300));
    site.waits();
    let (step, by) = (HandoffStep::Promotion, String::new());
    site.must(SiteCommand::BeginStep { id: id(), step, by });
    assert_eq!(site.waits(), "fast-forward");
    site.seal("a", end(2, 300));
    assert_eq!(site.grants().member, name("a"));
}

#[test]
fn the_limits_of_a_handoff_count_from_the_last_progress() {
    let mut replaying = resolving();
    for member in ["a", "b", "c"] {
        replaying.fixture.report(member).postgres = standby(100);
    }
    let mut promoting = resolving();
    promoting.seal_all(end(2, 200));
    promoting.waits();
    let (step, by) = (HandoffStep::Promotion, String::new());
    promoting.must(SiteCommand::BeginStep { id: id(), step, by });
    let mut cloning = resolving();
    let handoff = cloning.state().site.handoff.as_mut().expect("a handoff");
    let running = handoff.steps.remove(&HandoffStep::Resolution);
    handoff
        .steps
        .insert(HandoffStep::Reprovisioning, running.expect("a step"));
    handoff.confirmation = None;
    for (mut site, member, limit) in [
        (replaying, "a", 3600),
        (promoting, "b", 300),
        (cloning, "c", 300),
    ] {
        site.unchanged_for = LONG * 100;
        for (seconds, fails) in [(limit - 1, false), (limit, true)] {
            site.fixture.advanced(member, seconds);
            let verdict = site.ask(advance_handoff);
            let has_failed = matches!(verdict, Verdict::Propose(_, Reason::Handoff(_)));
            assert_eq!(has_failed, fails, "{member}: {verdict:?}");
        }
    }
}

#[test]
fn a_handoff_restarts_if_the_confirmed_state_cannot_be_verified() {
    let mut later_timeline = resolving();
    later_timeline.seal_all(end(3, 900));
    let mut lost_participant = resolving();
    lost_participant.fixture.silent("b");
    for mut site in [later_timeline, lost_participant] {
        site.waits();
        let resolution = step(&mut site, HandoffStep::Resolution);
        std::assert_matches!(resolution, Some(StepState::Failed { .. }));
        assert_eq!(step(&mut site, HandoffStep::Confirmation), None);
        assert!(!site.state().site.is_frozen());
    }
}

/// Sets what the primary's member finds at the target of an unpaired demotion.
fn probe(site: &mut Site, is_primary: bool, is_in_history: bool, end: WalEnd) {
    site.fixture.report("a").health.sites.remote = Some(Box::new(RemoteProbe {
        target: remote().to_string(),
        server: Some(RemoteServer {
            system_identifier: 1,
            is_primary,
            end,
            is_in_history,
        }),
        ..RemoteProbe::default()
    }));
}

#[test]
fn an_unpaired_site_is_demoted_to_another_primary_but_not_to_its_own() {
    for (timeline, is_demoted) in [(1, true), (2, false)] {
        let mut site = Site::unpaired(serving());
        probe(&mut site, true, true, end(timeline, 200));
        site.begin_demotion(false);
        site.unchanged_for = LONG;
        site.waits();
        assert!(site.state().site.open_demotion().is_none());
        assert_eq!(site.state().settings.standby_cluster.is_some(), is_demoted);
    }
}

#[test]
fn an_unpaired_site_stays_passive_if_its_target_is_promoted_too_early() {
    let mut site = Site::unpaired(serving());
    probe(&mut site, false, true, end(2, 200));
    site.begin_demotion(false);
    site.waits();
    site.release();
    assert_eq!(site.waits(), "site-demotion");
    probe(&mut site, true, false, end(11, 205));
    site.waits();
    std::assert_matches!(site.stage(), DemotionStage::Aborted { .. });
    assert!(site.state().settings.standby_cluster.is_some());
}
