//! Which standbys may serve reads.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::base::postgres::Standby;
use cluster_core::features::failover::state::health::LoginFailure;
use cluster_core::features::replication::delayed;
use cluster_core::features::scrubs::state::{Damage, IntegrityReport};
use cluster_core::features::status::reads::{Unfit, is_sync_role_current, obstacle};
use cluster_core::{Incarnation, Lsn, PostgresStatus};

use crate::cluster::{name, propose, revoke, rule};
use crate::failover::decisions::Fixture;

const NOW_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;

fn judge(fixture: &Fixture, isolated_seconds: u64) -> Option<Unfit> {
    let isolated_for = Duration::from_secs(isolated_seconds);
    fixture.with_view(&[], |view| obstacle(view, &name("b"), isolated_for, NOW_MS))
}

fn standby(fixture: &mut Fixture) -> &mut Standby {
    match &mut fixture.report("b").postgres {
        PostgresStatus::Standby(standby) => standby,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_standby_survives_a_blip_but_not_a_lasting_isolation() {
    let fixture = Fixture::new();
    assert_eq!(judge(&fixture, 8), None);
    assert_eq!(judge(&fixture, 14), Some(Unfit::CutOff));
}

#[test]
fn a_corrupt_standby_is_avoided_while_another_member_is_intact() {
    let mut fixture = Fixture::new();
    let mut damage = |member, is_confirmed| {
        let detail = String::new();
        fixture.report(member).health.scrubs.integrity = Some(Box::new(IntegrityReport {
            incarnation: Some(Incarnation(1)),
            damage: Some(Damage {
                detail,
                is_confirmed,
            }),
            ..IntegrityReport::default()
        }));
        judge(&fixture, 0)
    };
    assert_eq!(damage("b", false), None);
    assert_eq!(damage("b", true), Some(Unfit::Damaged));
    assert_eq!(damage("a", true), Some(Unfit::Damaged));
    assert_eq!(damage("c", true), None);
}

#[test]
fn a_delayed_standby_serves_reads_only_on_request() {
    let mut fixture = Fixture::new();
    let mut choose = |noloadbalance| {
        let own = fixture.state.settings.members.entry(name("b")).or_default();
        own.parameters
            .insert(delayed::PARAMETER.to_owned(), "4h".to_owned());
        own.noloadbalance = noloadbalance;
        judge(&fixture, 0)
    };
    assert_eq!(choose(None), Some(Unfit::OutOfDate));
    assert_eq!(choose(Some(false)), None);
}

#[test]
fn old_data_counts_only_if_newer_data_exists_and_is_not_being_replayed() {
    let mut fixture = Fixture::new();
    standby(&mut fixture).replayed_at_unix_ms = Some(NOW_MS - HOUR_MS);
    standby(&mut fixture).replayed = Lsn(150);
    assert_eq!(judge(&fixture, 0), None, "only the clocks differ");
    standby(&mut fixture).replay_paused = true;
    assert_eq!(judge(&fixture, 0), Some(Unfit::OutOfDate));
    standby(&mut fixture).replayed_at_unix_ms = Some(NOW_MS - 1000);
    assert_eq!(judge(&fixture, 0), None, "it has just paused");

    let own = standby(&mut fixture);
    (own.replay_paused, own.receiver, own.received) = (false, None, None);
    own.unattached_for_ms = Some(20_000);
    assert_eq!(judge(&fixture, 0), Some(Unfit::OutOfDate));
    standby(&mut fixture).replayed_at_unix_ms = Some(NOW_MS - HOUR_MS);
    revoke(&mut fixture.state);
    assert_eq!(judge(&fixture, 0), None, "there is no primary");
}

#[test]
fn failing_logins_count_once_they_repeat_and_until_a_restart() {
    let mut fixture = Fixture::new();
    let mut fail = |started, for_ms| {
        fixture.report("b").health.failover.login_failure = Some(LoginFailure {
            started_unix_ms: Some(started),
            for_ms,
            survived_restart: false,
        });
        judge(&fixture, 0)
    };
    assert_eq!(fail(0, 0), None);
    assert_eq!(fail(0, 1000), Some(Unfit::NoLogins));
    assert_eq!(fail(60_000, 1000), None);
}

#[test]
fn a_standby_is_synchronous_only_while_it_knows_that_commits_wait_for_it() {
    let is_current = |fixture: &Fixture, isolated_ms| {
        let report = &fixture.reports[&name("b")].report;
        let isolated_for = Duration::from_millis(isolated_ms);
        fixture.with_view(&[], |view| is_sync_role_current(view, report, isolated_for))
    };
    let mut fixture = Fixture::new();
    assert!(is_current(&fixture, 500));
    assert!(!is_current(&fixture, 2000));
    assert!(propose(&mut fixture.state, rule(2, 1, 1, &["c"])).is_ok());
    assert!(!is_current(&fixture, 0));
}

#[test]
fn a_standby_with_other_collations_is_avoided_while_another_member_matches_the_data() {
    let mut fixture = Fixture::new();
    let mut compare = |member, result| {
        let checks = &mut fixture.report(member).health.status.checks;
        checks.insert(Code::CollationVersions.name().to_owned(), result);
        judge(&fixture, 0)
    };
    assert_eq!(
        compare("b", CheckResult::failed("differs", "reindex")),
        None
    );
    assert_eq!(compare("a", CheckResult::Passed), Some(Unfit::Damaged));
}
