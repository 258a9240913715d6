//! A standby whose replay is held by a pause, an apply delay or a recovery conflict. It seals,
//! counts as synchronous and serves WAL to others. It is the last choice for promotion, and must
//! replay all its WAL first.

use std::collections::BTreeMap;

use cluster_core::base::durability::Mode;
use cluster_core::base::lease::{BootTime, Holder};
use cluster_core::base::postgres::Standby;
use cluster_core::cluster::view::{DurableState, ProcessSet};
use cluster_core::{
    Action, ClusterState, Command, Epoch, Health, Incarnation, Lsn, MemberName, MemberView,
    PostgresStatus, SealReport, Tags, Verdict, decide_member,
};

use super::decisions::{Fixture, standby};
use crate::cluster::{commit_grant, grant, must_apply, name, revoke, rule, seal, serving};

/// Returns a detached standby whose replay is held at `replayed`.
fn held(received: u64, replayed: u64) -> Standby {
    let PostgresStatus::Standby(mut status) = standby(received) else {
        panic!("expected a standby")
    };
    status.receiver = None;
    status.replayed = Lsn(replayed);
    status.at_end_of_wal = false;
    status.replay_is_held = true;
    status
}

/// Returns the action of member b, which has promised epoch 2.
fn standby_action(state: &ClusterState, standby: Standby, seal: Option<&SealReport>) -> Action {
    let set = ProcessSet {
        guard_responds: true,
        ..ProcessSet::default()
    };
    action_for(state, &PostgresStatus::Standby(standby), &set, seal)
}

/// Returns the action of member b for any server status and process set, after promising epoch 2.
pub fn action_for(
    state: &ClusterState,
    postgres: &PostgresStatus,
    set: &ProcessSet,
    seal: Option<&SealReport>,
) -> Action {
    action_after_promise(Epoch(2), state, postgres, set, seal)
}

/// Returns the action of member b after promising `min_epoch`.
pub fn action_after_promise(
    min_epoch: Epoch,
    state: &ClusterState,
    postgres: &PostgresStatus,
    set: &ProcessSet,
    seal: Option<&SealReport>,
) -> Action {
    let me: MemberName = name("b");
    let durable = DurableState {
        incarnation: Some(Incarnation(1)),
        min_epoch,
        line: Some(Epoch(1)),
        ..DurableState::default()
    };
    let verdict = decide_member(&MemberView {
        now: BootTime::default(),
        major: 15,
        me: &me,
        is_witness: false,
        state,
        state_is_current: true,
        times: state.settings.times(),
        durable: &durable,
        postgres,
        system_identifier: Some(1),
        set,
        holder: &Holder::default(),
        health: &Health::default(),
        busy: None,
        seal,
        is_prepared: false,
        drained: None,
        done_request: None,
        undisturbed_for: std::time::Duration::MAX,
        cannot_read_wal: false,
        needs_rewind: false,
        rewind_impossible: false,
        source_conflict: None,
        configured_upstream: None,
        high_water: None,
        insufficient_space: None,
        managed_fork: None,
        failed_clone_source: None,
        failed_upstream: None,
        clones_in_place: false,
        reports: &BTreeMap::new(),
        abandoned_epoch: None,
        releasing: None,
    });
    verdict.action
}

fn seal_at(end: u64) -> SealReport {
    SealReport {
        timeline: cluster_core::TimelineId(2),
        ..seal("b", 2, end)
    }
}

fn revoked() -> ClusterState {
    let mut state = serving();
    revoke(&mut state);
    state
}

#[test]
fn held_standby_seals_from_wal_files_and_others_from_replay() {
    let state = revoked();
    let target = Epoch(2);
    assert_eq!(
        standby_action(&state, held(200, 150), None),
        Action::ReadEndOfWal { target }
    );
    let replays = Standby {
        replay_is_held: false,
        ..held(200, 150)
    };
    assert_eq!(standby_action(&state, replays, None), Action::Idle);
    let known = seal_at(200);
    let sealed = standby_action(&state, held(200, 150), Some(&known));
    assert_eq!(sealed, Action::Idle, "stays sealed without replaying");
}

#[test]
fn granted_member_replays_all_wal_before_promotion() {
    let mut state = revoked();
    let sealed = vec![seal_at(200), seal("c", 2, 190)];
    let mut wanted = grant(&state, "b", rule(2, 2, 1, &[]), sealed.clone());
    wanted.parent = sealed[0].timeline;
    assert!(commit_grant(&mut state, wanted).is_ok());
    let epoch = Epoch(2);
    assert_eq!(
        standby_action(&state, held(200, 150), Some(&sealed[0])),
        Action::ReplayEverything { epoch }
    );
}

/// A restarted standby can send only the WAL that it has replayed.
#[test]
fn fast_forward_source_replays_only_wal_it_cannot_send() {
    let mut state = revoked();
    let fetch = cluster_core::features::failover::state::FastForward {
        target: Epoch(2),
        member: name("c"),
        incarnation: Incarnation(1),
        from: name("b"),
        timeline: cluster_core::TimelineId(2),
        until: Lsn(200),
    };
    must_apply(&mut state, Command::FastForward(Box::new(fetch)));
    let known = seal_at(200);
    let running = standby_action(&state, held(200, 150), Some(&known));
    assert_eq!(
        running,
        Action::Idle,
        "a running standby can send all WAL it has received"
    );
    let started = Standby {
        received: None,
        ..held(200, 150)
    };
    let epoch = Epoch(2);
    assert_eq!(
        standby_action(&state, started, Some(&known)),
        Action::ReplayEverything { epoch }
    );
}

