//! Failover: the detection of a lost primary, sealing, the choice of a successor and its promotion.

mod armed_guard;
mod collations;
pub mod decisions;
pub mod held_replay;
mod impaired;
mod liveness;
mod ranking;

use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::base::postgres::Follows;
use cluster_core::features::failover::candidates::candidate::assess;
use cluster_core::features::failover::leader::primary_lost;
use cluster_core::{ClusterView, Command, Incarnation, Lsn, NodeId, PostgresStatus, Tags, Verdict};

use self::decisions::{Fixture, primary};
use crate::cluster::{name, revoke};

pub fn chosen(fixture: &Fixture) -> String {
    let (verdict, code) = fixture.verdict();
    let Verdict::Propose(command, _) = verdict else {
        panic!("{code}: {verdict:?}")
    };
    match *command {
        Command::Grant(grant) => grant.member.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn priority_breaks_tie_between_equally_advanced_candidates() {
    for mode in [Mode::Async, Mode::Sync] {
        let mut fixture = Fixture::new();
        if mode != fixture.state.settings.mode {
            fixture.settings(mode, 1, 1, &[]);
        }
        revoke(&mut fixture.state);
        fixture.silent("a").sealed("b", 200);
        fixture.sealed("c", 200);
        assert_eq!(chosen(&fixture), "b", "ties are broken by name");
        let preferred = Tags {
            failover_priority: Some(2),
            ..Tags::default()
        };
        fixture.tag("c", preferred);
        assert_eq!(chosen(&fixture), "c");
        fixture.sealed("b", 210);
        assert_eq!(chosen(&fixture), "b", "the LSN outranks the priority");
    }
}

#[test]
fn async_candidate_over_lag_limit_is_never_chosen() {
    let mut fixture = Fixture::new();
    fixture.settings(Mode::Async, 1, 1, &[]);
    let limit = fixture.state.settings.maximum_lag_on_failover_bytes;
    let mut last_status = primary(Vec::new());
    last_status.flushed.0 = 200 + limit;
    fixture.report("a").postgres = PostgresStatus::Primary(last_status.clone());
    revoke(&mut fixture.state);
    fixture.silent("a").sealed("b", 200);
    assert_eq!(chosen(&fixture), "b", "exactly the limit");
    last_status.flushed.0 += 1;
    fixture.report("a").postgres = PostgresStatus::Primary(last_status);
    let refused = fixture.with_view(&[], |view| assess(view).excluded);
    let reason = refused.iter().find(|(member, _)| *member == name("b"));
    let reason = reason
        .map(|(_, reason)| reason.as_str())
        .unwrap_or_default();
    assert!(
        reason.contains("bytes behind; maximum_lag_on_failover"),
        "{refused:?}"
    );
    std::assert_matches!(fixture.verdict().0, Verdict::Wait(_));
}

#[test]
fn a_report_from_an_earlier_term_does_not_hide_the_lag() {
    let mut fixture = Fixture::new();
    fixture.settings(Mode::Async, 1, 1, &[]);
    let limit = fixture.state.settings.maximum_lag_on_failover_bytes;
    revoke(&mut fixture.state);
    // The fixture's members otherwise share one incarnation.
    let incarnation = Incarnation(77);
    let epoch = fixture.state.latest_epoch.as_mut().expect("an epoch");
    epoch.incarnation = incarnation;
    fixture.silent("a").sealed("b", 200);
    assert_eq!(chosen(&fixture), "b", "the old report shows no lag");
    let marks = &mut fixture.report("b").health.flush_marks;
    marks.raise(incarnation, Lsn(201 + limit));
    let refused = fixture.with_view(&[], |view| assess(view).excluded);
    let is_behind = |(member, why): &(_, String)| {
        *member == name("b") && why.contains("maximum_lag_on_failover")
    };
    assert!(refused.iter().any(is_behind), "{refused:?}");
}

#[test]
fn repeated_failovers_make_leader_wait_out_the_full_lease() {
    let fixture = Fixture::new();
    let ask = |grants: &[Duration], silent_for: Duration| {
        let view = ClusterView::settled(
            NodeId(1),
            &fixture.state,
            &fixture.reports,
            &[],
            &fixture.ages,
        );
        let view = ClusterView {
            recent_grants: grants,
            base_age: silent_for,
            grant_age: Some(Duration::from_secs(60)),
            ..view
        };
        match primary_lost(&view) {
            Verdict::Wait(reason) | Verdict::Propose(_, reason) => reason.code(),
            other => panic!("{other:?}"),
        }
    };
    let minute = Duration::from_secs(60);
    let lease = fixture.with_view(&[], |view| view.times.lease);
    let suspicious =
        fixture.with_view(&[], |view| view.times.suspect_after()) + Duration::from_millis(1);
    assert_eq!(ask(&[minute; 2], suspicious), "primary-silent");
    assert_eq!(ask(&[minute; 3], suspicious), "flapping");
    assert_eq!(ask(&[minute; 3], lease), "flapping");
    // The primary has fenced itself by now, and a cluster without a primary never delays its
    // failover.
    let longer = lease + Duration::from_millis(1);
    assert_eq!(ask(&[minute; 3], longer), "primary-silent");
}

#[test]
fn crashed_daemon_gets_two_leases_only_while_its_host_and_server_run() {
    let ask = |leases: u32, change: fn(&mut Fixture)| {
        let mut fixture = Fixture::new();
        fixture.report("a").health.failover.is_supervised = true;
        fixture
            .report("b")
            .health
            .failover
            .refused_by
            .insert(name("a"));
        follow(&mut fixture, "a");
        change(&mut fixture);
        fixture.silent("a");
        fixture.with_view(&[], |view| {
            let view = ClusterView {
                base_age: view.times.lease * leases + Duration::from_millis(1),
                ..view.clone()
            };
            match primary_lost(&view) {
                Verdict::Wait(reason) | Verdict::Propose(_, reason) => reason.code(),
                other => panic!("{other:?}"),
            }
        })
    };
    assert_eq!(ask(1, |_| ()), "awaiting-primary");
    assert_eq!(ask(2, |_| ()), "primary-silent");
    let not_awaited: [fn(&mut Fixture); 4] = [
        |it| it.report("a").health.failover.is_supervised = false,
        |it| it.report("b").health.failover.refused_by.clear(),
        |it| follow(it, "c"),
        |it| {
            if let PostgresStatus::Standby(standby) = &mut it.report("b").postgres {
                standby.receiver = None;
            }
        },
    ];
    for (index, change) in not_awaited.into_iter().enumerate() {
        assert_eq!(ask(1, change), "primary-silent", "{index}");
    }
}

fn follow(fixture: &mut Fixture, upstream: &str) {
    follow_from(fixture, "b", upstream);
}

/// Makes `standby` stream from `upstream`.
pub fn follow_from(fixture: &mut Fixture, standby: &str, upstream: &str) {
    let (member, epoch) = (name(upstream), fixture.state.epoch());
    let PostgresStatus::Standby(standby) = &mut fixture.report(standby).postgres else {
        panic!("{standby} is not a standby")
    };
    standby.follows = Some(Follows { member, epoch });
}
