//! Rolling restarts (`restart --pending`), and parameters that prevent a start.

use std::time::Duration;

use cluster_core::base::postgres::Follows;
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::membership::absent::Absent;
use cluster_core::features::planned_work::admission;
use cluster_core::features::planned_work::leader::rolling_restart::{self, restart_pending};
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::features::settings::pending::{
    ParameterRefusal, PendingRestart, PendingRestartReport, RefusedParameter,
};
use cluster_core::{
    Applied, Command, Epoch, PostgresStatus, RequestId, RequestKind, RequestOutcome,
    SettingsChange, Verdict,
};

use crate::cluster::{commit, must_apply, name};
use crate::failover::decisions::{Fixture, STARTED};
use crate::progress::starting;

fn roll() -> RequestId {
    RequestId("r".to_owned())
}

/// Returns a cluster in which all standbys stream and all members have a pending restart.
fn waiting() -> Fixture {
    let mut fixture = Fixture::new();
    for member in ["a", "b", "c"] {
        if let PostgresStatus::Standby(standby) = &mut fixture.report(member).postgres {
            standby.follows = Some(Follows {
                member: name("a"),
                epoch: Epoch(1),
            });
        }
        set_pending(&mut fixture, member, &["shared_buffers"]);
    }
    must_apply(
        &mut fixture.state,
        Command::Ask {
            id: roll(),
            kind: RequestKind::RestartPending,
            by: "root@db1".to_owned(),
        },
    );
    fixture
}

fn set_pending(fixture: &mut Fixture, member: &str, names: &[&str]) {
    let of_unix_ms = if member == "a" { STARTED } else { 0 };
    let changes = names.iter().map(|parameter| PendingRestart {
        name: (*parameter).to_owned(),
        from: "128MB".to_owned(),
        to: "1GB".to_owned(),
        is_held: false,
    });
    let changes = changes.collect();
    fixture.report(member).health.settings.pending_restart = Some(PendingRestartReport {
        of_unix_ms,
        what: changes,
        ..PendingRestartReport::default()
    });
}

/// Commits the leader's next proposal.
fn commit_next(fixture: &mut Fixture) -> Command {
    match fixture.verdict() {
        (Verdict::Propose(command, _), _) => {
            assert_eq!(
                commit(&mut fixture.state, (*command).clone()),
                Ok(Applied::Changed),
                "{command:?}"
            );
            *command
        }
        other => panic!("{other:?}"),
    }
}

/// Expects the step that names the next member, followed by a request for that member.
fn expect_request(
    fixture: &mut Fixture,
    number: u32,
    member: &str,
    kind: RequestKind,
) -> RequestId {
    let step = Step::Rolling {
        member: name(member),
        number,
    };
    assert_eq!(commit_next(fixture), Command::Step { id: roll(), step });
    match commit_next(fixture) {
        Command::Ask {
            id,
            kind: actual,
            by,
        } => {
            assert_eq!(actual, kind);
            assert_eq!(by, "root@db1 (restart --pending)");
            id
        }
        other => panic!("{other:?}"),
    }
}

fn ends(fixture: &mut Fixture, id: RequestId, outcome: RequestOutcome) {
    must_apply(&mut fixture.state, Command::End { id, outcome });
}

fn success(text: &str) -> RequestOutcome {
    RequestOutcome::Done {
        text: text.to_owned(),
    }
}

fn restart(member: &str) -> RequestKind {
    RequestKind::Restart {
        member: name(member),
    }
}

#[test]
fn restarts_standbys_then_switches_over_and_reports_summary() {
    let mut fixture = waiting();
    for (number, member) in [(1, "b"), (2, "c")] {
        let id = expect_request(&mut fixture, number, member, restart(member));
        // One member at a time, and it leaves the sync quorum first.
        expect_quorum_change(&mut fixture);
        ends(
            &mut fixture,
            id,
            success(&format!("restart of {member} completed")),
        );
        set_pending(&mut fixture, member, &[]);
    }
    let to = Some(name("b"));
    let id = expect_request(&mut fixture, 3, "a", RequestKind::Switchover { to });
    ends(&mut fixture, id, success("switched over"));
    set_pending(&mut fixture, "a", &[]);
    let outcome = success("restart of b completed; restart of c completed; switched over");
    let end = Command::End {
        id: roll(),
        outcome,
    };
    assert_eq!(commit_next(&mut fixture), end);
    assert!(fixture.passes());
}

