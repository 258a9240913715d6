//! A promotion of a site is not a first start, and ends with the same steps however it began.

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::Detail;
use cluster_core::base::durability::Mode;
use cluster_core::cluster::feature_version::TYPED_EVENTS;
use cluster_core::features::drills::objectives::objectives;
use cluster_core::features::failover::commands::Grant;
use cluster_core::features::settings::role::Role;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::origin::{RoleSetup, SITE_CONTINUITY};
use cluster_core::features::sites::state::TestRestore;
use cluster_core::features::sites::state::{Confirmation, HandoffStep, Side, StepState};
use cluster_core::features::slots::member::SlotStep;
use cluster_core::features::snapshots::state::Origin;
use cluster_core::features::status::checks::{Outcome, checks};
use cluster_core::{
    Cause, ClusterId, ClusterState, Command, Epoch, Estimate, Generation, Lsn, NodeId,
    PostgresStatus, TimelineId,
};

use crate::cluster::{formed, must_apply, name, serving, set as members};
use crate::sites::{Site, end, id, offer, term};
use crate::slots::{cdc, plan_slots, set};

const CDC: &str = "logical app pgoutput";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Switchover,
    PairedPromotion,
    UnpairedPromotion,
    Handoff,
    StepByStep,
}

const WAYS: [Way; 5] = [
    Way::Switchover,
    Way::PairedPromotion,
    Way::UnpairedPromotion,
    Way::Handoff,
    Way::StepByStep,
];

fn upgraded(mut site: Site) -> Site {
    let version = SITE_CONTINUITY;
    site.must(SiteCommand::RecordFeatureVersion { version });
    site
}

/// Begins the promotion of a passive site and returns its first grant.
fn promote(site: &mut Site, way: Way) -> Grant {
    let by = String::new();
    let resolve = |promotes| SiteCommand::Resolve {
        id: id(),
        confirmation: Confirmation {
            members: members(&["a"]),
            end: end(1, 200),
            last_commit_unix_ms: None,
        },
        promotes,
        by: String::new(),
    };
    match way {
        Way::Switchover => {
            let offer = offer(term(1, Side::First), end(1, 200));
            site.must(SiteCommand::AcceptOffer(offer));
        }
        Way::PairedPromotion => {
            let (id, required) = (id(), None);
            site.must(SiteCommand::Promote { id, required, by });
        }
        Way::UnpairedPromotion => set(site.state(), "standby_cluster", ""),
        Way::Handoff => site.must(resolve(true)),
        Way::StepByStep => {
            site.must(resolve(false));
            site.seal_all(end(1, 200));
            site.waits();
            let (id, step) = (id(), HandoffStep::Promotion);
            site.must(SiteCommand::BeginStep { id, step, by });
        }
    }
    site.seal_all(end(1, 200));
    for member in ["a", "b", "c"] {
        if let PostgresStatus::Standby(standby) = &mut site.fixture.report(member).postgres {
            standby.replayed_at_unix_ms = Some(0);
        }
    }
    site.grants()
}

fn passive(way: Way) -> Site {
    let site = Site::passive(Mode::Async);
    match way {
        Way::UnpairedPromotion => site,
        _ => site.paired(),
    }
}

fn open(state: &mut ClusterState, grant: &Grant) {
    let (epoch, member, fork) = (grant.epoch, grant.member.clone(), grant.start);
    let promoted = Command::Promoted {
        epoch,
        member,
        fork,
    };
    must_apply(state, promoted);
    let activate = Command::Activate {
        epoch,
        rule: grant.first_quorum.id,
        at: fork,
        by: BTreeMap::new(),
    };
    must_apply(state, activate);
}

/// Ends the granted epoch before its promotion, and grants the same member another.
fn veto(site: &mut Site, grant: &Grant) -> Grant {
    let (epoch, member) = (grant.epoch, grant.member.clone());
    let why = Cause::Other("pre_promote refused it".to_owned());
    must_apply(site.state(), Command::Release { epoch, member, why });
    site.seal(grant.member.as_str(), end(grant.parent.0, grant.start.0));
    site.grants()
}

