//! Drills: preconditions, schedules and windows, results, and runners that vanish.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::durability::Mode;
use cluster_core::base::finding::Code;
use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::features::drills::commands::DrillCommand;
use cluster_core::features::drills::leader::{decide, plan};
use cluster_core::features::drills::state::{
    DRILLS_KEPT, Drill, DrillFault, DrillKind, DrillOutcome, DrillRequest, DrillResult,
};
use cluster_core::features::snapshots::leader::UNREACHABLE_LIMIT;
use cluster_core::{
    Applied, Assignment, Cause, ClusterView, Command, Epoch, NodeId, Reason, Rejected,
    SettingsChange, StampedCommand, Verdict,
};

use crate::cluster::name;
use crate::failover::decisions::Fixture;
use crate::typed_events::apply;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
/// 2026-11-23 06:00:00 UTC.
const NOW: u64 = 1_795_413_600_000;

/// A healthy cluster and its wall clock. `a` is the primary and `b` the Raft leader.
struct Cluster {
    fixture: Fixture,
    now: u64,
    index: u64,
}

fn request(kind: DrillKind) -> DrillRequest {
    DrillRequest {
        kind,
        fault: (kind == DrillKind::Failover).then_some(DrillFault::KillPostgres),
        accepts_data_loss: false,
        by: "ann".to_owned(),
        reason: "audit".to_owned(),
        due_unix_ms: None,
    }
}

fn passed(rto_ms: Option<u64>) -> DrillResult {
    DrillResult {
        outcome: DrillOutcome::Passed,
        detail: "recovered".to_owned(),
        rto_ms,
        rpo_ms: Some(0),
    }
}

impl Cluster {
    fn new() -> Cluster {
        let mut fixture = Fixture::new();
        for member in ["a", "b", "c"] {
            let health = &mut fixture.report(member).health;
            health.backups.reads_repository = true;
            (health.status.checks).insert(Code::StateVolume.name().to_owned(), CheckResult::Passed);
        }
        Cluster {
            fixture,
            now: NOW,
            index: 100,
        }
    }

    fn view<T>(&self, query: impl FnOnce(&ClusterView) -> T) -> T {
        self.fixture.with_view(&[0, 1, 2].map(NodeId), |view| {
            query(&ClusterView {
                leading_for: Duration::from_secs(100),
                wall_unix_ms: Some(self.now),
                ..view.clone()
            })
        })
    }

    fn commit(&mut self, command: Command) -> Result<Applied, Rejected> {
        self.index += 1;
        let stamp = StampedCommand {
            version: COMMAND_VERSION,
            at_unix_ms: self.now,
            command,
        };
        apply(&mut self.fixture.state, self.index, &stamp)
    }

    fn drill(&mut self, command: DrillCommand) -> Result<Applied, Rejected> {
        self.commit(Command::Drill(Box::new(command)))
    }

    fn set(&mut self, key: &str, value: &str) {
        let (change, problems) = SettingsChange::read(&[Assignment {
            key: key.to_owned(),
            value: value.to_owned(),
            member: None,
        }]);
        assert_eq!(problems, Vec::<String>::new());
        let command = Command::ChangeSettings {
            change: Box::new(change),
            expected: None,
            by: "ann".to_owned(),
        };
        assert_eq!(self.commit(command), Ok(Applied::Changed));
    }

    fn pause(&mut self) {
        let by = "ann".to_owned();
        assert_eq!(self.commit(Command::Pause { by }), Ok(Applied::Changed));
    }

    fn refusal(&self, kind: DrillKind) -> String {
        let planned = self.view(|view| plan(view, &request(kind)));
        planned.expect_err("a refusal")
    }

    fn begin(&mut self, kind: DrillKind) -> u64 {
        let begin = self.view(|view| plan(view, &request(kind)));
        assert_eq!(
            self.drill(begin.expect("it can start")),
            Ok(Applied::Changed)
        );
        self.index
    }

    fn end(&mut self, result: DrillResult) {
        let running = self.fixture.state.drills.running.clone();
        let running = running.expect("a running drill");
        let end = DrillCommand::End {
            drill: running.index,
            member: running.runner.expect("a runner").member,
            result,
        };
        assert_eq!(self.drill(end.clone()), Ok(Applied::Changed));
        assert_eq!(self.drill(end), Ok(Applied::Unchanged));
    }

