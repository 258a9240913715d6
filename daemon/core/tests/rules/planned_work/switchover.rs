//! Switchovers across a leader change. A new leader does not judge members that have not reported
//! yet.

use std::time::Duration;

use cluster_core::base::postgres::Follows;
use cluster_core::base::slot::SlotReport;
use cluster_core::features::failover::leader::succession;
use cluster_core::features::membership::leader::placement;
use cluster_core::features::planned_work::leader::requests::{member_requests, move_primary};
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::features::slots::state::SlotListing;
use cluster_core::{
    Cause, ClusterView, Command, Epoch, Lsn, NodeId, PostgresStatus, Reason, RequestId,
    RequestKind, RequestOutcome, Verdict,
};

use crate::cluster::{must_apply, name, revoke};
use crate::failover::decisions::Fixture;
use crate::progress::starting;

fn id() -> RequestId {
    RequestId("r".to_owned())
}

fn with_request(kind: RequestKind) -> Fixture {
    let mut fixture = Fixture::new();
    for member in ["b", "c"] {
        if let PostgresStatus::Standby(standby) = &mut fixture.report(member).postgres {
            standby.follows = Some(Follows {
                member: name("a"),
                epoch: Epoch(1),
            });
        }
    }
    let by = "root@db1".to_owned();
    must_apply(&mut fixture.state, Command::Ask { id: id(), kind, by });
    fixture
}

fn draining() -> Fixture {
    let to = name("c");
    let mut fixture = with_request(RequestKind::Switchover {
        to: Some(to.clone()),
    });
    let step = Step::Drain { to };
    must_apply(&mut fixture.state, Command::Step { id: id(), step });
    fixture
}

fn after(fixture: &Fixture, leading_for_ms: u64) -> Verdict {
    fixture.with_view(&[NodeId(1)], |view| {
        move_primary(&ClusterView {
            leading_for: Duration::from_millis(leading_for_ms),
            ..view.clone()
        })
    })
}