#[test]
fn every_promotion_fences_and_keeps_the_passwords_even_during_an_upgrade() {
    for (way, is_upgraded) in WAYS.into_iter().flat_map(|way| [(way, true), (way, false)]) {
        let mut site = passive(way);
        if is_upgraded {
            site = upgraded(site);
        }
        let first = promote(&mut site, way);
        let second = veto(&mut site, &first);
        let roles = match way {
            Way::UnpairedPromotion => RoleSetup::MemberRoles,
            _ => RoleSetup::Nothing,
        };
        for grant in [&first, &second] {
            let state = site.state();
            let fences = state.replaces_other_primary(&grant.member, grant.epoch);
            let found = (fences, state.role_setup(grant.epoch));
            assert_eq!(found, (true, roles), "{way:?} {is_upgraded}");
        }
        open(site.state(), &second);
        let restart = second.epoch.next();
        assert!(!site.state().replaces_other_primary(&second.member, restart));
    }
}

#[test]
fn only_a_new_cluster_creates_the_application_and_a_veto_is_asked_again() {
    let state = formed(Mode::Sync);
    assert_eq!(state.role_setup(Epoch(1)), RoleSetup::AllRoles);
    assert!(!state.replaces_other_primary(&name("a"), Epoch(1)));

    let mut state = serving();
    assert!(!state.replaces_other_primary(&name("a"), Epoch(2)));
    let mut vetoed = state.ledger.entries[0].clone();
    (vetoed.epoch, vetoed.member, vetoed.fork) = (Epoch(2), name("b"), None);
    state.ledger.entries.push(vetoed);
    assert!(state.replaces_other_primary(&name("b"), Epoch(3)));
}

#[test]
fn every_promotion_continues_with_the_last_three_steps_and_is_rated() {
    for way in WAYS {
        let mut site = upgraded(passive(way));
        let grant = promote(&mut site, way);
        open(site.state(), &grant);
        let state = site.state();
        let handoff = state.site.handoff.as_ref().expect("the remaining steps");
        let running = HandoffStep::ALL.map(|step| handoff.is_running(step));
        assert_eq!(
            running[4..],
            [true, way != Way::StepByStep, true],
            "{way:?}"
        );
        assert!(state.site.is_unprotected());

        let change = state.last_change().expect("a change");
        let loss = match way {
            Way::Switchover => Estimate::Measured(0),
            _ => Estimate::AtMost(0),
        };
        let expected = (Estimate::Measured(0), loss);
        assert_eq!((change.outage, change.loss), expected, "{way:?}");
    }
}

#[test]
fn an_aborted_switchover_is_not_a_promotion() {
    let mut site = upgraded(Site::unpaired(serving()).paired());
    site.other().end = Some(end(2, 210));
    site.begin_demotion(true);
    site.waits();
    site.release();
    assert_eq!(site.waits(), "site-demotion");
    site.other().refused_offers = 1;
    let grant = site.grants();
    let state = site.state();
    assert!(!state.replaces_other_primary(&name("a"), grant.epoch));
    assert_eq!(state.site.promoted_in, None);
}

/// The steps and the problem of the slot `cdc` on a primary that lacks it.
fn on_primary(state: &ClusterState) -> (usize, Option<String>) {
    let mut plan = plan_slots(state, Role::Primary, &[], &[], &mut BTreeMap::new());
    plan.steps
        .retain(|step| matches!(step, SlotStep::Create(name, _) if name == "cdc"));
    (plan.steps.len(), plan.reports.remove(0).trouble)
}

