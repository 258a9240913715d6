//! A stop of the whole cluster: its order, its check, and the start after it.

use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::cluster::feature_version::{OLDEST, SHUTDOWN};
use cluster_core::features::backups::state::job::JobKind;
use cluster_core::features::planned_work::commands::ShutdownCommand;
use cluster_core::features::status::jobs::{JobState, is_archived_at_stop, jobs};
use cluster_core::{
    Action, Applied, Cause, ChangeKind, ClusterState, Command, Epoch, Lsn, NodeId, PostgresStatus,
    Verdict,
};

use super::restart::{
    after_stop, asked_to_restart, crashed, granted, release, released, sealed, stopped,
};
use crate::cluster::{commit, must_apply, name, revoke, serving};
use crate::failover::decisions::{Fixture, primary};

fn stop() -> Command {
    Command::Shutdown(ShutdownCommand::Stop { by: String::new() })
}

fn start() -> Command {
    Command::Shutdown(ShutdownCommand::Start { by: String::new() })
}

fn stopping() -> ClusterState {
    let mut state = serving();
    must_apply(&mut state, stop());
    state
}

/// The leader's view after the primary has shut down, and all members have sealed at its end of WAL.
fn after_primary() -> Fixture {
    let mut fixture = after_stop(Cause::Shutdown, SHUTDOWN);
    fixture.state.shutdown = stopping().shutdown;
    fixture.report("a").health.backups.final_archiving = Some((Epoch(1), true));
    fixture
}

/// Commits the leader's next step, and returns the problem that its check has found.
fn advance(fixture: &mut Fixture) -> Option<String> {
    let (Verdict::Propose(command, _), "cluster-stopping") = fixture.verdict() else {
        panic!("the stop does not advance: {:?}", fixture.verdict())
    };
    must_apply(&mut fixture.state, *command);
    fixture.state.shutdown.clone()?.problem
}

fn lose(fixture: &mut Fixture, member: &str) {
    fixture.reports.remove(&name(member));
}

#[test]
fn a_stop_needs_a_primary_and_both_commands_can_be_repeated() {
    assert!(stop().feature_version() > OLDEST);
    let mut state = stopping();
    assert_eq!(commit(&mut state, stop()), Ok(Applied::Unchanged));
    let scrub = Command::RequestScrub { by: String::new() };
    assert!(commit(&mut state, scrub).is_err(), "no server could run it");
    must_apply(&mut state, Command::Pause { by: String::new() });
    assert!(commit(&mut state, start()).is_err(), "it is paused");
    must_apply(&mut state, Command::Resume { by: String::new() });
    must_apply(&mut state, start());
    assert_eq!(commit(&mut state, start()), Ok(Applied::Unchanged));
    revoke(&mut state);
    assert!(commit(&mut state, stop()).is_err(), "it has no primary");
}

#[test]
fn the_primary_stops_first_and_releases_with_the_cause() {
    let mut member = asked_to_restart();
    member.state = stopping();
    let (runs, epoch) = (PostgresStatus::Primary(primary(Vec::new())), Epoch(1));
    assert_eq!(member.acts(&runs), Action::StopForRestart { epoch });
    let released_for = |why| {
        let member = name("a");
        Action::Submit(Box::new(Command::Release { epoch, member, why }))
    };
    let clean = PostgresStatus::Stopped(stopped());
    assert_eq!(member.acts(&clean), released_for(Cause::AllStopped));
    assert_eq!(
        member.acts(&crashed()),
        released_for(Cause::PostgresCrashed)
    );
}

#[test]
fn a_stopped_cluster_stops_every_standby_and_starts_none() {
    let (mut fixture, mut member) = (after_primary(), released());
    member.state = fixture.state.clone();
    assert_eq!(member.acts(&sealed(300)), Action::Idle);
    assert_eq!(advance(&mut fixture), None);
    member.state = fixture.state.clone();
    assert_eq!(member.acts(&sealed(300)), Action::StopStandby);
    assert_eq!(member.acts(&crashed()), Action::Idle);
    must_apply(&mut member.state, start());
    assert_eq!(member.acts(&crashed()), Action::StartSealed);
}

#[test]
fn the_stop_is_complete_once_no_reachable_member_runs() {
    let mut fixture = after_primary();
    advance(&mut fixture);
    std::assert_matches!(fixture.verdict(), (Verdict::Wait(_), "cluster-stopping"));
    fixture.report("b").postgres = crashed();
    lose(&mut fixture, "c");
    advance(&mut fixture);
    std::assert_matches!(fixture.verdict(), (Verdict::Wait(_), "cluster-stopped"));
}

#[test]
fn the_check_waits_for_the_standbys_and_the_archive() {
    let faults: [fn(&mut Fixture); 2] = [
        |it| it.report("c").seal = None,
        |it| it.report("a").health.backups.final_archiving = None,
    ];
    for fault in faults {
        let mut fixture = after_primary();
        fixture.ended_age = Duration::from_secs(1);
        fault(&mut fixture);
        std::assert_matches!(fixture.verdict(), (Verdict::Wait(_), "cluster-stopping"));
    }
}

