//! How collation versions are reported, and when they keep a standby from being promoted.

use std::time::Duration;

use cluster_core::NodeId;
use cluster_core::base::check::CheckResult;
use cluster_core::base::collations::{CollationFacts, Collations, Mismatch, PrimaryCollations};
use cluster_core::features::failover::eligibility::updated_collations;
use cluster_core::features::status::checks::{Outcome, checks};

use super::chosen;
use super::decisions::Fixture;
use crate::cluster::{name, revoke};

fn versions(pairs: &[(&str, &str)]) -> Collations {
    let owned = |(locale, version): &(&str, &str)| ((*locale).to_owned(), (*version).to_owned());
    Collations(pairs.iter().map(owned).collect())
}

fn of(member: &str, pairs: &[(&str, &str)]) -> PrimaryCollations {
    PrimaryCollations {
        member: name(member),
        collations: versions(pairs),
        sort_orders: [].into(),
    }
}

/// The cluster after its primary `a` has reported these versions.
fn reporting(pairs: &[(&str, &str)]) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.report("a").health.failover.collations = Some(versions(pairs));
    fixture
}

fn updated(known: &PrimaryCollations, fixture: &Fixture) -> Option<PrimaryCollations> {
    updated_collations(Some(known), &fixture.state, &fixture.reports)
}

#[test]
fn a_report_from_an_earlier_raft_term_does_not_replace_newer_versions() {
    let known = of("a", &[("ICU de", "153")]);
    let before_the_database = reporting(&[]);
    assert_eq!(updated(&known, &before_the_database), None);

    let mut other = reporting(&[("ICU de", "9")]);
    assert_eq!(updated(&known, &other), Some(of("a", &[("ICU de", "9")])));
    other.reports.get_mut(&name("a")).unwrap().age = Duration::from_secs(10);
    assert_eq!(updated(&known, &other), None);
}

#[test]
fn a_new_primary_sets_the_versions_only_once_it_admits_clients() {
    let known = of("b", &[("ICU de", "153"), ("ICU sv", "153")]);
    let mut fixture = reporting(&[("ICU de", "9")]);
    assert_eq!(updated(&known, &fixture), Some(of("a", &[("ICU de", "9")])));
    fixture.state.latest_epoch.as_mut().unwrap().is_activated = false;
    assert_eq!(updated(&known, &fixture), None);
}

#[test]
fn the_versions_of_the_primary_include_those_of_columns() {
    let mut fixture = reporting(&[]);
    let host = &mut fixture.report("a").health.status.host;
    host.get_or_insert_default().collations = Some(versions(&[("ICU sv", "153")]));
    let expected = of("a", &[("ICU sv", "153")]);
    assert_eq!(updated(&of("a", &[]), &fixture), Some(expected));
}

/// A database that has recorded version 153, on a host with version 9.
fn mismatch(database: &str) -> Mismatch {
    Mismatch {
        database: database.to_owned(),
        collation: None,
        locale: "ICU de".to_owned(),
        recorded: "153".to_owned(),
        actual: "9".to_owned(),
    }
}

fn compared(defaults: Vec<Mismatch>, objects: Vec<Mismatch>) -> CollationFacts {
    CollationFacts {
        defaults: Some(defaults),
        objects,
        has_all_objects: true,
        ..CollationFacts::default()
    }
}

fn blocker(facts: &CollationFacts, member: &str, on_primary: &[(&str, &str)]) -> Option<String> {
    let mut facts = facts.clone();
    facts.of_primary = Some(of("a", on_primary));
    facts.promotion_blocker(&name(member))
}

#[test]
fn unknown_versions_prevent_a_promotion_if_a_database_depends_on_them() {
    let (unknown, on_primary) = (CollationFacts::default(), [("ICU de", "153")]);
    assert!(blocker(&unknown, "b", &on_primary).is_some_and(|it| it.contains("has not compared")));
    assert_eq!(blocker(&unknown, "a", &on_primary), None);
    assert_eq!(blocker(&unknown, "b", &[]), None);
}

