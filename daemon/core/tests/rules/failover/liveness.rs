//! Waiting rules, the reported health, void seals and the feature version.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::lease::BootTime;
use cluster_core::base::postgres::Follows;
use cluster_core::cluster::feature_version::{self, FEATURE_VERSION};
use cluster_core::cluster::leader::summarize;
use cluster_core::cluster::retry::Retries;
use cluster_core::features::failover::candidates::candidate::assess;
use cluster_core::features::failover::state::flush_marks::FlushMarks;
use cluster_core::{
    Action, Command, Epoch, Health, Incarnation, Lsn, MemberVerdict, PostgresStatus, Reason,
    RequestId, RequestKind, decide_member,
};

use super::decisions::{Fixture, primary, report, standby};
use crate::cluster::{must_apply, name, revoke};
use crate::replication::clone::with_view;

fn summary(fixture: &Fixture) -> &'static str {
    fixture.with_view(&[], summarize).reason().code()
}

#[test]
fn request_times_out_while_earlier_decision_rule_waits() {
    let mut fixture = Fixture::new();
    let id = RequestId("r".to_owned());
    let kind = RequestKind::Reload { member: name("a") };
    let by = "operator".to_owned();
    fixture.ages.insert(id.clone(), Duration::from_secs(60));
    must_apply(&mut fixture.state, Command::Ask { id, kind, by });
    revoke(&mut fixture.state);
    fixture.silent("a");
    assert_eq!(summary(&fixture), "sealing");
    assert_eq!(fixture.verdict().1, "request-failed");
}

#[test]
fn leader_does_not_report_healthy_while_a_member_is_failing() {
    assert_eq!(summary(&Fixture::new()), "all-well");
    let faults: [fn(&mut Fixture); 3] = [
        |fixture| _ = fixture.silent("c"),
        |fixture| fixture.report("c").postgres = PostgresStatus::Empty,
        |fixture| {
            let failed = CheckResult::failed("cause", "remedy");
            fixture
                .report("a")
                .health
                .status
                .checks
                .insert("any".to_owned(), failed);
        },
    ];
    for fault in faults {
        let mut fixture = Fixture::new();
        fault(&mut fixture);
        assert_eq!(summary(&fixture), "degraded");
    }
}

#[test]
fn primary_with_less_wal_than_it_sent_is_not_sealed() {
    let mut fixture = Fixture::new();
    revoke(&mut fixture.state);
    fixture.silent("c").sealed("b", 200);
    for (end, seals) in [(200, 2), (192, 1)] {
        fixture.sealed("a", end);
        assert_eq!(fixture.with_view(&[], assess).sealed.len(), seals);
    }
}

#[test]
fn flush_mark_ignores_lsn_that_may_be_mid_record() {
    let mut marks = FlushMarks::default();
    for flushed in [8000, 8192, 4000] {
        let mut status = primary(Vec::new());
        status.flushed = Lsn(flushed);
        marks.learn(&report("a", 0, PostgresStatus::Primary(status)));
        assert_eq!(marks.of(Incarnation(1)), Some(Lsn(8000)));
    }
}

#[test]
fn a_new_feature_needs_every_member() {
    let mut fixture = Fixture::new();
    let check = |fixture: &Fixture, version| {
        feature_version::check(version, &fixture.state, &fixture.reports)
    };
    assert_eq!(
        check(&fixture, Command::SettleLease.feature_version()),
        Ok(())
    );
    for member in ["a", "b", "c"] {
        let refusal = check(&fixture, FEATURE_VERSION).expect_err("an older member");
        assert!(
            refusal
                .to_string()
                .contains(&format!("clusterd on {member}"))
        );
        fixture.report(member).health.membership.feature_version = Some(FEATURE_VERSION);
    }
    assert_eq!(check(&fixture, FEATURE_VERSION), Ok(()));
    fixture.reports.remove(&name("c"));
    assert!(check(&fixture, FEATURE_VERSION).is_err());
}

