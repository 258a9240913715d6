//! Scheduled actions are recorded once, started when due, and otherwise dropped with a reason.

use std::time::Duration;

use cluster_core::features::planned_work::commands::ScheduleSpec;
use cluster_core::features::planned_work::leader::schedules::{MAX_START_DELAY, due};
use cluster_core::features::planned_work::state::schedule::{
    Conditions, DueTime, Role, ScheduleSlot, ScheduledAction,
};
use cluster_core::features::settings::pending::{
    PendingRestart, PendingRestartReport, SERVER_VERSION,
};
use cluster_core::{
    Applied, ClusterState, ClusterView, Command, NodeId, PostgresStatus, Rejected, RequestId,
    RequestKind, RequestOutcome, Verdict, decide_cluster,
};

use crate::cluster::{commit, must_apply, name, serving};
use crate::failover::decisions::{Fixture, STARTED};

const DUE: u64 = 1_000_000_000_000;

fn scheduling(id: &str, work: ScheduledAction) -> ScheduleSpec {
    ScheduleSpec {
        id: RequestId(id.to_owned()),
        work,
        due: DueTime {
            unix_ms: DUE,
            text: "2001-09-09T03:46:40+02:00".to_owned(),
        },
        replaces: false,
        by: "root@db1".to_owned(),
    }
}

fn schedule(id: &str, work: ScheduledAction) -> Command {
    Command::Schedule(Box::new(scheduling(id, work)))
}

fn to(member: &str) -> ScheduledAction {
    ScheduledAction::Switchover {
        from: None,
        to: Some(name(member)),
    }
}

fn from_a() -> ScheduledAction {
    ScheduledAction::Switchover {
        from: Some(name("a")),
        to: None,
    }
}

fn restart(member: &str, conditions: Conditions) -> ScheduledAction {
    ScheduledAction::Restart {
        member: name(member),
        conditions,
    }
}

/// Returns the rule's verdict `ms` after the due time, or before it if negative.
fn after(fixture: &Fixture, ms: i64) -> Verdict {
    fixture.with_view(&[NodeId(1)], |view| {
        due(&ClusterView {
            wall_unix_ms: Some(DUE.saturating_add_signed(ms)),
            ..view.clone()
        })
    })
}

/// Commits the proposal made `ms` after the due time.
fn commit_due(fixture: &mut Fixture, ms: i64) -> Command {
    let Verdict::Propose(command, _) = after(fixture, ms) else {
        panic!("expected a proposal: {:?}", after(fixture, ms));
    };
    must_apply(&mut fixture.state, (*command).clone());
    *command
}

fn dropped(fixture: &mut Fixture, ms: i64) -> String {
    match commit_due(fixture, ms) {
        Command::DropScheduled { why, .. } => {
            let last = fixture.state.history.last().expect("history entry");
            assert_eq!(last.what.to_string(), "schedule-dropped");
            assert!(last.reason.ends_with(&why), "{}", last.reason);
            assert!(fixture.state.schedules.is_empty());
            assert!(fixture.state.requests.is_empty(), "no request is created");
            why
        }
        other => panic!("{other:?}"),
    }
}

fn with_schedule(work: ScheduledAction) -> Fixture {
    let mut fixture = Fixture::new();
    must_apply(&mut fixture.state, schedule("s", work));
    fixture
}

fn last_event(state: &ClusterState) -> (String, &str) {
    let last = state.history.last().expect("history entry");
    (last.what.to_string(), &last.reason)
}

#[test]
fn schedule_becomes_an_ordinary_request_when_due() {
    let mut fixture = with_schedule(to("b"));
    assert_eq!(after(&fixture, -1), Verdict::Pass);
    commit_due(&mut fixture, 0);
    assert!(fixture.state.schedules.is_empty());
    let request = &fixture.state.requests[&RequestId("s".to_owned())];
    let kind = RequestKind::Switchover {
        to: Some(name("b")),
    };
    assert_eq!(request.kind, kind);
    assert_eq!(
        request.by,
        "root@db1 (scheduled for 2001-09-09T03:46:40+02:00)"
    );
    assert!(request.is_open());
    assert_eq!(after(&fixture, 0), Verdict::Pass, "once");
}

#[test]
fn schedule_starts_slightly_late_but_is_dropped_if_too_late() {
    let latest = i64::try_from(MAX_START_DELAY.as_millis()).expect("short");
    let mut first = with_schedule(to("b"));
    assert!(matches!(
        commit_due(&mut first, latest),
        Command::BeginScheduled { .. }
    ));
    let mut second = with_schedule(to("b"));
    let why = dropped(&mut second, latest + 5000);
    assert_eq!(why, "overdue by 35 s (the limit is 30 s)");
}