#[test]
fn the_check_names_what_is_missing() {
    let problem = |fault: fn(&mut Fixture)| {
        let mut fixture = after_primary();
        fault(&mut fixture);
        advance(&mut fixture).unwrap_or_default()
    };
    assert_eq!(problem(|it| lose(it, "c")), "");
    let only_a = problem(|it| {
        lose(it, "c");
        it.report("b").seal.as_mut().expect("a seal").end = Lsn(200);
    });
    assert!(only_a.contains("only on a,"), "{only_a}");
    assert_eq!(
        problem(|it| it.report("a").health.backups.final_archiving = Some((Epoch(1), false))),
        "a has WAL that is not archived"
    );
    assert!(problem(|it| it.report("a").postgres = crashed()).contains("clean shutdown"));
    assert!(problem(|it| lose(it, "a")).contains("clean shutdown"));
}

fn replace(state: &mut ClusterState, member: &str) {
    let command = Command::ReplaceMember {
        member: name(member),
        peer: format!("{member}:1"),
        by: String::new(),
    };
    must_apply(state, command);
}

/// The members that `status` names as having the last WAL.
fn with_last_wal(state: &ClusterState) -> Vec<String> {
    let open = state.open_shutdown().expect("an open stop");
    open.members.iter().map(ToString::to_string).collect()
}

#[test]
fn a_replacement_that_does_not_vote_yet_does_not_count_for_the_last_wal() {
    let mut fixture = after_primary();
    replace(&mut fixture.state, "c");
    fixture.report("c").node = NodeId(99);
    lose(&mut fixture, "b");
    let problem = advance(&mut fixture).unwrap_or_default();
    assert!(problem.contains("only on a,"), "{problem}");
    assert_eq!(with_last_wal(&fixture.state), ["a"]);
}

#[test]
fn a_member_that_is_replaced_after_the_check_no_longer_has_the_last_wal() {
    let mut fixture = after_primary();
    assert_eq!(advance(&mut fixture), None);
    let problem = |state: &ClusterState| state.shutdown.clone().and_then(|it| it.problem);
    replace(&mut fixture.state, "a");
    assert_eq!(with_last_wal(&fixture.state), ["b", "c"]);
    assert_eq!(problem(&fixture.state), None);
    replace(&mut fixture.state, "b");
    let problem = problem(&fixture.state).unwrap_or_default();
    assert!(problem.contains("only on c,"), "{problem}");
}

#[test]
fn the_archive_job_shows_the_result_of_the_check() {
    let archiving = |fixture: &Fixture| {
        fixture.with_view(&[], |view| {
            let mut all = jobs(view, 0).into_iter();
            let job = all.find(|it| it.kind == JobKind::Archive).expect("a job");
            (job.state, is_archived_at_stop(view))
        })
    };
    let checked = |fault: fn(&mut Fixture)| {
        let mut fixture = after_primary();
        for member in ["a", "b", "c"] {
            fixture.report(member).health.backups.has_repository = true;
        }
        assert_eq!(archiving(&fixture), (JobState::Pending, false));
        fault(&mut fixture);
        advance(&mut fixture);
        archiving(&fixture)
    };
    std::assert_matches!(checked(|_| ()), (JobState::Ok | JobState::Pending, true));
    let faults: [fn(&mut Fixture); 3] = [
        |it| it.report("a").health.backups.final_archiving = Some((Epoch(1), false)),
        |it| it.report("a").health.backups.has_repository = false,
        |it| lose(it, "a"),
    ];
    for fault in faults {
        std::assert_matches!(checked(fault), (JobState::Failing(_), false));
    }
}

#[test]
fn a_site_that_becomes_passive_during_the_stop_awaits_no_seal() {
    let mut fixture = after_primary();
    fixture.state.settings.standby_cluster = Some(crate::sites::remote());
    fixture.ended_age = Duration::ZERO;
    fixture.report("c").seal = None;
    assert_eq!(advance(&mut fixture), None);
    assert!(fixture.state.stops_standbys() && fixture.state.final_wal.is_none());
}

#[test]
fn a_primary_that_fails_during_the_stop_is_replaced_first() {
    let mut state = stopping();
    release(&mut state, Cause::PostgresCrashed);
    assert!(!state.is_stopped());
}

#[test]
fn one_member_with_the_last_wal_is_enough_to_start() {
    for mode in [Mode::Sync, Mode::Async] {
        let mut fixture = after_primary();
        fixture.state.settings.mode = mode;
        advance(&mut fixture);
        assert_eq!(granted(&fixture), None);
        must_apply(&mut fixture.state, start());
        assert_eq!(granted(&fixture), Some(("a".to_owned(), true)));
        lose(&mut fixture, "a");
        lose(&mut fixture, "c");
        assert_eq!(granted(&fixture), Some(("b".to_owned(), false)));
        fixture.report("b").seal.as_mut().expect("a seal").end = Lsn(200);
        assert_eq!(granted(&fixture), None, "b lacks the last WAL");
    }
}

#[test]
fn a_shutdown_is_no_failover() {
    for cause in [Cause::Shutdown, Cause::AllStopped] {
        let mut state = serving();
        release(&mut state, cause);
        let change = state.primary_changes().pop().expect("a change");
        assert_eq!(
            (change.kind, change.failure_index),
            (ChangeKind::Shutdown, None)
        );
        assert_eq!(state.last_unplanned_change(), None);
    }
}
