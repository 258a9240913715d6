//! Standby clusters: the standby leader, the members that follow it, promotion and demotion.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::base::postgres::Follows;
use cluster_core::base::remote_primary::REMOTE;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::origin::SITE_CONTINUITY;
use cluster_core::features::sites::standby_leader;
use cluster_core::{
    Action, Applied, Assignment, Cause, ClusterState, Command, Epoch, PostgresStatus, Rejected,
    RequestId, RequestKind, SettingsChange, TimelineId, Verdict,
};

use crate::cluster::{commit, commit_grant, formed, grant, must_apply, name, rule, seal, serving};
use crate::failover::decisions::{Fixture, standby};
use crate::progress::{cloning, starting};
use crate::replication::clone::member_b;

fn follows(member: &str) -> PostgresStatus {
    let mut own = standby(200);
    if let PostgresStatus::Standby(own) = &mut own {
        own.follows = Some(Follows {
            member: name(member),
            epoch: Epoch::NONE,
        });
    }
    own
}

/// Returns a standby cluster with a as its standby leader.
fn following() -> ClusterState {
    let mut state = formed(Mode::Sync);
    state.settings.standby_cluster = Some("db1:5432".parse().expect("valid address"));
    must_apply(&mut state, leads("a"));
    settle(&mut state);
    state
}

/// Applies what the leader of a standby cluster records first.
fn settle(state: &mut ClusterState) {
    let (highest, version) = (state.ledger.highest(), SITE_CONTINUITY);
    for command in [
        SiteCommand::ReserveTimelines { highest },
        SiteCommand::RecordFeatureVersion { version },
    ] {
        assert!(commit(state, Command::Site(Box::new(command))).is_ok());
    }
}

fn leads(member: &str) -> Command {
    Command::SetStandbyLeader {
        member: name(member),
        why: "a test".to_owned(),
    }
}

fn set(value: &str) -> Command {
    let (change, problems) = SettingsChange::read(&[Assignment {
        key: "standby_cluster".to_owned(),
        value: value.to_owned(),
        member: None,
    }]);
    assert_eq!(problems, Vec::<String>::new());
    // Round-trip the change, as the log does.
    let written = serde_json::to_string(&change).expect("JSON");
    Command::ChangeSettings {
        change: serde_json::from_str(&written).expect("the change deserializes"),
        expected: None,
        by: "a test".to_owned(),
    }
}

fn fixture_for(state: &ClusterState) -> Fixture {
    let mut fixture = Fixture::at(state.clone());
    for (member, lsn) in [("a", 200), ("b", 180), ("c", 190)] {
        if let Some(received) = fixture.reports.get_mut(&name(member)) {
            received.report_mut().postgres = standby(lsn);
        }
    }
    fixture
}

#[test]
fn standby_leader_streams_from_remote_and_others_from_it() {
    let mut state = following();
    let ask = |state: &ClusterState, own: &PostgresStatus| {
        member_b(state, own, None, false, &fixture_for(state).reports).action
    };
    assert_eq!(ask(&state, &follows("a")), Action::Idle);
    let Action::Clone { from, .. } = ask(&state, &PostgresStatus::Empty) else {
        panic!("expected a clone");
    };
    assert_eq!(from, name("a"));
    // As the new standby leader, b detaches from a and then streams from the remote cluster.
    must_apply(&mut state, leads("b"));
    std::assert_matches!(ask(&state, &follows("a")), Action::Detach { .. });
    assert_eq!(ask(&state, &follows(REMOTE)), Action::Idle);
    // The remote cluster may be on any timeline by now.
    let mut sealed = standby(200);
    if let PostgresStatus::Standby(own) = &mut sealed {
        (own.receiver, own.follows) = (None, None);
        (own.at_end_of_wal, own.timeline) = (true, TimelineId(77));
    }
    let Action::Attach { to, .. } = ask(&state, &sealed) else {
        panic!("expected an attach");
    };
    assert_eq!(to, name(REMOTE));
}

#[test]
fn lost_standby_leader_is_replaced_without_promotion() {
    let state = following();
    let mut fixture = fixture_for(&state);
    assert_eq!(
        fixture.verdict().0,
        Verdict::Pass,
        "a standby cluster promotes no member"
    );
    if let Some(a) = fixture.reports.get_mut(&name("a")) {
        a.age = Duration::from_secs(10);
    }
    let (Verdict::Propose(command, _), _) = fixture.verdict() else {
        panic!("{:?}", fixture.verdict());
    };
    let Command::SetStandbyLeader { member, .. } = *command else {
        panic!("{command:?}");
    };
    assert_eq!(member, name("c"), "c is ahead of b");
}

