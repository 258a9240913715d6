//! A pair of sites across a major upgrade of the active one.

use std::collections::BTreeSet;

use cluster_core::base::check::CheckResult;
use cluster_core::base::durability::Mode;
use cluster_core::base::finding::Code;
use cluster_core::base::ids::Predecessor;
use cluster_core::cluster::action::UpgradeStep;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::leader::{site_report, survival, upgrade_gap};
use cluster_core::features::sites::role_change::target_obstacle;
use cluster_core::features::sites::state::{RemoteProbe, SiteDatabase};
use cluster_core::{Action, Cause, Phase, PostgresStatus};

use crate::cluster::{name, serving};
use crate::failover::decisions::{Fixture, standby};
use crate::replication::clone::member_b;
use crate::sites::{Site, end, remote};

const NEW: u64 = 1818;

fn upgraded(site: &mut Site, is_unconfirmed: bool) -> SiteDatabase {
    SiteDatabase {
        system_identifier: NEW,
        major: Some(18),
        predecessors: vec![Predecessor {
            system_identifier: site.state().system_identifier.expect("a database"),
            major: 15,
            until_unix_ms: 0,
        }],
        is_unconfirmed,
    }
}

fn set_binaries(site: &mut Site, member: &str, result: CheckResult) {
    let checks = &mut site.fixture.report(member).health.status.checks;
    checks.insert(Code::UpgradeBinaries.name().to_owned(), result);
}

/// A passive site that has seen an upgrade at log index 10 of the other.
fn passive(is_unconfirmed: bool) -> Site {
    let mut site = Site::passive(Mode::Sync).paired();
    for member in ["a", "b", "c"] {
        set_binaries(&mut site, member, CheckResult::Passed);
    }
    let database = upgraded(&mut site, is_unconfirmed);
    let other = site.other();
    (other.database, other.primary) = (Some(database), Some(name("x")));
    other.version.index = 10;
    site
}

fn has_adopted(site: &mut Site) -> bool {
    site.waits();
    site.state().system_identifier == Some(NEW)
}

#[test]
fn an_unconfirmed_upgrade_is_remembered_until_a_later_report_undoes_it() {
    let mut site = passive(true);
    assert!(!has_adopted(&mut site));
    assert!(!site.accepts(SiteCommand::AdoptDatabase));
    let obstacle = site.ask(site_report).and_then(|report| report.obstacle);
    assert!(obstacle.is_some_and(|it| it.contains("keeps its PostgreSQL 15 data")));

    for (index, is_remembered) in [(9, true), (11, false)] {
        let old = SiteDatabase::of(site.state());
        (site.other().database, site.other().version.index) = (old, index);
        assert!(!has_adopted(&mut site));
        assert_eq!(site.ask(upgrade_gap).is_some(), is_remembered, "{index}");
    }
}

#[test]
fn the_last_contact_before_an_upgrade_does_not_measure_the_loss() {
    let mut site = passive(true);
    site.waits();
    site.other = None;
    let PostgresStatus::Standby(own) = &site.fixture.report("a").postgres else {
        panic!("not a standby");
    };
    let last_end = Some(end(own.timeline.0, own.replayed.0));
    site.fixture.report("a").health.sites.remote = Some(Box::new(RemoteProbe {
        target: remote().to_string(),
        last_contact_unix_ms: Some(1),
        last_end,
        ..RemoteProbe::default()
    }));
    let chosen = BTreeSet::from([name("a")]);
    let loss = |site: &Site| site.ask(|view| survival(view, &chosen, None).expect("a").loss);
    assert_eq!(loss(&site), None);
    site.must(SiteCommand::RecordDatabase(None));
    assert_eq!(loss(&site).map(|loss| loss.bytes), Some(0));
}

#[test]
fn a_confirmed_upgrade_is_adopted_once_every_member_can_run_it() {
    let mut site = passive(false);
    set_binaries(&mut site, "c", CheckResult::failed("missing", "install"));
    assert!(!has_adopted(&mut site));
    let gap = site.ask(upgrade_gap).expect("a gap");
    assert!(gap.remedy.contains("install PostgreSQL 18"), "{gap:?}");

    set_binaries(&mut site, "c", CheckResult::Passed);
    assert!(has_adopted(&mut site));
    assert_eq!(site.ask(upgrade_gap), None);
    let Fixture { state, reports, .. } = &site.fixture;
    let verdict = member_b(state, &standby(200), None, false, reports);
    assert_eq!(verdict.action, Action::Upgrade(UpgradeStep::MoveAside));
}

#[test]
fn a_site_that_has_not_followed_since_it_was_active_needs_a_discard() {
    let mut site = passive(false);
    let former = serving();
    let state = site.state();
    (state.ledger, state.live_quorums) = (former.ledger, former.live_quorums);
    (state.latest_epoch, state.last_quorum) = (former.latest_epoch, former.last_quorum);
    let epoch = state.latest_epoch.as_mut().expect("an epoch");
    (epoch.phase, epoch.ended_because) = (Phase::Released, Some(Cause::DemoteCluster));
    assert!(!has_adopted(&mut site));
    let gap = site.ask(upgrade_gap).expect("a gap");
    assert!(gap.remedy.contains("site discard"), "{gap:?}");
    site.must(SiteCommand::DiscardDiverged { by: String::new() });
    assert!(has_adopted(&mut site));
}

#[test]
fn an_unrelated_database_is_never_adopted() {
    let mut site = passive(false);
    let database = site.other().database.as_mut().expect("reported");
    database.predecessors[0].system_identifier += 1;
    assert!(!has_adopted(&mut site));
    assert_eq!(site.ask(upgrade_gap), None);
}

#[test]
fn a_passive_site_cannot_take_over_with_an_old_release_or_old_data() {
    let mut site = Site::unpaired(serving()).paired();
    (site.other().is_passive, site.other().end) = (true, Some(end(2, 200)));
    // Before version 10, a report has no location.
    for (location, version, is_too_old) in [
        (None, None, true),
        (Some(Default::default()), Some(12), true),
        (Some(Default::default()), None, false),
        (Some(Default::default()), Some(16), false),
    ] {
        (site.other().location, site.other().feature_version) = (location, version);
        let names_release = site.ask(target_obstacle).map(|it| it.contains("0.4.0"));
        assert_eq!(names_release, is_too_old.then_some(true), "{version:?}");
    }
    let new = upgraded(&mut site, false);
    let state = site.state();
    (state.upgrades.major, state.upgrades.predecessors) = (new.major, new.predecessors);
    state.system_identifier = Some(NEW);
    let obstacle = site.ask(target_obstacle).expect("an obstacle");
    assert!(
        obstacle.contains("keeps its PostgreSQL 15 data"),
        "{obstacle}"
    );
}