#[test]
fn a_mismatch_prevents_a_promotion_only_if_the_primary_matched() {
    let shop = || vec![mismatch("shop")];
    for facts in [compared(shop(), vec![]), compared(vec![], shop())] {
        let cause = blocker(&facts, "b", &[("ICU de", "153")]);
        assert!(cause.is_some_and(|it| it.contains("database shop")));
        assert_eq!(blocker(&facts, "a", &[("ICU de", "153")]), None);
        assert_eq!(blocker(&facts, "b", &[("ICU de", "9")]), None);
        assert_eq!(blocker(&facts, "b", &[("ICU de", "10")]), None);
    }
    let matching = compared(vec![], vec![]);
    assert_eq!(blocker(&matching, "b", &[("ICU de", "9")]), None);
}

#[test]
fn only_an_order_that_the_primary_never_had_prevents_a_promotion() {
    let sorting = |order: &str| [("locale de".to_owned(), order.to_owned())].into();
    let mut known = of("a", &[]);
    for order in ["old", "new"] {
        let mut fixture = reporting(&[]);
        let host = &mut fixture.report("a").health.status.host;
        host.get_or_insert_default().sort_orders = sorting(order);
        known = updated(&known, &fixture).expect("the order is new");
        assert_eq!(updated(&known, &fixture), None);
    }
    for (order, passes, is_eligible) in [
        ("new", true, true),
        ("old", false, true),
        ("other", false, false),
    ] {
        let mut facts = compared(vec![], vec![]);
        (facts.sort_orders, facts.of_primary) = (Some(sorting(order)), Some(known.clone()));
        assert_eq!(
            facts.check() == Some(CheckResult::Passed),
            passes,
            "{order}"
        );
        let blocker = facts.promotion_blocker(&name("b"));
        assert_eq!(blocker.is_none(), is_eligible, "{order}");
    }
}

#[test]
fn an_unknown_order_prevents_a_promotion_if_the_primary_has_one() {
    let (mut facts, mut known) = (compared(vec![], vec![]), of("a", &[]));
    facts.of_primary = Some(known.clone());
    assert_eq!(facts.promotion_blocker(&name("b")), None);
    known.sort_orders = [("locale de".to_owned(), vec!["old".to_owned()])].into();
    facts.of_primary = Some(known);
    assert_eq!(facts.check(), None);
    let blocker = facts.promotion_blocker(&name("b"));
    assert!(blocker.is_some_and(|it| it.contains("has not compared")));
    assert_eq!(facts.promotion_blocker(&name("a")), None);
}

#[test]
fn the_check_passes_only_once_every_database_is_compared() {
    let mut facts = compared(vec![], vec![]);
    assert_eq!(facts.check(), Some(CheckResult::Passed));
    facts.has_all_objects = false;
    assert_eq!(facts.check(), None);
    facts.defaults = Some((0..1000).map(|n| mismatch(&format!("t{n:03}"))).collect());
    let Some(CheckResult::Failed(problem)) = facts.check() else {
        panic!("{:?}", facts.check())
    };
    assert!(
        problem.message.ends_with("t003, t004 and 995 more"),
        "{problem:?}"
    );
    let refresh = "ALTER DATABASE \"t000\" REFRESH COLLATION VERSION";
    assert!(problem.remedy.contains(refresh), "{problem:?}");
}

fn with_mismatch_on(members: &[&str]) -> Fixture {
    let mut fixture = Fixture::new();
    let failed = compared(vec![mismatch("shop")], vec![])
        .check()
        .expect("present");
    for member in members {
        let checks = &mut fixture.report(member).health.status.checks;
        checks.insert("collation-versions".to_owned(), failed.clone());
    }
    fixture
}

#[test]
fn a_failover_prefers_a_member_that_matches_the_data_but_needs_none() {
    for (members, expected) in [(&["a", "b"][..], "c"), (&["a", "b", "c"], "b")] {
        let mut fixture = with_mismatch_on(members);
        revoke(&mut fixture.state);
        fixture.silent("a").sealed("b", 200);
        fixture.sealed("c", 200);
        assert_eq!(chosen(&fixture), expected);
    }
}

#[test]
fn only_a_mismatch_on_the_primary_stops_a_rollout() {
    let all = with_mismatch_on(&["a", "b"]).with_view(&[0, 1, 2].map(NodeId), checks);
    let found = all.iter().filter(|it| it.name == "collation-versions");
    let outcomes = Vec::from_iter(found.map(|it| &it.outcome));
    std::assert_matches!(outcomes[..], [Outcome::Failed(_), Outcome::Warning(_)]);
}