#[test]
fn waits_for_a_member_whose_report_predates_the_settings() {
    let mut fixture = waiting();
    let revision = fixture.state.settings_revision();
    let mut change = Box::<SettingsChange>::default();
    change
        .parameters
        .insert("shared_buffers".to_owned(), Some("1GB".to_owned()));
    let (expected, by) = (None, "root@db1".to_owned());
    must_apply(
        &mut fixture.state,
        Command::ChangeSettings {
            change,
            expected,
            by,
        },
    );
    for member in ["a", "b", "c"] {
        set_pending(&mut fixture, member, &[]);
    }
    for (revision, waits) in [(revision, true), (fixture.state.settings_revision(), false)] {
        fixture
            .report("c")
            .health
            .settings
            .effect
            .get_or_insert_default()
            .revision = Some(revision);
        let verdict = fixture.with_view(&[], restart_pending);
        assert_eq!(verdict == Verdict::Pass, waits, "{verdict:?}");
    }
}

#[test]
fn waits_for_a_member_that_last_checked_before_the_request() {
    let mut fixture = waiting();
    let requested = fixture.state.requests[&roll()].index;
    for (index, waits) in [(requested - 1, true), (requested, false)] {
        let pending = &mut fixture.report("c").health.settings.pending_restart;
        pending.as_mut().expect("pending restart").after_index = Some(index);
        let delay = fixture.with_view(&[], rolling_restart::delay);
        assert_eq!(delay.is_some(), waits, "{delay:?}");
    }
}

#[test]
fn waits_for_all_reports_and_another_synchronous_standby() {
    let mut fixture = waiting();
    // The new postmaster has not reported its pending changes yet.
    fixture.report("c").health.settings.pending_restart = None;
    assert!(fixture.passes());
    set_pending(&mut fixture, "c", &[]);
    fixture.silent("c");
    assert!(fixture.passes(), "c is unreachable");
    let delay = |fixture: &Fixture| fixture.with_view(&[], rolling_restart::delay);
    fixture = waiting();
    fixture.report("c").health.settings.pending_restart = None;
    let awaited = "c has not reported its pending restart status yet";
    assert_eq!(delay(&fixture).as_deref(), Some(awaited));
    assert_eq!(delay(&waiting()), None);
    let mut fixture = waiting();
    fixture.settings(cluster_core::base::durability::Mode::Sync, 2, 1, &[]);
    // With `k` = 2 and two standbys, waiting for a replacement would not help.
    expect_quorum_change(&mut fixture);
    let mut fixture = waiting();
    fixture.state.live_quorums[0].set.remove(&name("c"));
    assert!(
        !matches!(fixture.verdict(), (Verdict::Propose(command, _), _) if matches!(*command, Command::Step { .. })),
        "b is the only synchronous standby"
    );
}

/// The restarted standby need not be in the sync quorum: it rejoins as soon as the next one leaves.
#[test]
fn waits_for_restarted_standby_only_until_it_streams() {
    let mut fixture = waiting();
    set_pending(&mut fixture, "b", &[]);
    fixture.state.live_quorums[0].set.remove(&name("b"));
    fixture.standby_mut("b").has_failed = true;
    fixture.standby_mut("b").proven_for_ms = None;
    assert!(fixture.passes(), "b does not stream yet");
    fixture.standby_mut("b").proven_for_ms = Some(100);
    expect_request(&mut fixture, 1, "c", restart("c"));
}

/// Asserts that the leader proposes a sync quorum change, not a restart.
fn expect_quorum_change(fixture: &mut Fixture) {
    let (verdict, code) = fixture.verdict();
    assert!(
        matches!(&verdict, Verdict::Propose(command, _) if matches!(**command, Command::Propose { .. })),
        "{verdict:?} {code}"
    );
}

#[test]
fn stops_at_first_failure_and_reports_its_error() {
    let mut fixture = waiting();
    let id = expect_request(&mut fixture, 1, "b", restart("b"));
    let why = "b is unreachable".to_owned();
    ends(&mut fixture, id, RequestOutcome::Failed { why });
    let Command::End { outcome, .. } = commit_next(&mut fixture) else {
        panic!("expected the request to end")
    };
    let why = "restart failed: b is unreachable".to_owned();
    assert_eq!(outcome, RequestOutcome::Failed { why });

    let mut fixture = waiting();
    let id = expect_request(&mut fixture, 1, "b", restart("b"));
    ends(&mut fixture, id, success("restart of b completed"));
    let Command::End { outcome, .. } = commit_next(&mut fixture) else {
        panic!("expected the request to end")
    };
    let RequestOutcome::Failed { why } = outcome else {
        panic!("{outcome:?}")
    };
    assert!(
        why.contains(
            "still has a pending restart after being restarted: shared_buffers 128MB -> 1GB"
        ),
        "{why}"
    );
}

