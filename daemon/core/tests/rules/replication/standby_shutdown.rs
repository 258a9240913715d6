//! A standby leaves the sync quorum before it stops, so that no commit waits for it.

use cluster_core::base::postgres::Follows;
use cluster_core::{
    Action, ClusterState, Command, Epoch, PostgresStatus, ReceivedReport, RequestId, RequestKind,
};

use super::clone::member_b;
use crate::cluster::{activate, must_apply, name, propose, rule};
use crate::failover::decisions::{Fixture, standby};

fn asks_for_restart(state: &mut ClusterState) {
    let restart = Command::Ask {
        id: RequestId("r".to_owned()),
        kind: RequestKind::Restart { member: name("b") },
        by: "root@db1".to_owned(),
    };
    must_apply(state, restart);
}

/// Returns the action and reason of b, which may be streaming from a.
fn decide(fixture: &Fixture, streams: bool) -> (Action, String) {
    let mut postgres = standby(200);
    if let PostgresStatus::Standby(standby) = &mut postgres {
        let (member, epoch) = (name("a"), Epoch(1));
        standby.follows = streams.then_some(Follows { member, epoch });
    }
    let reports: std::collections::BTreeMap<_, ReceivedReport> = fixture.reports.clone();
    let verdict = member_b(&fixture.state, &postgres, None, false, &reports);
    (verdict.action, verdict.reason.to_string())
}

fn restarts(fixture: &Fixture) -> bool {
    matches!(decide(fixture, true).0, Action::RestartStandby { .. })
}

#[test]
fn sync_standby_restarts_only_after_another_replaces_it() {
    let mut fixture = Fixture::new();
    asks_for_restart(&mut fixture.state);
    let (action, reason) = decide(&fixture, true);
    assert_eq!(action, Action::Idle);
    assert!(
        reason.contains("no longer a synchronous standby"),
        "{reason}"
    );
    let others = rule(2, 1, 1, &["c"]);
    fixture.proposes(&others, "standby-leaves-rule");
    assert!(propose(&mut fixture.state, others).is_ok());
    assert!(
        !restarts(&fixture),
        "the old sync quorum is still in effect"
    );
    assert!(activate(&mut fixture.state, 2, 120, &["c"]).is_ok());
    assert!(restarts(&fixture));
}

#[test]
fn async_or_irreplaceable_standby_restarts_without_waiting() {
    let mut fixture = Fixture::new();
    asks_for_restart(&mut fixture.state);
    assert!(matches!(
        decide(&fixture, false).0,
        Action::RestartStandby { .. }
    ));
    // No other standby could replace b.
    fixture.state.live_quorums = vec![rule(1, 1, 1, &["b"])];
    assert!(restarts(&fixture));
    fixture.state.live_quorums = vec![rule(1, 1, 2, &["b", "c"])];
    assert!(restarts(&fixture));
}

#[test]
fn departing_standby_leaves_sync_quorum_and_is_not_readded() {
    let mut fixture = Fixture::new();
    fixture.report("b").health.membership.is_leaving = true;
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    fixture.state.live_quorums = vec![rule(1, 1, 1, &["c"])];
    assert!(fixture.passes(), "the sync quorum is complete");
    fixture.report("b").health.membership.is_leaving = false;
    assert!(!fixture.passes(), "b should rejoin the sync quorum");
}

#[test]
fn only_synchronous_standby_stays_in_sync_quorum() {
    let mut fixture = Fixture::new();
    fixture.report("b").health.membership.is_leaving = true;
    fixture.late("c", 1200);
    let (verdict, _) = fixture.verdict();
    let text = format!("{verdict:?}");
    assert!(
        !text.contains("k: 0"),
        "the sync quorum must not degrade: {text}"
    );
}
