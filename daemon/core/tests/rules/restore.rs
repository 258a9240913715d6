//! In-place restore: only the restored copy counts, and the earlier data counts again after an
//! undo.

use std::time::Duration;

use cluster_core::features::restore::leader::awaited;
use cluster_core::features::restore::state::{RestoreSpec, RestoreTarget, RestoredCopy};
use cluster_core::{
    Applied, ClusterState, Command, Epoch, Generation, Incarnation, Lsn, PostgresStatus, Rejected,
    RequestId, RestoreStage, SyncQuorumId, TimelineId, cannot_undo,
};

use crate::cluster::{
    activate, commit, commit_grant, describe, grant, must_apply, name, revoke, rule, seal, serving,
};
use crate::failover::decisions::Fixture;

fn id() -> RequestId {
    RequestId("r1".to_owned())
}

fn begin(of: &str, member: &str) -> Command {
    let spec = RestoreSpec {
        target: RestoreTarget::Lsn(Lsn(150)),
        backup: None,
        member: name(member),
        by: "a test".to_owned(),
    };
    Command::BeginRestore {
        id: RequestId(of.to_owned()),
        spec: Box::new(spec),
    }
}

/// Reports a copy that ends at 0/96 on a's timeline.
fn copied(member: &str) -> Command {
    let copy = RestoredCopy {
        incarnation: Incarnation(9),
        timeline: TimelineId(2),
        end: Lsn(150),
        backup: "x".to_owned(),
        newest_commit_unix_ms: None,
    };
    Command::RestoreCopied {
        id: id(),
        member: name(member),
        copy: Box::new(copy),
    }
}

fn turn() -> Command {
    Command::BeginGeneration { restore: id() }
}

fn undo() -> Command {
    let by = "a test".to_owned();
    Command::UndoRestore { id: id(), by }
}

fn confirm() -> Command {
    let by = "a test".to_owned();
    Command::ConfirmRestore { id: id(), by }
}

/// Returns a cluster in which b has swapped in the copy and is granted epoch 2.
fn restored() -> ClusterState {
    let mut state = serving();
    must_apply(&mut state, begin("r1", "b"));
    must_apply(&mut state, copied("b"));
    revoke(&mut state);
    must_apply(&mut state, turn());
    describe(&mut state, "b", 9);
    let mut own = seal("b", 2, 150);
    own.incarnation = Incarnation(9);
    let mut first = grant(&state, "b", rule(3, 2, 1, &[]), vec![own]);
    first.incarnation = Incarnation(9);
    assert_eq!(commit_grant(&mut state, first), Ok(Applied::Changed));
    state
}

fn opened() -> ClusterState {
    let mut state = restored();
    must_apply(
        &mut state,
        Command::Promoted {
            epoch: Epoch(2),
            member: name("b"),
            fork: Lsn(150),
        },
    );
    let nobody = rule(4, 2, 0, &[]);
    must_apply(&mut state, Command::Propose { rule: nobody });
    assert_eq!(activate(&mut state, 4, 150, &[]), Ok(Applied::Changed));
    state
}

#[test]
fn restore_changes_nothing_until_copied_and_runs_one_at_a_time() {
    let mut state = serving();
    let rules = state.live_quorums.clone();
    must_apply(&mut state, begin("r1", "b"));
    assert_eq!(commit(&mut state, begin("r1", "b")), Ok(Applied::Unchanged));
    let second = commit(&mut state, begin("r2", "c")).expect_err("a restore is already open");
    assert!(second.to_string().contains("restore undo"), "{second}");
    assert!(
        commit(&mut state, copied("c")).is_err(),
        "only b prepares the copy"
    );
    assert!(commit(&mut state, turn()).is_err(), "there is no copy");
    assert!(
        commit(&mut state, confirm()).is_err(),
        "there is nothing to confirm"
    );
    must_apply(&mut state, undo());
    assert_eq!((&state.live_quorums, &state.lineage), (&rules, &None));
    assert!(
        commit(&mut state, copied("b")).is_err(),
        "the restore was cancelled"
    );
    must_apply(&mut state, begin("r2", "c"));
}

#[test]
fn new_generation_cannot_begin_while_there_is_a_primary() {
    let mut state = serving();
    must_apply(&mut state, begin("r1", "b"));
    must_apply(&mut state, copied("b"));
    let early = commit(&mut state, turn());
    std::assert_matches!(early, Err(Rejected::WrongPhase { .. }));
    revoke(&mut state);
    must_apply(&mut state, turn());
    assert!(commit(&mut state, turn()).is_err(), "once");
    assert_eq!(state.identity.expect("formed").generation, Generation(2));
}

#[test]
fn only_restored_copy_is_granted_even_if_others_have_more_wal() {
    let mut state = serving();
    must_apply(&mut state, begin("r1", "b"));
    must_apply(&mut state, copied("b"));
    revoke(&mut state);
    must_apply(&mut state, turn());
    let both = vec![seal("a", 2, 200), seal("c", 2, 200)];
    let longer = grant(&state, "a", rule(3, 2, 1, &["c"]), both);
    let rejected = commit_grant(&mut state, longer);
    std::assert_matches!(rejected, Err(Rejected::BadSeal { .. }));
    // b's pre-restore data is rejected too.
    let old = grant(&state, "b", rule(3, 2, 1, &[]), vec![seal("b", 2, 200)]);
    let rejected = commit_grant(&mut state, old);
    std::assert_matches!(rejected, Err(Rejected::BadSeal { .. }));
}

