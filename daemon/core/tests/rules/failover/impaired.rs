//! Slow standbys, full volumes, cancelled actions and replaced data.

use cluster_core::base::member::Probe;
use cluster_core::cluster::cancel::Cancellation;
use cluster_core::features::failover::member::storage::promotion_obstacle;
use cluster_core::features::replication::overwrite::{ReplacedData, replaced_data};
use cluster_core::{
    Action, Command, Epoch, Health, Lsn, PostgresStatus, TimelineId, Verdict, WalEnd,
    decide_cluster, decide_member, sync_status,
};

use super::decisions::{Fixture, standby};
use crate::cluster::{name, revoke, rule, serving};
use crate::replication::clone::{cancelled, with_view, without_b};

#[test]
fn standbys_that_work_off_a_backlog_cause_no_failover() {
    let mut fixture = Fixture::new();
    fixture.late("b", 9000).late("c", 9000);
    fixture
        .report("a")
        .health
        .replication
        .standby_progress_ms
        .insert(name("c"), 300);
    assert!(fixture.passes(), "{:?}", fixture.verdict());
    fixture
        .report("a")
        .health
        .replication
        .standby_progress_ms
        .insert(name("c"), 2000);
    assert_eq!(fixture.verdict().1, "replication-lost");
}

#[test]
fn stall_on_an_intact_connection_causes_a_failover_only_if_it_is_a_hang() {
    let mut fixture = Fixture::new();
    fixture
        .report("a")
        .health
        .replication
        .intact_links
        .insert(name("c"));
    fixture.late("b", 9000).late("c", 9000);
    assert!(fixture.passes(), "{:?}", fixture.verdict());
    fixture.late("b", 12_000).late("c", 12_000);
    assert_eq!(fixture.verdict().1, "replication-lost");
}

#[test]
fn standbys_with_full_data_volumes_block_writes_only_once_they_are_late() {
    let mut fixture = Fixture::new();
    for member in ["b", "c"] {
        fixture.report(member).health.failover.data_volume = Some(Probe {
            last_ok_age_ms: 9000,
            took_ms: 1,
            is_stuck: false,
            has_failed: true,
            progress_age_ms: None,
        });
    }
    assert!(!fixture.with_view(&[], sync_status).writes_wait);
    fixture.late("b", 2000).late("c", 2000);
    assert!(fixture.with_view(&[], sync_status).writes_wait);
}

#[test]
fn full_member_is_promoted_only_as_a_last_resort() {
    let mut full = Health::default();
    full.failover.free_bytes = Some(1 << 20);
    let is_excluded = |fixture: &Fixture| {
        with_view(
            &fixture.state,
            &standby(200),
            None,
            false,
            &fixture.reports,
            &full,
            promotion_obstacle,
        )
        .is_some()
    };
    let mut fixture = Fixture::new();
    fixture.silent("a").report("c").health = full.clone();
    assert!(is_excluded(&fixture), "it is no switchover target");
    revoke(&mut fixture.state);
    assert!(!is_excluded(&fixture));
    fixture.report("c").health.failover.free_bytes = Some(1 << 30);
    assert!(is_excluded(&fixture), "c is better off");
}

#[test]
fn actions_that_need_the_primary_end_with_its_epoch() {
    let epoch = Epoch(1);
    let clone = |in_place| Action::Clone {
        from: name("a"),
        epoch,
        request: None,
        in_place,
    };
    for action in [
        Action::Rewind {
            from: name("a"),
            epoch,
        },
        clone(None),
        clone(Some(1)),
    ] {
        let mut state = serving();
        assert_eq!(cancelled(&state, &action), None);
        revoke(&mut state);
        assert_eq!(cancelled(&state, &action), Some(Cancellation::EpochEnded));
    }
}

#[test]
fn replaced_data_is_kept_until_the_clone_has_all_its_wal() {
    let judge = |timeline, lsn| {
        replaced_data(
            &serving(),
            &standby(200),
            Some(WalEnd {
                timeline: TimelineId(timeline),
                lsn: Lsn(lsn),
            }),
        )
    };
    assert_eq!(judge(2, 200), ReplacedData::Redundant);
    assert_eq!(judge(2, 208), ReplacedData::Needed);
    // Timeline 2 forked at 100.
    assert_eq!(judge(1, 100), ReplacedData::Redundant);
    assert_eq!(judge(1, 108), ReplacedData::LastCopy);
}

#[test]
fn standby_on_probation_replaces_the_last_one_instead_of_a_failover() {
    let mut fixture = Fixture::at(without_b());
    let spare = fixture.late("c", 2000).standby_mut("b");
    (spare.has_failed, spare.proven_for_ms) = (true, Some(3000));
    let (verdict, _) = fixture.verdict();
    let wanted = Command::Propose {
        rule: rule(3, 1, 1, &["b"]),
    };
    std::assert_matches!(&verdict, Verdict::Propose(command, _) if **command == wanted);
}

#[test]
fn leader_that_a_majority_cannot_call_does_not_revoke() {
    for is_called in [true, false] {
        let decided = Fixture::new().silent("a").with_view(&[], |view| {
            let mut view = view.clone();
            (view.base_age, view.is_called_by_quorum) = (view.times.lease, is_called);
            decide_cluster(&view)
        });
        assert_eq!(
            matches!(decided.verdict, Verdict::Propose(..)),
            is_called,
            "{decided:?}"
        );
    }
}

#[test]
fn leaving_member_starts_no_clone() {
    let (state, reports) = (without_b(), Fixture::new().reports);
    for is_leaving in [true, false] {
        let mut health = Health::default();
        health.membership.is_leaving = is_leaving;
        let verdict = with_view(
            &state,
            &PostgresStatus::Empty,
            None,
            false,
            &reports,
            &health,
            decide_member,
        );
        assert_eq!(verdict.action == Action::Idle, is_leaving, "{verdict:?}");
    }
}
