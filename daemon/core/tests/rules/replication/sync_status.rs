//! The reported status of synchronous replication: which standbys are synchronous and why others
//! are not, the fault tolerance, and why a failover is blocked.

use std::time::Duration;

use cluster_core::base::check::lease_survives;
use cluster_core::base::durability::Mode;
use cluster_core::base::lease::Preset;
use cluster_core::features::failover::forecast::{Obstacle, obstacle};
use cluster_core::features::status::checks::{Outcome, checks};
use cluster_core::{
    Addresses, FaultTolerance, Incarnation, Member, MemberKind, NodeId, PostgresStatus, Reason,
    ReceivedReport, SyncQuorumId, SyncStatus, Tags, blocked, decide_cluster, sync_status,
};

use crate::cluster::{activate, name, propose, revoke, rule};
use crate::failover::decisions::{Fixture, report, seen, standby};

fn status_of(fixture: &Fixture) -> SyncStatus {
    fixture.with_view(&[], sync_status)
}

fn exclusion_reason(fixture: &Fixture, member: &str) -> String {
    let standbys = status_of(fixture).standbys;
    let one = standbys
        .iter()
        .find(|standby| standby.member == name(member));
    let one = one.expect("a standby");
    assert_eq!(one.acknowledges, one.why_not.is_none());
    one.why_not.clone().unwrap_or_default()
}

/// Returns a cluster of `n` healthy standbys with a sync quorum of `k`.
fn with_standbys(n: usize, k: u32) -> Fixture {
    let mut fixture = Fixture::new();
    let names = ["b", "c", "d", "e"];
    for (node, member) in names.iter().enumerate() {
        let member_name = name(member);
        if node >= n {
            fixture.state.members.remove(&member_name);
            fixture.reports.remove(&member_name);
            continue;
        }
        let known = Member {
            node: NodeId(node as u64 + 1),
            kind: MemberKind::Database,
            addresses: Addresses::default(),
            tags: Tags::default(),
            incarnation: Some(Incarnation(1)),
            joining: None,
        };
        fixture.state.members.insert(member_name.clone(), known);
        let report = report(member, node as u64 + 1, standby(200));
        let age = Duration::ZERO;
        fixture
            .reports
            .insert(member_name, ReceivedReport::new(report, age));
    }
    fixture.sync().standbys = names[..n].iter().map(|member| seen(member)).collect();
    let named = if k == 0 { &[] } else { &names[..n] };
    fixture.state.live_quorums = vec![rule(1, 1, k, named)];
    fixture.state.settings.k = k.max(1);
    fixture
}

fn losses(fixture: &Fixture) -> (Option<u32>, Option<u32>) {
    let FaultTolerance {
        standbys,
        with_primary,
        ..
    } = status_of(fixture).survivable;
    (standbys, with_primary)
}

/// A sync quorum tolerates the loss of n − k standbys, or of k − 1 together with the primary.
#[test]
fn fault_tolerance_follows_from_quorum_size_and_k() {
    for (n, k, standbys, with_primary) in [
        (1, 1, 0, 0),
        (2, 1, 1, 0),
        (2, 2, 0, 1),
        (3, 2, 1, 1),
        (4, 2, 2, 1),
        (4, 3, 1, 2),
    ] {
        let found = losses(&with_standbys(n, k));
        assert_eq!(found, (Some(standbys), Some(with_primary)), "{n}, {k}");
    }
}

#[test]
fn only_currently_healthy_standbys_are_counted() {
    let mut fixture = with_standbys(4, 2);
    fixture.silent("e");
    fixture.standby_mut("e").is_connected = false;
    assert_eq!(losses(&fixture), (Some(1), Some(0)), "e is already down");
    fixture.late("d", 1_500);
    assert_eq!(
        losses(&fixture),
        (Some(0), Some(0)),
        "d is stalled but could still seal"
    );
    fixture.silent("d");
    assert_eq!(losses(&fixture), (Some(0), None));
    fixture.late("c", 1_500);
    let found = status_of(&fixture);
    assert!(found.writes_wait);
    assert_eq!(found.survivable.standbys, None);
}

#[test]
fn blocked_writes_are_not_reported_as_healthy() {
    let mut fixture = with_standbys(1, 1);
    assert_eq!(
        fixture.with_view(&[], decide_cluster).reason(),
        &Reason::AllWell
    );
    fixture.state.settings.mode = Mode::Strict;
    fixture.late("b", 1_500).silent("b");
    let verdict = fixture.with_view(&[], decide_cluster);
    assert_eq!(verdict.rule, "writes-wait");
    assert_eq!(verdict.reason(), &Reason::WritesWait(0, 1));
}

