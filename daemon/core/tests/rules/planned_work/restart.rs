//! A restart of the primary without recovery. If any precondition fails, it starts in recovery.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::lease::{BootTime, Holder};
use cluster_core::base::postgres::{Restartable, Stopped};
use cluster_core::cluster::feature_version::PLAIN_DEFAULTS;
use cluster_core::cluster::view::{DurableState, ProcessSet};
use cluster_core::features::failover::commands::Grant;
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::features::settings::pending::{PendingRestart, PendingRestartReport};
use cluster_core::{
    Action, Cause, ClusterState, Command, Epoch, Health, Incarnation, Lsn, MemberView,
    PostgresStatus, RequestId, RequestKind, SealReport, TimelineId, Verdict, decide_member,
};

use crate::cluster::{commit_grant, grant, must_apply, name, revoke, rule, seal, serving};
use crate::failover::decisions::{Fixture, STARTED, primary, standby};

const NOW: BootTime = BootTime(Duration::from_secs(100));

/// The local state of member a.
pub(super) struct Member {
    pub(super) state: ClusterState,
    durable: DurableState,
    health: Health,
    seal: Option<SealReport>,
    has_lapsed: bool,
}

fn held(of_unix_ms: u64, is_held: bool) -> Health {
    let what = vec![PendingRestart {
        name: "max_connections".to_owned(),
        from: "100".to_owned(),
        to: "50".to_owned(),
        is_held,
    }];
    let pending = PendingRestartReport {
        of_unix_ms,
        what,
        ..PendingRestartReport::default()
    };
    let mut health = Health::default();
    health.settings.pending_restart = Some(pending);
    health
}

/// Returns the primary of epoch 1 with a restart requested and a lower value than WAL has recorded.
pub(super) fn asked_to_restart() -> Member {
    let mut state = serving();
    restart(&mut state);
    let durable = DurableState {
        replaced_at: None,
        major: None,
        conversion: None,
        incarnation: Some(Incarnation(1)),
        min_epoch: Epoch(1),
        used: Epoch(1),
        promoted: Epoch(1),
        line: Some(Epoch(1)),
        marker: None,
        previous_data: None,
    };
    Member {
        state,
        durable,
        health: held(STARTED, true),
        seal: None,
        has_lapsed: false,
    }
}

fn restart(state: &mut ClusterState) {
    let id = RequestId("r".to_owned());
    let ask = Command::Ask {
        id: id.clone(),
        kind: RequestKind::Restart { member: name("a") },
        by: String::new(),
    };
    must_apply(state, ask);
    let step = Step::Moving { to: name("a") };
    must_apply(state, Command::Step { id, step });
}

/// The seal of a member for the next epoch, on the timeline of epoch 1.
fn seal_at(state: &ClusterState, member: &str, end: u64) -> SealReport {
    SealReport {
        timeline: TimelineId(2),
        is_running: member != "a",
        ..seal(member, state.epoch().next().0, end)
    }
}

/// A grant that lets `member` continue timeline 2. `ends` are those of a, b and c.
fn continuing(state: &ClusterState, member: &str, ends: [u64; 3]) -> Grant {
    let sealed = ["a", "b", "c"].into_iter().zip(ends);
    let sealed = sealed.map(|(name, end)| seal_at(state, name, end));
    let quorum = rule(state.last_quorum.0 + 1, state.epoch().next().0, 1, &[]);
    Grant {
        timeline: TimelineId(2),
        continues: true,
        ..grant(state, member, quorum, sealed.collect())
    }
}

pub(super) fn release(state: &mut ClusterState, why: Cause) {
    let (epoch, member) = (state.epoch(), name("a"));
    must_apply(state, Command::Release { epoch, member, why });
}

/// Returns the member after it has stopped at 0/12C, released its epoch and sealed.
pub(super) fn released() -> Member {
    let mut member = asked_to_restart();
    release(&mut member.state, Cause::Restart);
    member.durable.min_epoch = Epoch(2);
    member.seal = Some(seal_at(&member.state, "a", 300));
    member
}

pub(super) fn stopped() -> Stopped {
    Stopped {
        clean: true,
        was_in_recovery: false,
        checkpoint_timeline: TimelineId(2),
        checkpoint: Lsn(290),
        min_recovery_end: Lsn::ZERO,
        min_recovery_timeline: None,
        has_signal: true,
        restartable: Some(Restartable { has_unlogged: true }),
    }
}

/// Returns a sealed standby whose WAL ends at `end`.
pub(super) fn sealed(end: u64) -> PostgresStatus {
    let PostgresStatus::Standby(mut status) = standby(end) else {
        panic!("expected a standby")
    };
    status.receiver = None;
    PostgresStatus::Standby(status)
}