#[test]
fn notifications_back_off_once_an_election_would_have_finished() {
    let (fixture, health) = (Fixture::new(), Health::default());
    let notify = MemberVerdict {
        action: Action::Submit(Box::new(Command::SettleLease)),
        reason: Reason::Released(Epoch(1)),
    };
    let mut retries = Retries::default();
    let mut delays_ms = Vec::new();
    for _ in 0..70 {
        retries.failed(&notify.action, BootTime::default(), "no leader".to_owned());
        let verdict = with_view(
            &fixture.state,
            &standby(200),
            None,
            false,
            &fixture.reports,
            &health,
            |view| retries.review(view, notify.clone()),
        );
        if let Reason::BackingOff(delay) = verdict.reason {
            delays_ms.push(delay.as_millis());
        }
    }
    assert_eq!(delays_ms, [100, 200, 400, 800, 1000, 1000]);
}

#[test]
fn failed_clones_back_off_until_the_standby_streams() {
    let (fixture, health) = (
        Fixture::at(crate::replication::clone::without_b()),
        Health::default(),
    );
    let review = |retries: &mut Retries, postgres: &PostgresStatus| {
        with_view(
            &fixture.state,
            postgres,
            None,
            false,
            &fixture.reports,
            &health,
            |view| retries.review(view, decide_member(view)),
        )
    };
    let following = |is_streaming: bool| {
        let mut status = standby(200);
        if let PostgresStatus::Standby(standby) = &mut status {
            standby.follows = Some(Follows {
                member: name("a"),
                epoch: Epoch(1),
            });
            standby.receiver.take_if(|_| !is_streaming);
        }
        status
    };
    let mut retries = Retries::default();
    let clone = review(&mut retries, &PostgresStatus::Empty).action;
    for seconds in [1, 2, 4, 8, 16, 20, 20] {
        retries.failed(&clone, BootTime::default(), "cause".to_owned());
        assert_eq!(
            review(&mut retries, &following(false)).reason.code(),
            "following"
        );
        let waits = review(&mut retries, &PostgresStatus::Empty).reason;
        assert_eq!(waits, Reason::BackingOff(Duration::from_secs(seconds)));
    }
    assert!(retries.clone_is_exhausted());
    review(&mut retries, &following(true));
    assert_eq!(retries.check(), CheckResult::Passed);
}

#[test]
fn a_failed_reinit_promises_no_retry() {
    let (fixture, health) = (
        Fixture::at(crate::replication::clone::without_b()),
        Health::default(),
    );
    let (state, reports, empty) = (&fixture.state, &fixture.reports, PostgresStatus::Empty);
    let mut clone = with_view(state, &empty, None, false, reports, &health, decide_member);
    let Action::Clone { request, .. } = &mut clone.action else {
        panic!("{clone:?}");
    };
    *request = Some(RequestId("r".to_owned()));
    let mut retries = Retries::default();
    let mut remedies = Vec::new();
    loop {
        let verdict = with_view(state, &empty, None, false, reports, &health, |view| {
            retries.review(view, clone.clone())
        });
        if matches!(verdict.reason, Reason::RequestFailed(_)) {
            break;
        }
        retries.failed(&clone.action, BootTime::default(), "cause".to_owned());
        remedies.extend(retries.check().problem().map(|it| it.remedy.clone()));
    }
    let [.., before, last] = remedies.as_slice() else {
        panic!("{remedies:?}");
    };
    assert!(before.contains("retries within 16 s"), "{before}");
    assert!(last.contains("repeat `clusterctl reinit`"), "{last}");
}

#[test]
fn advisory_check_is_a_warning_that_leaves_the_cluster_healthy() {
    use cluster_core::features::status::checks::{Outcome, checks};

    let mut fixture = Fixture::new();
    let reported = &mut fixture.report("a").health.status.checks;
    reported.insert("hba-order".to_owned(), CheckResult::failed("a", "b"));
    assert_eq!(summary(&fixture), "all-well");
    let all = fixture.with_view(&[], checks);
    let found = all.iter().find(|check| check.name == "hba-order");
    assert!(matches!(
        found.expect("listed").outcome,
        Outcome::Warning(_)
    ));
}
