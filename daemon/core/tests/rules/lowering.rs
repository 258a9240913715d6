//! Lowering parameters that recovery cannot lower. The primary stops cleanly, records the new
//! values under its next grant, and is promoted after that record. If any precondition fails, it
//! starts normally.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::change::Command;
use cluster_core::change::feature::CLEAN_RESTART;
use cluster_core::decide::{Action, Verdict, decide_member};
use cluster_core::model::cluster::lease::{BootTime, Holder};
use cluster_core::model::cluster::member::{Health, SealReport};
use cluster_core::model::cluster::parameters::{PendingRestart, PendingRestartReport};
use cluster_core::model::cluster::postgres::Stopped;
use cluster_core::model::cluster::view::{
    DurableState, LoweringRun, MemberView, ParameterLowering, ProcessSet,
};
use cluster_core::model::operations::request::Step;
use cluster_core::model::{
    Cause, ClusterState, Epoch, Incarnation, Lsn, PostgresStatus, RequestId, RequestKind,
    TimelineId,
};

use crate::cluster::{commit_grant, grant, must_apply, name, revoke, rule, seal, serving};
use crate::decisions::{Fixture, STARTED, primary, standby};

const NOW: BootTime = BootTime(Duration::from_secs(100));

/// The local state of member a.
struct Member {
    state: ClusterState,
    durable: DurableState,
    lowering: Option<ParameterLowering>,
    health: Health,
    seal: Option<SealReport>,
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
    Health {
        pending_restart: Some(pending),
        ..Health::default()
    }
}

/// Returns the primary of epoch 1 with a restart requested and a lower value than WAL has recorded.
fn asked_to_restart() -> Member {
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
        lowering: None,
        health: held(STARTED, true),
        seal: None,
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

/// Returns the member after it has stopped at 0/12C and been granted epoch 2.
fn granted_again() -> Member {
    let mut member = asked_to_restart();
    revoke(&mut member.state);
    let line = |grantee: &str, end| SealReport {
        timeline: TimelineId(2),
        ..seal(grantee, 2, end)
    };
    let sealed = vec![line("a", 300), line("b", 200), line("c", 200)];
    let again = grant(&member.state, "a", rule(2, 2, 1, &["b", "c"]), sealed);
    commit_grant(&mut member.state, again).expect("granted");
    member.durable.min_epoch = Epoch(2);
    member.lowering = Some(ParameterLowering {
        epoch: Epoch(1),
        since: NOW,
        run: LoweringRun::Due,
    });
    member
}

fn stopped() -> Stopped {
    Stopped {
        clean: true,
        was_in_recovery: false,
        checkpoint_timeline: TimelineId(2),
        checkpoint: Lsn(290),
        min_recovery_end: Lsn::ZERO,
        min_recovery_timeline: None,
        has_signal: true,
    }
}

/// Returns a sealed standby whose WAL ends at `end`.
fn sealed(end: u64) -> PostgresStatus {
    let PostgresStatus::Standby(mut status) = standby(end) else {
        panic!("expected a standby")
    };
    status.receiver = None;
    PostgresStatus::Standby(status)
}

impl Member {
    fn acts(&self, postgres: &PostgresStatus) -> Action {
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
            lowering: self.lowering.as_ref(),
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
    assert_eq!(member.acts(&runs), Action::StopToLower { epoch });
    for health in [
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
    assert!(matches!(action, Action::Fence { .. }), "{action:?}");
    member.health.is_leaving = true;
    assert_eq!(member.acts(&PostgresStatus::Stopping), Action::Idle);
}

#[test]
fn stopped_primary_waits_a_bounded_time_for_its_grant() {
    let mut member = granted_again();
    member.state = serving();
    revoke(&mut member.state);
    member.seal = Some(SealReport {
        timeline: TimelineId(2),
        is_running: false,
        ..seal("a", 2, 300)
    });
    let state = &PostgresStatus::Stopped(stopped());
    // The member releases its epoch first.
    let epoch = Epoch(1);
    let release = Command::Release {
        epoch,
        member: name("a"),
        why: Cause::Restart,
    };
    must_apply(&mut member.state, release);
    assert_eq!(member.acts(state), Action::Idle);
    let later = NOW.after(Duration::from_secs(6));
    assert_eq!(member.acts_at(later, state), Action::StartSealed);
    member.lowering = None;
    assert_eq!(member.acts(state), Action::StartSealed);
}

#[test]
fn lower_values_are_recorded_once_by_the_former_primary_after_a_clean_stop() {
    let member = granted_again();
    let acts = |member: &Member, stopped| member.acts(&PostgresStatus::Stopped(stopped));
    let run = Action::LowerParameters {
        epoch: Epoch(2),
        timeline: TimelineId(2),
        start: Lsn(300),
    };
    assert_eq!(acts(&member, stopped()), run);
    let crashed = Stopped {
        clean: false,
        ..stopped()
    };
    assert_eq!(acts(&member, crashed), Action::StartSealed);
    let recovered = Stopped {
        was_in_recovery: true,
        ..stopped()
    };
    assert_eq!(acts(&member, recovered), Action::StartSealed);
    let elsewhere = Stopped {
        checkpoint_timeline: TimelineId(1),
        ..stopped()
    };
    assert_eq!(acts(&member, elsewhere), Action::StartSealed);
    let mut other = granted_again();
    for run in [LoweringRun::Failed, LoweringRun::Recorded(Lsn(400))] {
        other.lowering = other
            .lowering
            .map(|lowering| ParameterLowering { run, ..lowering });
        assert_eq!(acts(&other, stopped()), Action::StartSealed, "once");
    }
    other.lowering = None;
    assert_eq!(
        acts(&other, stopped()),
        Action::StartSealed,
        "after a daemon restart"
    );
}

#[test]
fn promotion_requires_known_lowering_record_at_end_of_wal() {
    let mut member = granted_again();
    let recorded = LoweringRun::Recorded(Lsn(400));
    member.lowering = member.lowering.map(|lowering| ParameterLowering {
        run: recorded,
        ..lowering
    });
    let promotion = Action::Promote {
        epoch: Epoch(2),
        timeline: TimelineId(3),
        start: Lsn(400),
    };
    assert_eq!(member.acts(&sealed(400)), promotion);
    let abandon_grant = Action::MarkUsed { epoch: Epoch(2) };
    for end in [300, 408] {
        assert_eq!(member.acts(&sealed(end)), abandon_grant, "not at {end}");
    }
    member.lowering = None;
    assert_eq!(
        member.acts(&sealed(400)),
        abandon_grant,
        "after a daemon restart"
    );
}

#[test]
fn the_leader_revokes_a_restart_only_when_the_primary_does_not_stop_by_itself() {
    let revoked = |fixture: &Fixture| {
        matches!(fixture.verdict(), (Verdict::Propose(command, _), _)
            if matches!(*command, Command::Revoke { .. }))
    };
    let mut fixture = Fixture::new();
    restart(&mut fixture.state);
    assert!(revoked(&fixture));
    fixture.report("a").health = held(STARTED, true);
    assert!(!revoked(&fixture), "the primary stops by itself");
    fixture.report("a").health = Health {
        feature_version: Some(CLEAN_RESTART),
        ..Health::default()
    };
    assert!(
        !revoked(&fixture),
        "the primary stops by itself even with nothing to lower"
    );
    let late = Duration::from_secs(601);
    fixture.ages.insert(RequestId("r".to_owned()), late);
    assert!(revoked(&fixture), "the primary did not stop in time");
}