fn fails_with(verdict: Verdict) -> String {
    match verdict {
        Verdict::Propose(command, _) => match *command {
            Command::End {
                outcome: RequestOutcome::Failed { why },
                ..
            } => why,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[test]
fn new_leader_continues_drain_only_after_target_reports() {
    let mut fixture = draining();
    let report = fixture.reports.remove(&name("c")).expect("c has a report");
    assert_eq!(after(&fixture, 0), Verdict::Pass);
    let timeout = fixture.with_view(&[NodeId(1)], |view| view.fresh_within());
    let timeout = u64::try_from(timeout.as_millis()).expect("fits in u64");
    assert_eq!(after(&fixture, timeout), Verdict::Pass);
    assert_eq!(fails_with(after(&fixture, timeout + 1)), "c is unreachable");
    // The target reports and the primary has drained, so the switchover continues.
    fixture.reports.insert(name("c"), report);
    fixture.report("a").drained = Some((id(), Lsn(200)));
    assert!(matches!(after(&fixture, 100), Verdict::Propose(command, _)
        if matches!(*command, Command::Revoke { .. })));
}

/// Gives the primary a logical slot, and returns its report.
fn add_logical_slot(fixture: &mut Fixture) -> SlotReport {
    let slot = SlotReport {
        name: "cdc".to_owned(),
        confirmed: Some(Lsn(150)),
        ..SlotReport::default()
    };
    let health = &mut fixture.report("a").health;
    health.slots.observed.push(slot.clone());
    health.slots.status.listing = Some(SlotListing {
        epoch: Epoch(1),
        after_index: u64::MAX,
        has_logical_wal: true,
    });
    slot
}

#[test]
fn the_drain_waits_until_the_target_has_loaded_every_logical_slot() {
    let to = Some(name("c"));
    let mut fixture = with_request(RequestKind::Switchover { to });
    let slot = add_logical_slot(&mut fixture);
    let Verdict::Propose(command, _) = after(&fixture, 60_000) else {
        panic!("no step");
    };
    assert!(matches!(
        *command,
        Command::Step {
            step: Step::Prepare { .. },
            ..
        }
    ));
    must_apply(&mut fixture.state, *command);
    assert_eq!(after(&fixture, 60_000), Verdict::Pass);
    fixture.report("c").health.slots.observed.push(slot);
    fixture.report("c").health.slots.status.has_staged = true;
    assert_eq!(after(&fixture, 60_000), Verdict::Pass);
    fixture.report("c").health.slots.status.has_staged = false;
    assert!(
        matches!(after(&fixture, 60_000), Verdict::Propose(command, _)
        if matches!(*command, Command::Step { step: Step::Drain { .. }, .. }))
    );
}

#[test]
fn a_slot_that_was_created_during_the_drain_ends_the_switchover() {
    let mut fixture = draining();
    let slot = add_logical_slot(&mut fixture);
    fixture.report("a").health.slots.status.final_slots = Some(vec![slot]);
    fixture.report("a").drained = Some((id(), Lsn(200)));
    let why = fails_with(after(&fixture, 60_000));
    assert!(why.contains("would lose logical slot cdc"), "{why}");
}

#[test]
fn new_leader_delays_requested_failover_until_target_reports() {
    let mut fixture = with_request(RequestKind::Failover { to: name("c") });
    let report = fixture.reports.remove(&name("c")).expect("c has a report");
    assert_eq!(after(&fixture, 0), Verdict::Pass);
    assert_eq!(fails_with(after(&fixture, 60_000)), "c is unreachable");
    fixture.reports.insert(name("c"), report);
    assert!(matches!(after(&fixture, 100), Verdict::Propose(command, _)
        if matches!(*command, Command::Step { .. })));
}

#[test]
fn a_report_from_an_earlier_term_does_not_fail_a_switchover() {
    let mut fixture = draining();
    let seen = fixture.reports.get_mut(&name("c")).expect("c has a report");
    seen.age = Duration::from_secs(3600);
    assert_eq!(after(&fixture, 0), Verdict::Pass);
    assert_eq!(fails_with(after(&fixture, 60_000)), "c is unreachable");
}

#[test]
fn raft_leadership_stays_on_the_primary_with_two_voters() {
    let verdict = Fixture::new().with_view(&[0, 1].map(NodeId), |view| {
        placement(&ClusterView {
            me: NodeId(0),
            leading_for: Duration::from_secs(100),
            ..view.clone()
        })
    });
    assert_eq!(verdict, Verdict::Pass);
}

#[test]
fn raft_leadership_waits_briefly_for_webhooks_to_report_the_activation() {
    let mut fixture = Fixture::new();
    let end = fixture
        .state
        .last_change()
        .and_then(|change| change.activation)
        .expect("an activation");
    for (unsent, age_ms, moves) in [(1, 0, false), (1, 3000, true), (0, 0, true)] {
        let positions = &mut fixture.state.security.webhooks.positions;
        positions.insert("pager".to_owned(), end.index - unsent);
        let verdict = fixture.with_view(&[0, 1, 2].map(NodeId), |view| {
            placement(&ClusterView {
                me: NodeId(0),
                leading_for: Duration::from_secs(100),
                wall_unix_ms: Some(end.at_unix_ms + age_ms),
                ..view.clone()
            })
        });
        assert_eq!(matches!(verdict, Verdict::Elect(..)), moves, "{verdict:?}");
    }
}

/// Each leader restarts the step timers, so frequent leader changes would prevent a timeout.
#[test]
fn raft_leadership_does_not_move_during_switchover() {
    let moves = |fixture: &Fixture| {
        fixture.with_view(&[0, 1, 2].map(NodeId), |view| {
            let view = ClusterView {
                me: NodeId(0),
                leading_for: Duration::from_secs(100),
                ..view.clone()
            };
            matches!(placement(&view), Verdict::Elect(..))
        })
    };
    assert!(moves(&Fixture::new()), "the primary is the leader");
    assert!(!moves(&draining()));
    let restart = |member| RequestKind::Restart {
        member: name(member),
    };
    assert!(
        !moves(&with_request(restart("a"))),
        "restart of the primary"
    );
    assert!(moves(&with_request(restart("b"))));
}

/// Otherwise a restart of the primary would turn into a failover.
#[test]
fn new_leader_waits_for_intended_primary() {
    let mut fixture = with_request(RequestKind::Restart { member: name("a") });
    let step = Step::Moving { to: name("a") };
    must_apply(&mut fixture.state, Command::Step { id: id(), step });
    revoke(&mut fixture.state);
    for member in ["b", "c"] {
        fixture.sealed(member, 200);
    }
    fixture.reports.remove(&name("a"));
    let after = |leading_for_ms| {
        fixture.with_view(&[NodeId(1)], |view| {
            succession(&ClusterView {
                leading_for: Duration::from_millis(leading_for_ms),
                ended_age: Duration::from_secs(10),
                lease_waited_out: true,
                ..view.clone()
            })
        })
    };
    assert_eq!(after(0), Verdict::Wait(Reason::Sealing(vec![name("a")])));
    assert!(!matches!(after(10_000), Verdict::Wait(Reason::Sealing(_))));
}

/// The target may have sealed before the old primary's last records. It must still be the one
/// promoted.
#[test]
fn switchover_target_fetches_missing_wal() {
    let mut fixture = with_request(RequestKind::Switchover {
        to: Some(name("c")),
    });
    let step = Step::Moving { to: name("c") };
    must_apply(&mut fixture.state, Command::Step { id: id(), step });
    revoke(&mut fixture.state);
    fixture.silent("a").sealed("b", 200);
    fixture.sealed("c", 190);
    let (verdict, code) = fixture.verdict();
    assert_eq!(code, "fast-forward");
    let Verdict::Propose(command, _) = verdict else {
        panic!("{verdict:?}")
    };
    std::assert_matches!(&*command, Command::FastForward(payload) if payload.member == name("c"));
    must_apply(&mut fixture.state, *command);
    fixture.sealed("c", 200);
    let (verdict, _) = fixture.verdict();
    assert!(
        matches!(&verdict, Verdict::Propose(command, _)
        if matches!(&**command, Command::Grant(payload) if payload.member == name("c"))),
        "{verdict:?}"
    );
}

/// The background writer can log a record between the drain and the shutdown, which no standby
/// receives. The former primary can send it only once it runs in recovery.
#[test]
fn switchover_waits_for_the_former_primary_to_send_its_last_record() {
    let mut fixture = with_request(RequestKind::Switchover {
        to: Some(name("c")),
    });
    let step = Step::Moving { to: name("c") };
    must_apply(&mut fixture.state, Command::Step { id: id(), step });
    let (epoch, reason) = (fixture.state.epoch(), Cause::Switchover);
    must_apply(&mut fixture.state, Command::Revoke { epoch, reason });
    for (member, end) in [("a", 200), ("b", 190), ("c", 190)] {
        fixture.sealed(member, end);
    }
    let set_running = |fixture: &mut Fixture, is_running| {
        let seal = fixture.report("a").seal.as_mut();
        seal.expect("a has sealed").is_running = is_running;
    };
    fixture.ended_age = Duration::from_millis(300);
    for is_running in [false, true] {
        set_running(&mut fixture, is_running);
        assert_eq!(fixture.verdict().1, "fast-forward");
    }

    // This is too much to copy from the files of a stopped server.
    fixture.sealed("a", 1 << 30);
    set_running(&mut fixture, false);
    assert_eq!(fixture.verdict().1, "sealing");
    // The wait is bounded: a former primary that is slow to recover keeps its WAL and its role.
    fixture.ended_age = Duration::from_secs(10);
    assert_eq!(fixture.verdict().1, "restart-in-place");
}

#[test]
fn the_wait_for_pooled_transactions_does_not_count_against_the_drain() {
    let mut fixture = draining();
    let verdict = |fixture: &Fixture, seconds| {
        let ages = [(id(), Duration::from_secs(seconds))].into();
        fixture.with_view(&[NodeId(1)], |view| {
            move_primary(&ClusterView {
                request_ages: &ages,
                ..view.clone()
            })
        })
    };
    assert!(fails_with(verdict(&fixture, 60)).contains("did not drain"));
    let poolers = fixture
        .report("a")
        .health
        .endpoint
        .poolers
        .get_or_insert_default();
    poolers.waited_ms = 40_000;
    assert_eq!(verdict(&fixture, 60), Verdict::Pass);
    assert!(fails_with(verdict(&fixture, 71)).contains("did not drain"));
}

#[test]
fn a_forced_failover_waits_while_its_target_makes_progress() {
    let mut fixture = with_request(RequestKind::Failover { to: name("b") });
    let step = Step::Moving { to: name("b") };
    must_apply(&mut fixture.state, Command::Step { id: id(), step });
    revoke(&mut fixture.state);
    fixture.ages.insert(id(), Duration::from_secs(3600));
    fixture.advanced("b", 30);
    assert_eq!(after(&fixture, 100_000), Verdict::Pass);
    fixture.advanced("b", 31);
    assert!(fails_with(after(&fixture, 100_000)).contains("did not report"));
}

#[test]
fn a_restart_waits_while_the_standby_recovers() {
    let mut fixture = with_request(RequestKind::Restart { member: name("b") });
    let report = fixture.report("b");
    (report.postgres, report.done_request) = (starting(), Some(id()));
    fixture.ages.insert(id(), Duration::from_secs(3600));
    fixture.advanced("b", 600);
    assert_eq!(fixture.with_view(&[], member_requests), Verdict::Pass);
    fixture.advanced("b", 601);
    assert!(fails_with(fixture.with_view(&[], member_requests)).contains("has not started"));
}