impl Member {
    pub(super) fn acts(&self, postgres: &PostgresStatus) -> Action {
        self.acts_at(NOW, postgres)
    }

    fn acts_at(&self, now: BootTime, postgres: &PostgresStatus) -> Action {
        let is_stopped = matches!(postgres, PostgresStatus::Stopped(_));
        let set = ProcessSet {
            is_empty: is_stopped,
            guard_responds: true,
            ..ProcessSet::default()
        };
        let holder = Holder {
            epoch: self.state.epoch(),
            valid_until: now.after(Duration::from_secs(3)),
            renewed_at: now,
            has_lapsed: self.has_lapsed,
        };
        let verdict = decide_member(&MemberView {
            now,
            me: &name("a"),
            is_witness: false,
            state: &self.state,
            state_is_current: true,
            times: self.state.settings.times(),
            durable: &self.durable,
            postgres,
            system_identifier: Some(1),
            major: 15,
            set: &set,
            holder: &holder,
            health: &self.health,
            busy: None,
            seal: self.seal.as_ref(),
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
}

#[test]
fn restarted_primary_stops_cleanly_with_or_without_lowering() {
    let runs = PostgresStatus::Primary(primary(Vec::new()));
    let mut member = asked_to_restart();
    let epoch = Epoch(1);
    for health in [
        held(STARTED, true),
        held(STARTED, false),
        held(STARTED + 1, true),
        Health::default(),
    ] {
        member.health = health;
        assert_eq!(member.acts(&runs), Action::StopForRestart { epoch });
    }
    let mut unasked = asked_to_restart();
    unasked.state = serving();
    assert_eq!(unasked.acts(&runs), Action::Idle);
}

#[test]
fn leaving_primary_finishes_its_shutdown() {
    let mut member = asked_to_restart();
    member.state = serving();
    let action = member.acts(&PostgresStatus::Stopping);
    std::assert_matches!(action, Action::Fence { .. });
    member.health.membership.is_leaving = true;
    assert_eq!(member.acts(&PostgresStatus::Stopping), Action::Idle);
}

pub(super) fn crashed() -> PostgresStatus {
    PostgresStatus::Stopped(Stopped {
        clean: false,
        restartable: None,
        ..stopped()
    })
}

#[test]
fn only_a_cleanly_stopped_primary_waits_for_its_grant() {
    let (mut member, clean) = (released(), PostgresStatus::Stopped(stopped()));
    let later = NOW.after(Duration::from_secs(3600));
    assert_eq!(member.acts_at(later, &clean), Action::Idle);
    assert_eq!(member.acts(&crashed()), Action::StartSealed);
    let sealed = ["a", "b"].map(|it| seal_at(&member.state, it, 300));
    let to_b = grant(&member.state, "b", rule(2, 2, 1, &[]), sealed.to_vec());
    commit_grant(&mut member.state, to_b).expect("granted");
    assert_eq!(member.acts(&clean), Action::StartSealed);
}

#[test]
fn a_continuing_grant_is_used_once_and_only_by_an_unchanged_server() {
    let (mut member, clean) = (released(), PostgresStatus::Stopped(stopped()));
    let again = continuing(&member.state, "a", [300, 200, 200]);
    commit_grant(&mut member.state, again).expect("granted");
    let start = Action::StartPrimary {
        epoch: Epoch(2),
        timeline: TimelineId(2),
        start: Lsn(300),
    };
    assert_eq!(member.acts(&clean), start);
    for changed in [crashed(), sealed(300)] {
        assert_eq!(member.acts(&changed), Action::MarkUsed { epoch: Epoch(2) });
    }
    member.durable.used = Epoch(2);
    assert_eq!(member.acts(&clean).released_epoch(), Some(Epoch(2)));
}

#[test]
fn a_timeline_never_gets_a_second_history() {
    let is_accepted = |state: &ClusterState, member, ends| {
        commit_grant(&mut state.clone(), continuing(state, member, ends)).is_ok()
    };
    let mut state = released().state;
    assert!(is_accepted(&state, "a", [300, 300, 200]));
    assert!(
        !is_accepted(&state, "b", [300, 300, 200]),
        "not the primary"
    );
    assert!(!is_accepted(&state, "a", [300, 308, 200]), "b has more WAL");

    let mut elsewhere = state.clone();
    let sealed = ["a", "b"].map(|it| seal_at(&state, it, 300)).to_vec();
    commit_grant(
        &mut elsewhere,
        grant(&state, "b", rule(2, 2, 1, &[]), sealed),
    )
    .expect("granted");
    revoke(&mut elsewhere);
    assert!(!is_accepted(&elsewhere, "a", [300; 3]), "b may be promoted");

    let again = continuing(&state, "a", [300; 3]);
    commit_grant(&mut state, again).expect("granted");
    let (mut served, epoch) = (state.clone(), Epoch(2));
    let (member, fork) = (name("a"), Lsn(300));
    must_apply(
        &mut served,
        Command::Promoted {
            epoch,
            member,
            fork,
        },
    );
    release(&mut served, Cause::PostgresStopped);
    assert!(is_accepted(&served, "a", [400, 300, 300]));
    assert!(
        !is_accepted(&served, "a", [300; 3]),
        "a snapshot from before epoch 2"
    );
    assert_eq!(served.ledger.lineage(TimelineId(2)).count(), 1);

    // A start that fails is repeated twice.
    for _ in 0..2 {
        release(&mut state, Cause::Restart);
        let again = continuing(&state, "a", [300; 3]);
        commit_grant(&mut state, again).expect("granted");
    }
    release(&mut state, Cause::Restart);
    assert!(!is_accepted(&state, "a", [300; 3]));
}

/// The leader's view after the primary has stopped by itself, and all members have sealed.
pub(super) fn after_stop(why: Cause, version: u32) -> Fixture {
    let mut fixture = Fixture::new();
    release(&mut fixture.state, why);
    for member in ["a", "b", "c"] {
        let seal = seal_at(&fixture.state, member, 300);
        let report = fixture.report(member);
        (report.seal, report.postgres) = (Some(seal), sealed(300));
        report.health.membership.feature_version = Some(version);
    }
    fixture.report("a").postgres = PostgresStatus::Stopped(stopped());
    fixture
}

/// The member of the grant that the leader proposes, and whether it continues its timeline.
pub(super) fn granted(fixture: &Fixture) -> Option<(String, bool)> {
    let (Verdict::Propose(command, _), _) = fixture.verdict() else {
        return None;
    };
    match *command {
        Command::Grant(grant) => Some((grant.member.to_string(), grant.continues)),
        _ => None,
    }
}

#[test]
fn the_leader_keeps_a_stopped_primary_that_has_unlogged_tables() {
    let mut fixture = after_stop(Cause::PostgresStopped, PLAIN_DEFAULTS);
    assert_eq!(granted(&fixture), Some(("a".to_owned(), true)));
    fixture.report("a").postgres = PostgresStatus::Stopped(Stopped {
        restartable: Some(Restartable {
            has_unlogged: false,
        }),
        ..stopped()
    });
    assert_eq!(granted(&fixture), Some(("b".to_owned(), false)));
    let mixed = after_stop(Cause::PostgresStopped, PLAIN_DEFAULTS - 1);
    assert_eq!(granted(&mixed), Some(("b".to_owned(), false)));
}

#[test]
fn after_a_shutdown_of_all_members_the_leader_waits_a_minute_for_the_primary() {
    let mut fixture = after_stop(Cause::AllStopped, PLAIN_DEFAULTS);
    assert_eq!(granted(&fixture), Some(("a".to_owned(), true)));
    fixture.reports.remove(&name("a"));
    fixture.ended_age = Duration::from_secs(59);
    assert_eq!(granted(&fixture), None);
    fixture.ended_age = Duration::from_secs(60);
    assert_eq!(granted(&fixture), Some(("b".to_owned(), false)));
}

#[test]
fn the_leader_revokes_a_restart_only_when_the_primary_does_not_stop_by_itself() {
    let revoked = |fixture: &Fixture| {
        matches!(fixture.verdict(), (Verdict::Propose(command, _), _)
            if matches!(*command, Command::Revoke { .. }))
    };
    let mut fixture = Fixture::new();
    restart(&mut fixture.state);
    assert!(!revoked(&fixture), "the primary stops by itself");
    let late = Duration::from_secs(601);
    fixture.ages.insert(RequestId("r".to_owned()), late);
    assert!(revoked(&fixture), "the primary did not stop in time");
}

#[test]
fn a_late_renewal_does_not_turn_a_fenced_primary_into_a_crashed_one() {
    let mut member = asked_to_restart();
    (member.state, member.has_lapsed) = (serving(), true);
    let release = Command::Release {
        epoch: Epoch(1),
        member: name("a"),
        why: Cause::LeaseExpired,
    };
    assert_eq!(member.acts(&crashed()), Action::Submit(Box::new(release)));
}