#[test]
fn pause_delays_schedule_until_it_expires() {
    let mut fixture = with_schedule(to("b"));
    must_apply(&mut fixture.state, Command::Pause { by: "x".to_owned() });
    assert_eq!(after(&fixture, 0), Verdict::Pass);
    assert_eq!(
        dropped(&mut fixture, 31_000),
        "overdue by 31 s (the limit is 30 s); the cluster is paused"
    );
}

#[test]
fn failover_takes_precedence_over_schedule() {
    let fixture = with_schedule(to("b"));
    let verdict = fixture.with_view(&[NodeId(1)], |view| {
        decide_cluster(&ClusterView {
            wall_unix_ms: Some(DUE),
            base_age: Duration::from_secs(60),
            grant_age: Some(Duration::from_secs(60)),
            ..view.clone()
        })
    });
    assert_eq!(verdict.rule, "primary-lost");
}

#[test]
fn refused_schedule_is_dropped_with_same_error_as_manual_request() {
    let cases = [
        (to("a"), "a is already the primary"),
        (
            ScheduledAction::Switchover {
                from: Some(name("b")),
                to: None,
            },
            "b is not the primary now, a is",
        ),
    ];
    for (work, why) in cases {
        let mut fixture = with_schedule(work);
        commit_due(&mut fixture, 0);
        assert!(fixture.state.requests.is_empty() && fixture.state.schedules.is_empty());
        let (event, reason) = last_event(&fixture.state);
        assert_eq!(event, "schedule-dropped");
        assert!(reason.ends_with(why), "{reason}");
    }
    // Another switchover is in progress.
    let mut fixture = with_schedule(from_a());
    let kind = RequestKind::Switchover { to: None };
    let by = String::new();
    let id = RequestId("by-hand".to_owned());
    must_apply(&mut fixture.state, Command::Ask { id, kind, by });
    commit_due(&mut fixture, 0);
    let (event, reason) = last_event(&fixture.state);
    assert_eq!(event, "schedule-dropped");
    assert!(reason.contains("a switchover is in progress"), "{reason}");
}

#[test]
fn scheduled_restart_respects_its_conditions() {
    let all = Conditions {
        role: Some(Role::Primary),
        older_than: Some(150_022),
        pending: true,
        limit_ms: Some(60_000),
        of_unix_ms: Some(STARTED),
    };
    let mut good = with_schedule(restart("a", all.clone()));
    good.report("a").server_version = Some(150_021);
    good.report("a").health.settings.pending_restart = Some(PendingRestartReport {
        of_unix_ms: STARTED,
        what: vec![PendingRestart {
            name: "shared_buffers".to_owned(),
            from: "1".to_owned(),
            to: "2".to_owned(),
            is_held: false,
        }],
        ..PendingRestartReport::default()
    });
    commit_due(&mut good, 0);
    let request = &good.state.requests[&RequestId("s".to_owned())];
    assert_eq!(request.limit_ms, Some(60_000));

    let mut bad = with_schedule(restart(
        "b",
        Conditions {
            of_unix_ms: Some(17),
            ..all
        },
    ));
    bad.report("b").server_version = Some(150_022);
    assert_eq!(
        dropped(&mut bad, 0),
        "b has been restarted since this was scheduled, and is replica, not primary, and runs \
         version 15.22, which is not older than 15.22, and has no pending restart"
    );
    let mut stopped = with_schedule(restart(
        "b",
        Conditions {
            of_unix_ms: Some(0),
            role: Some(Role::Replica),
            older_than: Some(150_022),
            ..Conditions::default()
        },
    ));
    stopped.report("b").postgres = PostgresStatus::Stopping;
    stopped.report("b").server_version = None;
    assert_eq!(
        dropped(&mut stopped, 0),
        "b is stopping, and is stopping, not replica, and has not reported its version"
    );
}

#[test]
fn restart_version_condition_uses_running_server() {
    let older = Conditions {
        older_than: Some(150_022),
        ..Conditions::default()
    };
    let mut upgraded = with_schedule(restart("a", older));
    let report = upgraded.report("a");
    // The packages are already upgraded, and the daemon was restarted with them.
    report.server_version = Some(150_022);
    report.health.settings.pending_restart = Some(PendingRestartReport {
        of_unix_ms: STARTED,
        what: vec![PendingRestart {
            name: SERVER_VERSION.to_owned(),
            from: "15.21 (Debian 15.21-0+deb12u1)".to_owned(),
            to: "15.22 (Debian 15.22-0+deb12u1)".to_owned(),
            is_held: false,
        }],
        ..PendingRestartReport::default()
    });
    commit_due(&mut upgraded, 0);
}