#[test]
fn quorum_change_reports_weakest_live_or_joint_quorum() {
    let mut fixture = with_standbys(3, 2);
    assert_eq!(losses(&fixture), (Some(1), Some(1)));
    fixture.state.live_quorums.push(rule(2, 1, 1, &["b"]));
    assert_eq!(losses(&fixture), (Some(0), Some(0)));
    // Each quorum alone is blocked without d. Under their mixture, any one of the three may have
    // acknowledged.
    fixture.silent("d");
    assert_eq!(losses(&fixture), (Some(0), None));
}

#[test]
fn fault_tolerance_is_limited_by_raft_majority() {
    let voters = [0, 1, 2].map(NodeId);
    let mut fixture = with_standbys(2, 2);
    let found = fixture.with_view(&voters, sync_status).survivable;
    assert_eq!(
        found.with_primary,
        Some(0),
        "losing a and b leaves one of three voters"
    );
    assert!(found.votes_limit_with_primary && !found.votes_limit_standbys);
    fixture.silent("c");
    let found = fixture.with_view(&voters, sync_status).survivable;
    assert_eq!((found.standbys, found.with_primary), (Some(0), None));
    let [_, text] = found.sentences(Mode::Sync);
    assert!(text.contains("no automatic failover"), "{text}");
}

#[test]
fn unpromotable_standby_adds_no_fault_tolerance() {
    let mut fixture = with_standbys(1, 1);
    assert_eq!(losses(&fixture).1, Some(0));
    fixture.report("b").not_promotable = vec!["its replay is paused".to_owned()];
    assert_eq!(losses(&fixture).1, None);
}

#[test]
fn no_fault_tolerance_in_async_or_without_sync_standbys() {
    let mut fixture = with_standbys(2, 0);
    assert_eq!(losses(&fixture), (Some(2), None), "writes never wait");
    fixture.state.settings.mode = Mode::Async;
    let found = status_of(&fixture);
    assert_eq!((found.wanted_k, found.writes_wait), (0, false));
    let [_, text] = found.survivable.sentences(Mode::Async);
    assert!(text.contains("may lose acknowledged commits"), "{text}");
    assert_eq!(
        exclusion_reason(&fixture, "b"),
        "is asynchronous (mode async)"
    );
    let mut state = fixture.state.clone();
    revoke(&mut state);
    fixture.state = state;
    assert_eq!(losses(&fixture), (None, None), "there is no primary");
    assert_eq!(exclusion_reason(&fixture, "b"), "there is no primary");
}

#[test]
fn every_standby_status_has_a_reason() {
    let mut fixture = Fixture::new();
    let confirm: Vec<_> = status_of(&fixture).names().cloned().collect();
    assert_eq!(confirm, [name("b"), name("c")]);
    assert!(status_of(&fixture).is_proven);

    fixture.late("b", 1_200);
    assert_eq!(
        exclusion_reason(&fixture, "b"),
        "has not acknowledged WAL for 1.2 s"
    );
    fixture.silent("b");
    assert_eq!(
        exclusion_reason(&fixture, "b"),
        "has not acknowledged WAL for 1.2 s and is unreachable"
    );
    fixture.standby_mut("c").is_connected = false;
    assert_eq!(
        exclusion_reason(&fixture, "c"),
        "is not connected to the primary"
    );
    fixture.report("c").postgres = PostgresStatus::Stopping;
    assert_eq!(
        exclusion_reason(&fixture, "c"),
        "its PostgreSQL state is \"stopping\""
    );

    let mut fixture = Fixture::new();
    let other = fixture.state.members.get_mut(&name("b")).expect("b");
    other.incarnation = Some(Incarnation(9));
    assert_eq!(
        exclusion_reason(&fixture, "b"),
        "its data directory was replaced after it became synchronous"
    );
    let other = fixture.state.members.get_mut(&name("b")).expect("b");
    other.incarnation = None;
    assert_eq!(exclusion_reason(&fixture, "b"), "has no data directory");

    let mut fixture = Fixture::new();
    fixture.report("a").sync = None;
    assert_eq!(
        exclusion_reason(&fixture, "b"),
        "has no replication status from the primary"
    );
    assert!(!status_of(&fixture).is_proven);
}