fn refusal(fixture: &Fixture, kind: &RequestKind) -> Option<String> {
    fixture.with_view(&[], |view| {
        admission::request(view, kind, &Absent::now(view))
    })
}

fn proposal(fixture: &Fixture) -> Command {
    let verdict = fixture.with_view(&[], |view| {
        let mut view = view.clone();
        view.leading_for = fixture.leading_for;
        restart_pending(&view)
    });
    match verdict {
        Verdict::Propose(command, _) => *command,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_last_synchronous_standby_is_not_restarted_while_another_is_down() {
    let mut fixture = waiting();
    assert_eq!(refusal(&fixture, &RequestKind::RestartPending), None);
    fixture.reports.remove(&name("c"));
    assert!(refusal(&fixture, &restart("c")).is_some());
    assert_eq!(refusal(&fixture, &restart("b")), None);
    let why = refusal(&fixture, &RequestKind::RestartPending).expect("a refusal");
    assert!(why.starts_with("c is unreachable"), "{why}");

    // One that has begun ends for the same reason, once the leader has listened for long enough.
    let outcome = RequestOutcome::Failed { why };
    assert_eq!(
        proposal(&fixture),
        Command::End {
            id: roll(),
            outcome
        }
    );
    // A leader that was just elected waits.
    assert_eq!(fixture.with_view(&[], restart_pending), Verdict::Pass);
}

#[test]
fn a_member_that_is_down_and_not_needed_is_left_out_and_named() {
    let mut fixture = waiting();
    fixture.reports.remove(&name("c"));
    let member = fixture.state.members.get_mut(&name("c")).expect("a member");
    member.tags.nosync = true;
    assert_eq!(refusal(&fixture, &RequestKind::RestartPending), None);
    let step = Step::Rolling {
        member: name("b"),
        number: 1,
    };
    assert_eq!(proposal(&fixture), Command::Step { id: roll(), step });
    for member in ["a", "b"] {
        set_pending(&mut fixture, member, &[]);
    }
    let outcome = success("c is unreachable and was left out");
    assert_eq!(
        proposal(&fixture),
        Command::End {
            id: roll(),
            outcome
        }
    );
}

#[test]
fn concurrent_rolling_restart_is_refused() {
    let mut fixture = waiting();
    let again = Command::Ask {
        id: RequestId("s".to_owned()),
        kind: RequestKind::RestartPending,
        by: String::new(),
    };
    assert!(commit(&mut fixture.state, again).is_err());
}

#[test]
fn a_failed_start_does_not_change_the_settings() {
    let mut fixture = Fixture::new();
    let mut change = SettingsChange::default();
    for (parameter, value) in [("shared_buffers", "1PB"), ("work_mem", "8MB")] {
        let value = Some(value.to_owned());
        change.parameters.insert(parameter.to_owned(), value);
    }
    must_apply(
        &mut fixture.state,
        Command::ChangeSettings {
            change: Box::new(change),
            expected: None,
            by: "root@db1".to_owned(),
        },
    );
    assert!(fixture.passes());
    fixture.report("b").health.settings.refusal = Some(ParameterRefusal {
        parameters: vec![RefusedParameter {
            name: "shared_buffers".to_owned(),
            wanted: Some("1PB".to_owned()),
            kept: None,
        }],
        why: "could not map memory".to_owned(),
    });
    assert!(fixture.passes());
}

/// Gives the member a pending lower value. While `is_held`, a restart alone does not apply it.
fn lowers(fixture: &mut Fixture, member: &str, is_held: bool) {
    set_pending(fixture, member, &["max_connections"]);
    let pending = &mut fixture.report(member).health.settings.pending_restart;
    let changes = pending.as_mut().expect("pending restart");
    (changes.what[0].from, changes.what[0].to) = ("100".to_owned(), "50".to_owned());
    changes.what[0].is_held = is_held;
}

/// Marks the lower value as recorded by the primary.
fn recorded(fixture: &mut Fixture) {
    set_pending(fixture, "a", &[]);
    let pending = &mut fixture.report("a").health.settings.pending_restart;
    let has = ("max_connections".to_owned(), 50);
    pending
        .as_mut()
        .expect("known")
        .runs_with
        .insert(has.0, has.1);
}

/// Expects a restart of the primary, with the lowered parameter named for the history.
fn expect_lowering_request(fixture: &mut Fixture, number: u32) -> RequestId {
    let member = name("a");
    let step = Step::Rolling { member, number };
    assert_eq!(commit_next(fixture), Command::Step { id: roll(), step });
    match commit_next(fixture) {
        Command::Ask { id, kind, by } => {
            assert_eq!(kind, restart("a"));
            assert_eq!(
                by,
                "root@db1 (restart --pending; lowers max_connections 100 -> 50)"
            );
            id
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn primary_records_lowered_parameters_before_standbys_restart() {
    let mut fixture = waiting();
    for member in ["a", "b", "c"] {
        lowers(&mut fixture, member, true);
    }
    let id = expect_lowering_request(&mut fixture, 1);
    ends(&mut fixture, id, success("restarted a"));
    recorded(&mut fixture);
    assert!(
        fixture.passes(),
        "the standbys have not replayed the new value yet"
    );
    for (number, member) in [(2, "b"), (3, "c")] {
        lowers(&mut fixture, member, false);
        let id = expect_request(&mut fixture, number, member, restart(member));
        ends(
            &mut fixture,
            id,
            success(&format!("restart of {member} completed")),
        );
        set_pending(&mut fixture, member, &[]);
    }
    let outcome = success("restarted a; restart of b completed; restart of c completed");
    let end = Command::End {
        id: roll(),
        outcome,
    };
    assert_eq!(commit_next(&mut fixture), end, "no switchover");
}

#[test]
fn raised_parameters_reach_standbys_before_primary_lowers_others() {
    let mut fixture = waiting();
    set_pending(&mut fixture, "c", &[]);
    for member in ["a", "b"] {
        lowers(&mut fixture, member, true);
        let pending = &mut fixture.report(member).health.settings.pending_restart;
        let raised = PendingRestart {
            name: "max_worker_processes".to_owned(),
            from: "8".to_owned(),
            to: "16".to_owned(),
            is_held: false,
        };
        pending.as_mut().expect("pending restart").what.push(raised);
    }
    let id = expect_request(&mut fixture, 1, "b", restart("b"));
    ends(&mut fixture, id, success("restart of b completed"));
    lowers(&mut fixture, "b", true);
    let id = expect_lowering_request(&mut fixture, 2);
    ends(&mut fixture, id, success("restarted a"));
    recorded(&mut fixture);
    lowers(&mut fixture, "b", false);
    expect_request(&mut fixture, 3, "b", restart("b"));
}

#[test]
fn standby_value_below_primary_does_not_block_rolling_restart() {
    let mut fixture = waiting();
    recorded(&mut fixture);
    set_pending(&mut fixture, "c", &[]);
    lowers(&mut fixture, "b", true);
    let pending = &mut fixture.report("b").health.settings.pending_restart;
    pending.as_mut().expect("pending restart").what[0].to = "40".to_owned();
    let outcome = success("no member has a pending restart");
    let end = Command::End {
        id: roll(),
        outcome,
    };
    assert_eq!(commit_next(&mut fixture), end);
}

#[test]
fn a_standby_that_is_not_meant_to_stream_does_not_block_the_restart() {
    for (is_delayed, is_archive_only) in [(true, false), (false, true), (false, false)] {
        let mut fixture = waiting();
        for member in ["a", "b"] {
            set_pending(&mut fixture, member, &[]);
        }
        let member = fixture.state.members.get_mut(&name("c")).expect("a member");
        member.tags.nofailover = true;
        if let PostgresStatus::Standby(standby) = &mut fixture.report("c").postgres {
            standby.receiver = None;
            standby.replay_is_held = is_delayed;
            standby.is_archive_only = is_archive_only;
        }
        let verdict = fixture.with_view(&[], restart_pending);
        assert_eq!(verdict != Verdict::Pass, is_delayed || is_archive_only);
    }
}

#[test]
fn a_standby_cluster_is_restarted_without_a_primary() {
    let mut fixture = waiting();
    fixture.state.latest_epoch = None;
    fixture.state.settings.standby_cluster = Some(RemotePrimary {
        hosts: vec!["upstream".to_owned()],
        port: 5432,
        slot: None,
    });
    let standby = fixture.report("b").clone();
    fixture.report("a").postgres = standby.postgres;
    fixture.report("a").health = standby.health;
    let verdict = fixture.with_view(&[], restart_pending);
    std::assert_matches!(&verdict, Verdict::Propose(command, _) if matches!(**command, Command::Step { .. }));
}

#[test]
fn waits_while_the_restarted_standby_recovers() {
    let mut fixture = waiting();
    let id = expect_request(&mut fixture, 1, "b", restart("b"));
    ends(&mut fixture, id, success("restart of b completed"));
    fixture.report("b").postgres = starting();
    fixture.ages.insert(roll(), Duration::from_secs(3600));
    for (seconds, waits) in [(600, true), (601, false)] {
        fixture.advanced("b", seconds);
        let verdict = fixture.with_view(&[], restart_pending);
        assert_eq!(verdict == Verdict::Pass, waits, "{verdict:?}");
    }
}