/// The pre-restore data may be the only copy left.
#[test]
fn a_restore_whose_primary_is_lost_can_be_undone_and_not_confirmed() {
    let mut state = opened();
    revoke(&mut state);
    let error = commit(&mut state, confirm()).expect_err("the only restored copy may be lost");
    assert!(error.to_string().contains("restore undo"), "{error}");
    must_apply(&mut state, undo());
    must_apply(&mut state, turn());
}

#[test]
fn wal_discarded_by_confirmed_restore_never_counts_again() {
    let mut state = opened();
    must_apply(&mut state, confirm());
    assert_eq!(commit(&mut state, confirm()), Ok(Applied::Unchanged));
    assert!(
        commit(&mut state, undo()).is_err(),
        "a confirmed restore cannot be undone"
    );
    let counts = |timeline, end| {
        let incarnation = Incarnation(1);
        state.is_current_generation((&name("c"), incarnation), (TimelineId(timeline), Lsn(end)))
    };
    assert!(!counts(2, 200), "c missed the restore and has later WAL");
    assert!(
        counts(2, 150) && counts(1, 90),
        "a prefix of the restored WAL"
    );
    assert!(counts(3, 180), "c has followed the new generation");
    assert!(!counts(7, 10), "unknown timeline");
}

#[test]
fn undo_reinstates_previous_data_and_sync_quorums() {
    let before = serving().live_quorums;
    let mut state = opened();
    must_apply(&mut state, undo());
    assert_eq!(commit(&mut state, undo()), Ok(Applied::Unchanged));
    assert!(commit(&mut state, turn()).is_err(), "b is still primary");
    revoke(&mut state);
    must_apply(&mut state, turn());
    assert_eq!(state.live_quorums, before);
    assert_eq!(
        state.restore.as_ref().map(|restore| &restore.stage),
        Some(&RestoreStage::Undone)
    );
    let again = commit(&mut state, begin("r2", "a"));
    assert!(
        again.is_err(),
        "members have yet to swap back their pre-restore data"
    );
    // b's seal refers to the restored data.
    let mut own = seal("b", 3, 190);
    own.incarnation = Incarnation(9);
    let mut again = grant(&state, "b", rule(5, 3, 1, &[]), vec![own]);
    again.incarnation = Incarnation(9);
    assert!(
        commit_grant(&mut state, again).is_err(),
        "the restore was undone"
    );
    // c's seal alone does not block the pre-restore sync quorum. a's does.
    let mut last = seal("c", 3, 190);
    last.timeline = TimelineId(2);
    let alone = grant(&state, "c", rule(5, 3, 1, &[]), vec![last.clone()]);
    let rejected = commit_grant(&mut state, alone);
    std::assert_matches!(rejected, Err(Rejected::NotBlocked { .. }));
    let mut first = seal("a", 3, 200);
    first.timeline = TimelineId(2);
    let both = grant(&state, "a", rule(5, 3, 1, &["c"]), vec![first, last]);
    assert_eq!(commit_grant(&mut state, both), Ok(Applied::Changed));
    assert_eq!(state.last_quorum, SyncQuorumId(5));
    assert!(
        commit(&mut state, begin("r2", "a")).is_err(),
        "the primary is not open yet"
    );
}

#[test]
fn primary_cannot_be_moved_during_restore() {
    let mut state = restored();
    let ask = Command::Ask {
        id: RequestId("s".to_owned()),
        kind: cluster_core::RequestKind::Failover { to: name("c") },
        by: String::new(),
    };
    let rejected = commit(&mut state, ask).expect_err("a restore is in progress");
    assert!(
        rejected.to_string().contains("restore status"),
        "{rejected}"
    );
}

#[test]
fn undo_is_refused_when_no_member_has_pre_restore_data() {
    let mut fixture = Fixture::at(opened());
    let undo_obstacle = |fixture: &Fixture| fixture.with_view(&[], cannot_undo);
    for (member, report) in &mut fixture.reports {
        report.report_mut().incarnation = None;
        report.report_mut().postgres = PostgresStatus::Empty;
        report.report_mut().health.restore.keeps_previous_data = (*member == name("b")).then(id);
    }
    assert_eq!(undo_obstacle(&fixture), None, "b has its pre-restore data");
    let b = fixture.reports.get_mut(&name("b")).expect("b");
    b.report_mut().health.restore.keeps_previous_data = None;
    assert!(undo_obstacle(&fixture).is_some_and(|error| error.contains("no member has")));
    let c = fixture.reports.get_mut(&name("c")).expect("c");
    c.age = std::time::Duration::from_secs(60);
    assert!(undo_obstacle(&fixture).is_some_and(|error| error.ends_with("unreachable: c")));
}

#[test]
fn an_undo_waits_for_a_member_while_it_makes_progress() {
    let mut state = opened();
    must_apply(&mut state, undo());
    revoke(&mut state);
    must_apply(&mut state, turn());
    let mut fixture = Fixture::at(state);
    fixture.report("c").health.restore.keeps_previous_data = Some(id());
    for (seconds, waits) in [(59, true), (60, false)] {
        fixture.advanced("c", seconds);
        let reason = fixture.with_view(&[], |view| {
            let mut view = view.clone();
            view.ended_age = Duration::from_secs(600);
            awaited(&view)
        });
        assert_eq!(reason.is_some(), waits);
    }
}