#[test]
fn commits_are_not_reported_as_blocked_before_the_primary_has_reported() {
    let mut fixture = Fixture::new();
    fixture.report("a").sync = None;
    assert!(!status_of(&fixture).writes_wait);
}

#[test]
fn standby_outside_sync_quorum_reports_how_it_can_join() {
    let mut fixture = Fixture::new();
    assert!(propose(&mut fixture.state, rule(2, 1, 1, &["c"])).is_ok());
    assert!(activate(&mut fixture.state, 2, 150, &["c"]).is_ok());
    let sync = fixture.sync();
    sync.given = SyncQuorumId(2);
    sync.proven.as_mut().expect("proven").rule = SyncQuorumId(2);
    let in_force = status_of(&fixture).in_force.map(|rule| rule.id);
    assert_eq!(in_force, Some(SyncQuorumId(2)));

    fixture.standby_mut("b").proven_for_ms = None;
    assert_eq!(
        exclusion_reason(&fixture, "b"),
        "is not yet verified to be streaming"
    );
    fixture.standby_mut("b").has_failed = true;
    fixture.standby_mut("b").proven_for_ms = Some(12_000);
    assert_eq!(
        exclusion_reason(&fixture, "b"),
        "has streamed for 12 s since its last failure; eligible after 30 s"
    );
    fixture.standby_mut("b").proven_for_ms = Some(30_000);
    assert_eq!(
        exclusion_reason(&fixture, "b"),
        "is about to become synchronous"
    );
    assert!(propose(&mut fixture.state, rule(3, 1, 1, &["b", "c"])).is_ok());
    assert_eq!(
        exclusion_reason(&fixture, "b"),
        "is becoming synchronous (sync quorum 3 is not active yet)"
    );
    assert_eq!(status_of(&fixture).proposed, Some(SyncQuorumId(3)));
    let tags = Tags {
        nosync: true,
        ..Tags::default()
    };
    let mut fixture = Fixture::new();
    fixture.state.live_quorums = vec![rule(1, 1, 1, &["c"])];
    fixture.tag("b", tags);
    assert_eq!(exclusion_reason(&fixture, "b"), "is tagged nosync");
}

#[test]
fn blocked_failover_reports_missing_members_risk_and_override() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.with_view(&[], blocked), None, "there is a primary");
    let mut state = fixture.state.clone();
    revoke(&mut state);
    fixture.state = state;
    fixture.silent("a").silent("b");
    fixture.report("c").sync = None;
    assert_eq!(
        fixture.with_view(&[], blocked),
        None,
        "c is reachable and has yet to seal"
    );
    fixture.sealed("c", 150);
    let found = fixture
        .with_view(&[], blocked)
        .expect("either b or c may have acknowledged");
    let five = Some(Duration::from_secs(5));
    assert_eq!(found.missing, [(name("a"), five), (name("b"), five)]);
    assert_eq!(found.to, Some(name("c")));
    assert_eq!(
        found.command().as_deref(),
        Some("clusterctl failover --to c --reason \"…\"")
    );
    assert!(
        found
            .at_risk
            .starts_with("commits acknowledged after 0/96 on timeline "),
        "{}",
        found.at_risk
    );
    assert!(
        found
            .at_risk
            .contains("at least 50 bytes of reported WAL are missing"),
        "{}",
        found.at_risk
    );
    fixture.state.settings.mode = Mode::Async;
    assert_eq!(
        fixture.with_view(&[], blocked),
        None,
        "async mode does not wait for missing members"
    );
}

#[test]
fn history_records_sync_standbys_and_risk_for_each_quorum() {
    let mut fixture = with_standbys(3, 1);
    let mut activate_quorum = |k: u32, named: &[&str]| {
        let id = fixture.state.last_quorum.0 + 1;
        assert!(propose(&mut fixture.state, rule(id, 1, k, named)).is_ok());
        assert!(activate(&mut fixture.state, id, 200, named).is_ok());
        fixture
            .state
            .history
            .last()
            .map(|entry| entry.reason.clone())
    };
    let two = "rule 2: 2 of [b, c, d]; commits continue if 1 of them fails; no data loss if the primary and 1 of them fail";
    assert_eq!(activate_quorum(2, &["b", "c", "d"]).as_deref(), Some(two));
    let nobody = "rule 3: 0 of []; commits do not wait for a standby";
    assert_eq!(activate_quorum(0, &[]).as_deref(), Some(nobody));
}