#[test]
fn a_logical_slot_of_another_cluster_is_reported_instead_of_recreated() {
    let mut site = upgraded(passive(Way::Switchover));
    set(site.state(), "slots.cdc", CDC);
    promote(&mut site, Way::Switchover);
    // The fixture's plan is that of b, which has no earlier primary to ask.
    site.state().ledger.entries[0].member = name("b");
    let mut restored = formed(Mode::Async);
    restored.settings.slots = site.state().settings.slots.clone();
    assert_eq!(on_primary(&restored), (1, None), "a new cluster");
    restored.origin = Some(Origin {
        snapshot: "00000000-0000-4000-8000-000000000000"
            .parse()
            .expect("an id"),
        cluster: ClusterId("former".to_owned()),
        generation: Generation(1),
        epoch: Epoch(7),
        timeline: TimelineId(1),
        end: Lsn(100),
        repositories: BTreeSet::new(),
    });

    for state in [site.state(), &mut restored] {
        let (steps, trouble) = on_primary(state);
        let trouble = trouble.unwrap_or_default();
        assert!(steps == 0 && trouble.contains("resynchronize"), "{trouble}");
    }
    set(site.state(), "slots.cdc", "");
    set(site.state(), "slots.cdc", CDC);
    assert_eq!(on_primary(site.state()), (1, None), "declared again");
}

#[test]
fn a_former_active_site_drops_its_logical_slot_once_it_follows_the_other() {
    let mut site = Site::unpaired(serving()).paired();
    set(site.state(), "slots.cdc", CDC);
    site.must(SiteCommand::AdoptTerm(term(2, Side::First)));
    site.release();
    site.waits();
    let steps = |state: &ClusterState, is_copy| {
        let found = [cdc(is_copy)];
        plan_slots(state, Role::Standby, &found, &[], &mut BTreeMap::new()).steps
    };
    assert_eq!(steps(site.state(), false), []);
    let timeline = TimelineId(3);
    must_apply(site.state(), Command::SetFirstTimeline { timeline });
    let dropped = SlotStep::Drop("cdc".to_owned());
    assert_eq!(steps(site.state(), false), [dropped]);
    assert_eq!(steps(site.state(), true), []);
}

#[test]
fn a_lost_quorum_names_the_recovery_and_its_precondition() {
    let mut site = Site::unpaired(serving()).paired();
    site.fixture
        .reports
        .retain(|member, _| *member == name("b"));
    let voters = [0, 1, 2].map(NodeId);
    let quorum = site.fixture.with_view(&voters, checks).remove(0);
    let Outcome::Failed(problem) = quorum.outcome else {
        panic!("{quorum:?}");
    };
    for words in [
        "power them off, then run `clusterctl recover --lost a,c --fenced`",
        "`clusterctl handoff database` on other",
    ] {
        assert!(problem.remedy.contains(words), "{}", problem.remedy);
    }
}

#[test]
fn the_first_backup_of_a_promoted_site_counts_for_the_backup_age() {
    let mut site = upgraded(passive(Way::Switchover));
    let grant = promote(&mut site, Way::Switchover);
    open(site.state(), &grant);
    let age = |state: &ClusterState| {
        let mut all = objectives(state, None, None, 5000).into_iter();
        all.find(|it| it.name == "backup-age")?.measured_ms
    };
    assert_eq!(age(site.state()), None);
    let handoff = site.state().site.handoff.as_mut().expect("a handoff");
    for (step, at_unix_ms) in [
        (HandoffStep::Promotion, 1000),
        (HandoffStep::Protection, 4000),
    ] {
        let detail = String::new();
        handoff.steps.insert(
            step,
            StepState::Done {
                at_unix_ms,
                detail,
                test_restore: None,
            },
        );
    }
    assert_eq!(age(site.state()), Some(4000));

    // The typed result counts, whatever the text says.
    let handoff = site.state().site.handoff.as_mut().expect("a handoff");
    let running = StepState::Running {
        at_unix_ms: 1000,
        attempt: 7,
    };
    handoff.steps.insert(HandoffStep::Protection, running);
    site.state().security.peers.feature_version = Some(TYPED_EVENTS);
    let passed = TestRestore::Passed { rto_ms: Some(900) };
    site.must(SiteCommand::EndStep {
        step: HandoffStep::Protection,
        attempt: 7,
        is_success: true,
        detail: "no test restore has failed".to_owned(),
        test_restore: Some(passed),
    });
    let mut events = site.state().history.iter();
    assert!(events.any(|it| it.detail() == Detail::Step(HandoffStep::Protection, passed)));
    let all = objectives(site.state(), None, None, 5000);
    assert!(all.iter().any(|it| it.measured_ms == Some(900)), "{all:?}");
}