#[test]
fn a_slow_standby_leader_is_kept_until_it_stalls() {
    let is_kept =
        |fixture: &Fixture| fixture.with_view(&[], standby_leader::decide) == Verdict::Pass;
    let mut fixture = fixture_for(&following());
    for (for_ms, computed_age_ms, expected) in [
        (9_999, None, true),
        (10_000, None, false),
        (60_000, Some(500), true),
    ] {
        let report = fixture.report("a");
        report.postgres = PostgresStatus::Unresponsive {
            for_ms,
            was_primary: false,
        };
        report.health.failover.computed_age_ms = computed_age_ms;
        assert_eq!(is_kept(&fixture), expected, "{for_ms}");
    }
    fixture.report("a").postgres = starting();
    fixture.advanced("a", 30);
    assert!(!is_kept(&fixture), "a change of leader discards no work");
    fixture.report("b").busy = Some(cloning());
    assert!(is_kept(&fixture));
    fixture.advanced("a", 31);
    assert!(!is_kept(&fixture));
}

#[test]
fn a_report_from_an_earlier_term_does_not_replace_the_standby_leader() {
    let mut fixture = fixture_for(&following());
    let seen = fixture.reports.get_mut(&name("a")).expect("a member");
    seen.age = Duration::from_secs(3600);
    seen.report_mut().postgres = PostgresStatus::Empty;
    fixture.leading_for = fixture.state.settings.times().lease;
    assert_eq!(fixture.verdict().0, Verdict::Pass);
    fixture.leading_for += Duration::from_millis(1);
    std::assert_matches!(fixture.verdict().0, Verdict::Propose(..));
}

#[test]
fn the_first_standby_leader_is_never_a_removed_member() {
    let mut state = following();
    (state.standby_leader, state.initializer) = (None, Some(name("lost")));
    let (Verdict::Propose(command, _), _) = fixture_for(&state).verdict() else {
        panic!("expected a standby leader");
    };
    must_apply(&mut state, *command);
    assert_eq!(state.standby_leader, Some(name("a")), "a has the most WAL");
}

#[test]
fn no_primary_until_cluster_promotion_which_adopts_the_timeline() {
    let mut state = following();
    let sealed = || ["a", "b"].map(|member| seal(member, 1, 100)).to_vec();
    let first = grant(&state, "a", rule(1, 1, 1, &["b"]), sealed());
    assert!(matches!(
        commit_grant(&mut state, first),
        Err(Rejected::Refused(_))
    ));
    let ask = Command::Ask {
        id: RequestId("r".to_owned()),
        kind: RequestKind::Failover { to: name("b") },
        by: String::new(),
    };
    let result = commit(&mut state, ask).expect_err("a standby cluster rejects a failover");
    let advice = result.to_string();
    assert!(advice.contains("site switchover") && !advice.contains("promote-cluster"));

    must_apply(&mut state, set(""));
    assert_eq!(state.settings.standby_cluster, None);
    // The members were cloned on timeline 1, and the remote cluster has moved on to 7.
    let mut fixture = fixture_for(&state);
    for (member, report) in &mut fixture.reports {
        let mut own = seal(member.as_str(), 1, 100);
        own.timeline = TimelineId(7);
        report.report_mut().seal = Some(own);
    }
    assert_eq!(fixture.verdict().1, "begins-on");
    let timeline = TimelineId(7);
    must_apply(&mut state, Command::SetFirstTimeline { timeline });
    settle(&mut state);
    fixture.state = state.clone();
    let (Verdict::Propose(command, _), _) = fixture.verdict() else {
        panic!("{:?}", fixture.verdict());
    };
    let Command::Grant(first) = *command else {
        panic!("{command:?}");
    };
    // Timelines 8 to 15 are left to the source.
    assert_eq!((first.parent, first.timeline), (timeline, TimelineId(16)));
    assert_eq!(commit_grant(&mut state, *first), Ok(Applied::Changed));
    assert_eq!(state.standby_leader, None);
    assert!(commit(&mut state, Command::SetFirstTimeline { timeline }).is_err());
    let result = commit(&mut state, set("db1:5432"));
    assert!(result.is_err(), "the promotion has not finished");
}