    /// Applies the leader's proposal, if there is one, and returns the reason of its verdict.
    fn step(&mut self) -> Option<Reason> {
        match self.view(decide) {
            Verdict::Pass => None,
            Verdict::Wait(reason) => Some(reason),
            Verdict::Propose(command, reason) => {
                assert_eq!(self.commit((*command).clone()), Ok(Applied::Changed));
                assert_ne!(self.commit(*command), Ok(Applied::Changed), "applied twice");
                Some(reason)
            }
            other => panic!("{other:?}"),
        }
    }

    fn last(&self) -> (&Drill, &DrillResult) {
        let drill = self.fixture.state.drills.ended.last().expect("a drill");
        (drill, drill.result.as_ref().expect("a result"))
    }
}

#[test]
fn a_failover_drill_needs_a_healthy_and_idle_cluster() {
    type Case = (fn(&mut Cluster), &'static str);
    let cases: [Case; 5] = [
        (Cluster::pause, "paused"),
        (
            |cluster| {
                cluster.fixture.silent("c");
            },
            "daemon of c",
        ),
        (
            |cluster| cluster.fixture.report("b").health.status.checks.clear(),
            "state-volume of b",
        ),
        (
            |cluster| {
                for member in cluster.fixture.state.members.values_mut() {
                    member.tags.nofailover = true;
                }
            },
            "no standby is allowed to be promoted",
        ),
        (
            |cluster| {
                cluster.begin(DrillKind::Restore);
            },
            "already running",
        ),
    ];
    for (prepare, expected) in cases {
        let mut cluster = Cluster::new();
        prepare(&mut cluster);
        let refusal = cluster.refusal(DrillKind::Failover);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn preconditions_are_checked_again_when_the_command_is_applied() {
    let mut cluster = Cluster::new();
    let begin = cluster.view(|view| plan(view, &request(DrillKind::Failover)));
    cluster.pause();
    assert!(cluster.drill(begin.expect("it can start")).is_err());
    assert!(cluster.fixture.state.drills.is_empty());
}

#[test]
fn possible_data_loss_must_be_accepted() {
    let mut cluster = Cluster::new();
    cluster.fixture.state.settings.mode = Mode::Async;
    let refusal = cluster.refusal(DrillKind::Failover);
    assert!(refusal.contains("--accept-data-loss"), "{refusal}");
    let accepting = DrillRequest {
        accepts_data_loss: true,
        ..request(DrillKind::Failover)
    };
    let planned = cluster.view(|view| plan(view, &accepting));
    assert!(planned.is_ok(), "{planned:?}");
}

#[test]
fn each_kind_runs_on_the_right_member() {
    for (kind, member) in [(DrillKind::Failover, "a"), (DrillKind::Restore, "c")] {
        let mut cluster = Cluster::new();
        cluster.begin(kind);
        let runner = cluster
            .fixture
            .state
            .drills
            .running
            .and_then(|drill| drill.runner);
        assert_eq!(runner.map(|runner| runner.member), Some(name(member)));
    }
    assert!(Cluster::new().refusal(DrillKind::Site).contains("passive"));
}

#[test]
fn a_missed_or_unmeasured_objective_fails_the_drill() {
    for (rto_ms, outcome) in [
        (Some(10_000), DrillOutcome::Passed),
        (Some(10_001), DrillOutcome::Failed),
        (None, DrillOutcome::Failed),
    ] {
        let mut cluster = Cluster::new();
        cluster.set("rto", "10s");
        cluster.begin(DrillKind::Failover);
        cluster.set("rto", "1h");
        cluster.end(passed(rto_ms));
        let (_, result) = cluster.last();
        assert_eq!((result.outcome, result.rto_ms), (outcome, rto_ms));
    }
}

#[test]
fn the_leader_ends_a_drill_that_cannot_finish() {
    type Case = (fn(&mut Cluster), &'static str);
    let cases: [Case; 4] = [
        (Cluster::pause, "interrupted"),
        (
            |cluster| cluster.fixture.report("a").daemon_start = "new".to_owned(),
            "stopped during the drill",
        ),
        (
            |cluster| {
                let seen = cluster.fixture.reports.get_mut(&name("a"));
                seen.expect("a report").age = UNREACHABLE_LIMIT;
            },
            "unreachable",
        ),
        (|cluster| cluster.now += HOUR, "no result in time"),
    ];
    for (disturb, expected) in cases {
        let mut cluster = Cluster::new();
        cluster.begin(DrillKind::Failover);
        assert_eq!(cluster.step(), None);
        disturb(&mut cluster);
        std::assert_matches!(cluster.step(), Some(Reason::DrillAborted(_)));
        let (_, result) = cluster.last();
        assert!(result.detail.contains(expected), "{result:?}");
        assert_eq!(*result, DrillResult::failed(&result.detail));
    }
}

#[test]
fn only_a_failure_during_a_drill_is_attributed_to_it() {
    for (is_cancelled, reason, is_attributed) in [
        (false, "primary-silent", true),
        (false, "switchover", false),
        (true, "primary-silent", false),
    ] {
        let mut cluster = Cluster::new();
        let drill = cluster.begin(DrillKind::Failover);
        if is_cancelled {
            let by = "bob".to_owned();
            assert!(cluster.drill(DrillCommand::Cancel { drill, by }).is_ok());
            assert_eq!(cluster.last().1.outcome, DrillOutcome::Failed);
        }
        let (epoch, reason) = (Epoch(1), Cause::from_text(reason));
        assert!(cluster.commit(Command::Revoke { epoch, reason }).is_ok());
        let state = &cluster.fixture.state;
        let event = state.history.last().expect("an event");
        assert_eq!(event.drill().is_some(), is_attributed);
        assert_eq!(state.drills.that_caused(Epoch(2)).is_some(), is_attributed);
    }
}

#[test]
fn a_new_schedule_starts_nothing_before_its_next_time() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.step(), None);
    cluster.set("failover_drill_schedule", "daily 05:30");
    assert_eq!(cluster.step(), None);
    cluster.now += 23 * HOUR + 30 * MINUTE;
    std::assert_matches!(cluster.step(), Some(Reason::DrillDue(_)));
    cluster.end(passed(Some(1)));
    assert_eq!(cluster.last().0.request.due_unix_ms, Some(cluster.now));
    cluster.now += MINUTE;
    assert_eq!(cluster.step(), None);
}

#[test]
fn a_due_drill_waits_for_the_window_and_runs_once() {
    let mut cluster = Cluster::new();
    cluster.set("drill_window", "daily 10:00");
    cluster.set("failover_drill_schedule", "every 1h");
    cluster.now = NOW + 4 * HOUR - 1;
    assert_eq!(cluster.step(), None);
    cluster.now += 1;
    std::assert_matches!(cluster.step(), Some(Reason::DrillDue(_)));
    cluster.end(passed(Some(1)));
    for later in [MINUTE, HOUR, 10 * HOUR] {
        cluster.now += later;
        assert_eq!(cluster.step(), None);
    }
}

#[test]
fn a_drill_that_cannot_start_in_its_window_is_skipped() {
    for (is_paused, cause) in [(true, "paused"), (false, "not ready in time")] {
        let mut cluster = Cluster::new();
        cluster.set("failover_drill_schedule", "daily 07:00");
        if is_paused {
            cluster.pause();
            cluster.now = NOW + 2 * HOUR - 1;
            std::assert_matches!(cluster.step(), Some(Reason::DrillWaits(_)));
        }
        cluster.now = NOW + 2 * HOUR;
        std::assert_matches!(cluster.step(), Some(Reason::DrillSkipped(_)));
        let (_, result) = cluster.last();
        assert!(result.detail.contains(cause), "{result:?}");
        assert_eq!(*result, DrillResult::skipped(&result.detail));
        assert_eq!(cluster.step(), None);
    }
}

#[test]
fn old_records_are_dropped_without_repeating_a_scheduled_drill() {
    let mut cluster = Cluster::new();
    cluster.set("restore_drill_schedule", "daily 07:00");
    cluster.now += HOUR;
    std::assert_matches!(cluster.step(), Some(Reason::DrillDue(_)));
    cluster.end(passed(Some(1)));
    for _ in 0..2 * DRILLS_KEPT {
        cluster.begin(DrillKind::Restore);
        cluster.end(passed(Some(1)));
    }
    assert_eq!(cluster.fixture.state.drills.ended.len(), DRILLS_KEPT);
    assert_eq!(cluster.step(), None);
}