#[test]
fn schedule_waits_for_unreachable_member() {
    let mut fixture = with_schedule(restart("b", Conditions::default()));
    fixture.silent("b");
    assert_eq!(after(&fixture, 10_000), Verdict::Pass);
    assert_eq!(
        dropped(&mut fixture, 31_000),
        "overdue by 31 s (the limit is 30 s); b is unreachable"
    );
}

#[test]
fn a_restart_that_takes_too_long_has_failed() {
    let conditions = Conditions {
        limit_ms: Some(60_000),
        ..Conditions::default()
    };
    for member in ["a", "b"] {
        let mut fixture = with_schedule(restart(member, conditions.clone()));
        commit_due(&mut fixture, 0);
        if member == "a" {
            let (verdict, code) = fixture.verdict();
            assert_eq!(code, "restart-requested");
            let Verdict::Propose(command, _) = verdict else {
                panic!("{verdict:?}");
            };
            must_apply(&mut fixture.state, *command);
        } else {
            // The standby has left the sync quorum, which comes first.
            fixture.state.live_quorums[0].set.remove(&name(member));
        }
        let id = RequestId("s".to_owned());
        fixture.ages.insert(id.clone(), Duration::from_secs(61));
        let why = "timed out after 60 s".to_owned();
        let outcome = RequestOutcome::Failed { why };
        match fixture.verdict() {
            (Verdict::Propose(command, _), "request-failed") => {
                assert_eq!(*command, Command::End { id, outcome });
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn one_schedule_per_slot_and_repeated_request_is_idempotent() {
    let mut state = serving();
    must_apply(&mut state, schedule("1", to("b")));
    must_apply(
        &mut state,
        schedule("2", restart("b", Conditions::default())),
    );
    must_apply(
        &mut state,
        schedule("3", restart("c", Conditions::default())),
    );
    assert_eq!(
        commit(&mut state, schedule("1", to("b"))),
        Ok(Applied::Unchanged),
        "repeated request"
    );
    assert!(matches!(
        commit(&mut state, schedule("1", to("c"))),
        Err(Rejected::Refused(_))
    ));
    for (id, work) in [("4", to("c")), ("5", restart("b", Conditions::default()))] {
        let rejected = commit(&mut state, schedule(id, work));
        let Err(why @ Rejected::Scheduled { .. }) = rejected else {
            panic!("{rejected:?}");
        };
        let text = why.to_string();
        assert!(text.contains("2001-09-09T03:46:40+02:00"), "{text}");
    }
    let instead = ScheduleSpec {
        replaces: true,
        ..scheduling("6", to("c"))
    };
    must_apply(&mut state, Command::Schedule(Box::new(instead)));
    assert_eq!(state.schedules.len(), 3);
    let (event, reason) = last_event(&state);
    assert_eq!(event, "scheduled");
    assert!(reason.contains("instead of switchover to b"), "{reason}");
    assert_eq!(
        state
            .scheduled(&ScheduleSlot::Switchover)
            .map(|schedule_entry| schedule_entry.id.0.as_str()),
        Some("6")
    );
}

#[test]
fn invalid_schedule_is_refused_immediately() {
    let mut state = serving();
    let unknown = commit(&mut state, schedule("1", to("zz")));
    assert_eq!(unknown, Err(Rejected::UnknownMember(name("zz"))));
    let itself = ScheduledAction::Switchover {
        from: Some(name("b")),
        to: Some(name("b")),
    };
    assert!(commit(&mut state, schedule("1", itself)).is_err());
    must_apply(&mut state, Command::Pause { by: "x".to_owned() });
    let paused = commit(&mut state, schedule("1", to("b")));
    assert!(
        paused.is_err_and(|why| why.to_string().contains("paused")),
        "must be rejected while paused"
    );
}

#[test]
fn unschedule_removes_and_reports_only_the_named_schedule() {
    let mut state = serving();
    must_apply(&mut state, schedule("1", to("b")));
    must_apply(
        &mut state,
        schedule("2", restart("b", Conditions::default())),
    );
    let unschedule = |slot| Command::Unschedule {
        slot,
        by: "root@db2".to_owned(),
    };
    let none = commit(&mut state, unschedule(ScheduleSlot::Restart(name("c"))));
    let none = none.map_err(|why| why.to_string());
    assert_eq!(none, Err("no restart of c is scheduled".to_owned()));
    must_apply(&mut state, unschedule(ScheduleSlot::Switchover));
    assert_eq!(last_event(&state).0, "unscheduled");
    assert_eq!(state.schedules.len(), 1);
    let none = commit(&mut state, unschedule(ScheduleSlot::Switchover));
    std::assert_matches!(none, Err(Rejected::NotScheduled(_)));
}