/// A stopped server's control file has the timeline of its last checkpoint. In a cluster restored
/// from a repository, that is too old if the primary was lost before its first checkpoint after
/// promotion.
#[test]
fn new_cluster_starts_on_sealed_timeline_of_bootstrap_data() {
    let mut state = formed(Mode::Sync);
    let mut fixture = fixture_for(&state);
    let mut own = seal("a", 1, 100);
    own.timeline = TimelineId(3);
    fixture.report("a").seal = Some(own.clone());
    // The other members' timelines are ignored.
    own.member = name("b");
    own.timeline = TimelineId(9);
    fixture.report("b").seal = Some(own);
    let (Verdict::Propose(command, _), "begins-on") = fixture.verdict() else {
        panic!("{:?}", fixture.verdict());
    };
    let timeline = TimelineId(3);
    assert_eq!(*command, Command::SetFirstTimeline { timeline });
    must_apply(&mut state, *command);
    fixture.state = state.clone();
    let (Verdict::Propose(command, _), _) = fixture.verdict() else {
        panic!("{:?}", fixture.verdict());
    };
    let Command::Grant(first) = *command else {
        panic!("{command:?}");
    };
    assert_eq!((&first.member, first.parent), (&name("a"), timeline));
    assert_eq!(commit_grant(&mut state, *first), Ok(Applied::Changed));
    assert!(commit(&mut state, Command::SetFirstTimeline { timeline }).is_err());
}

#[test]
fn first_clone_comes_from_remote_cluster() {
    let mut state = following();
    (state.system_identifier, state.standby_leader) = (None, None);
    state.initializer = Some(name("b"));
    let asked = member_b(
        &state,
        &PostgresStatus::Empty,
        None,
        false,
        &BTreeMap::new(),
    );
    let Action::Clone { from, .. } = asked.action else {
        panic!("{asked:?}");
    };
    assert_eq!(from, name(REMOTE));
}

#[test]
fn demotion_stops_primary_and_clears_sync_quorums_once_streaming() {
    let mut state = serving();
    must_apply(&mut state, set("db1:5432"));
    let mut fixture = fixture_for(&state);
    assert_eq!(
        fixture.verdict().0,
        Verdict::Pass,
        "the primary stops by itself"
    );
    must_apply(
        &mut state,
        Command::Release {
            epoch: Epoch(1),
            member: name("a"),
            why: Cause::DemoteCluster,
        },
    );
    fixture.state = state.clone();
    let (Verdict::Propose(command, _), "standby-leader") = fixture.verdict() else {
        panic!("{:?}", fixture.verdict());
    };
    must_apply(&mut state, *command);
    assert_eq!(
        state.standby_leader,
        Some(name("a")),
        "no member is ahead of a"
    );
    settle(&mut state);
    // Until it streams, the demotion can be reverted, so the sync quorum stays live.
    fixture.state = state.clone();
    assert_eq!(fixture.verdict().0, Verdict::Pass);
    assert_eq!(state.live_quorums.len(), 1);
    fixture.report("a").postgres = follows(REMOTE);
    assert_eq!(fixture.verdict().1, "begins-on");
    let timeline = TimelineId(2);
    must_apply(&mut state, Command::SetFirstTimeline { timeline });
    assert!(state.live_quorums.is_empty() && state.ledger.entries.is_empty());
    assert_eq!(state.epoch(), Epoch(1), "the epoch is not reset");
}

#[test]
fn standby_unable_to_stream_for_long_detaches_to_be_reverified() {
    let state = following();
    let mut own = follows("a");
    if let PostgresStatus::Standby(own) = &mut own {
        own.receiver = None;
        own.unattached_for_ms = Some(11_000);
    }
    let ask = |own: &PostgresStatus| {
        member_b(&state, own, None, false, &fixture_for(&state).reports).action
    };
    let asked = ask(&own);
    std::assert_matches!(asked, Action::Detach { .. });
    // With an archive available, the standby stays attached so that replay continues.
    if let PostgresStatus::Standby(own) = &mut own {
        own.archive_silent_for_ms = Some(0);
    }
    let asked = ask(&own);
    std::assert_matches!(asked, Action::Attach { .. });
}
