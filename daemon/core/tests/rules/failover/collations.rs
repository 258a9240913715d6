//! What a standby remembers of the primary's collation versions, and when they keep it from being
//! promoted.

use std::time::Duration;

use cluster_core::base::collations::{Collations, PrimaryCollations};
use cluster_core::features::failover::eligibility::updated_collations;

use super::decisions::Fixture;
use crate::cluster::name;

fn versions(pairs: &[(&str, &str)]) -> Collations {
    let owned = |(locale, version): &(&str, &str)| ((*locale).to_owned(), (*version).to_owned());
    Collations(pairs.iter().map(owned).collect())
}

fn of(member: &str, pairs: &[(&str, &str)]) -> PrimaryCollations {
    PrimaryCollations {
        member: name(member),
        collations: versions(pairs),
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
fn unknown_versions_prevent_a_promotion_if_a_database_depends_on_them() {
    let primary = of("a", &[("ICU de", "153")]);
    let blocker = primary.promotion_blocker(&name("b"), None);
    assert!(blocker.is_some_and(|it| it.contains("has not compared")));
    assert_eq!(primary.promotion_blocker(&name("a"), None), None);
    assert_eq!(of("a", &[]).promotion_blocker(&name("b"), None), None);
}