/// The result of one readiness check. `member` is empty for the cluster.
fn outcome(fixture: &Fixture, member: &str, check: &str) -> Outcome {
    let voters: Vec<NodeId> = fixture
        .state
        .members
        .values()
        .map(|member| member.node)
        .collect();
    let member = member.parse().ok();
    let mut all = fixture.with_view(&voters, checks).into_iter();
    all.find(|found| found.name == check && found.member == member)
        .expect(check)
        .outcome
}

#[test]
fn failover_obstacle_exists_iff_primary_loss_is_not_tolerated() {
    for (n, k) in (1..=4).flat_map(|n| (0..=n).map(move |k| (n, k))) {
        let voters: Vec<NodeId> = (0..=u64::from(n)).map(NodeId).collect();
        let mut fixture = with_standbys(n as usize, k);
        for next in &["b", "c", "d", "e"][..n as usize] {
            let may_be_lost = fixture
                .with_view(&voters, sync_status)
                .survivable
                .with_primary
                .is_some();
            let found = fixture.with_view(&voters, obstacle);
            assert_eq!(
                found.is_none(),
                may_be_lost,
                "{k} of {n}, unreachable before {next}: {found:?}"
            );
            fixture.silent(next);
        }
    }
}

#[test]
fn a_synchronous_standby_without_its_daemon_fails_the_failover_check() {
    let mut fixture = with_standbys(4, 1);
    assert_eq!(outcome(&fixture, "", "failover"), Outcome::Passed);
    fixture.silent("e");
    assert_eq!(
        fixture.with_view(&[], obstacle),
        Some(Obstacle::CannotSeal(vec![name("e")]))
    );
    assert_eq!(outcome(&fixture, "", "quorum"), Outcome::Passed);
    for found in [
        outcome(&fixture, "", "failover"),
        outcome(&fixture, "e", "daemon"),
    ] {
        let names_the_seal =
            matches!(&found, Outcome::Failed(problem) if problem.message.contains("cannot report"));
        assert!(names_the_seal, "{found:?}");
    }
}

#[test]
fn a_replaced_primary_is_unreachable_once_the_lease_that_it_reported_has_expired() {
    let is_reachable = |is_revoked, lease_left_ms, age_ms| {
        let mut fixture = with_standbys(2, 1);
        if is_revoked {
            revoke(&mut fixture.state);
        }
        let seen = fixture.reports.get_mut(&name("a")).expect("a report");
        seen.report_mut().lease_left_ms = lease_left_ms;
        seen.age = Duration::from_millis(age_ms);
        outcome(&fixture, "a", "daemon") == Outcome::Passed
    };
    assert!(!is_reachable(true, Some(2400), 2900));
    assert!(is_reachable(true, Some(2400), 2300));
    // The next report is not overdue, the lease may have been renewed, or it was given up.
    assert!(is_reachable(true, Some(10), 200));
    assert!(is_reachable(false, Some(2400), 2900));
    assert!(is_reachable(true, None, 2900));
    assert!(!is_reachable(false, None, 3100));
}

#[test]
fn a_missing_synchronous_standby_is_a_failure_only_if_tags_allow_one() {
    let mut fixture = with_standbys(2, 0);
    assert!(status_of(&fixture).is_settling);
    for member in ["b", "c"] {
        assert!(matches!(
            outcome(&fixture, "", "synchronous-standbys"),
            Outcome::Failed(_)
        ));
        fixture.tag(
            member,
            Tags {
                nosync: true,
                ..Tags::default()
            },
        );
    }
    assert!(!status_of(&fixture).is_settling);
    for check in ["synchronous-standbys", "failover"] {
        std::assert_matches!(outcome(&fixture, "", check), Outcome::Warning(_));
    }
}

#[test]
fn a_member_that_reports_no_checks_is_unknown() {
    assert!(matches!(
        outcome(&with_standbys(2, 1), "b", "state-volume"),
        Outcome::Unknown(_)
    ));
}

#[test]
fn a_lease_survives_only_the_elections_of_its_own_or_a_faster_preset() {
    let all = [Preset::Fast, Preset::Lan, Preset::Wan];
    for (lease, timers) in all
        .into_iter()
        .flat_map(|lease| all.map(|timers| (lease, timers)))
    {
        assert_eq!(
            lease_survives(lease, timers.times().election()),
            timers <= lease
        );
    }
}