fn chosen(fixture: &mut Fixture) -> (Command, &'static str) {
    match fixture.verdict() {
        (Verdict::Propose(command, _), code) => (*command, code),
        other => panic!("{other:?}"),
    }
}

fn both_sealed(mode: Mode) -> Fixture {
    let mut fixture = Fixture::new();
    revoke(&mut fixture.state);
    fixture.state.settings.mode = mode;
    fixture.silent("a");
    fixture.report("b").postgres = PostgresStatus::Standby(held(200, 150));
    fixture.sealed("b", 200);
    fixture.sealed("c", 190);
    fixture
}

#[test]
fn held_standby_with_more_wal_is_fast_forward_source() {
    let mut fixture = both_sealed(Mode::Sync);
    let (command, code) = chosen(&mut fixture);
    assert_eq!(code, "fast-forward");
    let Command::FastForward(wanted) = command else {
        panic!("{command:?}")
    };
    assert_eq!((wanted.member, wanted.from), (name("c"), name("b")));
    // At equal LSNs, the standby with held replay is still the last choice.
    fixture.sealed("c", 200);
    let Command::Grant(granted) = chosen(&mut fixture).0 else {
        panic!("expected a grant")
    };
    assert_eq!(granted.member, name("c"));
}

/// Fetching WAL drops the candidate's seal. Even if sealing used up the timeout, the held standby
/// must not be promoted in the meantime.
#[test]
fn no_other_member_is_promoted_during_fast_forward() {
    let mut fixture = both_sealed(Mode::Sync);
    // Only b is synchronous, so its seal alone blocks the sync quorum.
    fixture.state.live_quorums = vec![rule(1, 1, 1, &["b"])];
    let (command, _) = chosen(&mut fixture);
    must_apply(&mut fixture.state, command);
    fixture.report("c").seal = None;
    let timeout = fixture.state.settings.seal_patience();
    fixture.ended_age = timeout * 2;
    let waits = |fixture: &Fixture| match fixture.verdict() {
        (Verdict::Wait(_), code) => code,
        other => panic!("{other:?}"),
    };
    assert_eq!(waits(&fixture), "fast-forward");
    // The wait is limited, and ends if the candidate becomes unreachable.
    fixture.ended_age = timeout * 4;
    let Command::Grant(granted) = chosen(&mut fixture).0 else {
        panic!("expected a grant")
    };
    assert_eq!(granted.member, name("b"));
    fixture.ended_age = timeout * 2;
    fixture.silent("c");
    let Command::Grant(granted) = chosen(&mut fixture).0 else {
        panic!("expected a grant")
    };
    assert_eq!(granted.member, name("b"));
}

#[test]
fn held_standby_is_promoted_as_last_resort() {
    let mut fixture = both_sealed(Mode::Sync);
    let never = Tags {
        nofailover: true,
        ..Tags::default()
    };
    fixture.tag("c", never);
    let Command::Grant(granted) = chosen(&mut fixture).0 else {
        panic!("expected a grant")
    };
    assert_eq!((granted.member, granted.start), (name("b"), Lsn(200)));
}

/// Otherwise every new primary that the standby cannot stream from would be failed over in turn.
#[test]
fn unattachable_held_standby_leaves_quorum_without_switchover() {
    let mut fixture = Fixture::new();
    fixture.report("b").postgres = PostgresStatus::Standby(held(200, 150));
    fixture.late("b", 9_000).late("c", 9_000).silent("c");
    fixture.standby_mut("b").is_connected = false;
    fixture.proposes(&rule(2, 1, 0, &[]), "degrade");
    let PostgresStatus::Standby(receives) = standby(200) else {
        panic!("expected a standby")
    };
    let mut fixture = Fixture::new();
    fixture.report("b").postgres = PostgresStatus::Standby(Standby {
        replay_is_held: true,
        ..receives
    });
    assert!(
        fixture.passes(),
        "a standby that receives WAL also acknowledges it"
    );
}

/// In `async` mode, candidates do not fetch WAL from other members.
#[test]
fn async_failover_keeps_wal_that_only_a_held_standby_has() {
    let mut fixture = both_sealed(Mode::Async);
    let Command::Grant(granted) = chosen(&mut fixture).0 else {
        panic!("expected a grant")
    };
    assert_eq!(granted.member, name("b"));
}

#[test]
fn a_held_standby_replays_before_attaching_only_if_strict_commits_need_it() {
    for (mode, named, is_needed) in [
        (Mode::Strict, "b", true),
        (Mode::Strict, "a", false),
        (Mode::Sync, "b", false),
    ] {
        let mut state = revoked();
        state.settings.mode = mode;
        let sealed = ["a", "b", "c"]
            .map(|member| SealReport {
                member: name(member),
                ..seal_at(200)
            })
            .to_vec();
        let wanted = grant(&state, "c", rule(2, 2, 1, &[named]), sealed);
        assert!(commit_grant(&mut state, wanted).is_ok());
        let (epoch, member, fork) = (Epoch(2), name("c"), Lsn(200));
        must_apply(
            &mut state,
            Command::Promoted {
                epoch,
                member,
                fork,
            },
        );
        let action = standby_action(&state, held(200, 150), Some(&seal_at(200)));
        if is_needed {
            assert_eq!(action, Action::ReplayEverything { epoch });
        } else {
            std::assert_matches!(action, Action::Attach { .. });
        }
    }
}
