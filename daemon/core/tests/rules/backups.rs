//! Scheduled backups: once per scheduled time, one at a time, on a capable member, across leader
//! changes.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::postgres::Follows;
use cluster_core::features::backups::leader::{RETRY_AFTER, scheduled};
use cluster_core::features::backups::state::catalog::BACKUPS_KEPT;
use cluster_core::features::backups::state::job::{JobFailure, JobKind, JobRecord};
use cluster_core::features::backups::state::run::{self, MAX_RUN_ATTEMPTS, RUNS_KEPT};
use cluster_core::features::drills::objectives::{Objective, ObjectiveStatus, objectives};
use cluster_core::features::history::entry::HistoryEntry;
use cluster_core::features::snapshots::leader::UNREACHABLE_LIMIT;
use cluster_core::features::status::jobs::{Job, JobState, jobs};
use cluster_core::{
    Applied, Assignment, BackupOutcome, CataloguedBackup, ClusterState, ClusterView, Command,
    Epoch, Lsn, MemberName, NodeId, PostgresStatus, Reason, Rejected, RunKind, SettingsChange,
    StampedCommand, TimelineId, Verdict, Verification,
};

use crate::cluster::{commit_grant, grant, name, revoke, rule, seal};
use crate::failover::decisions::Fixture;
use crate::typed_events::apply;

const HOUR: u64 = 3_600_000;
/// 2026-11-23 06:00:00 UTC.
const NOW: u64 = 1_795_413_600_000;

/// A cluster with its leader and wall clock.
struct BackupFixture {
    fixture: Fixture,
    leader: NodeId,
    now: u64,
    index: u64,
}

/// Long enough for every member to have reported.
const ALL_REPORTED: Duration = Duration::from_secs(5);

impl BackupFixture {
    fn new(schedule: &str) -> BackupFixture {
        let mut fixture = Fixture::new();
        for member in ["a", "b", "c"] {
            let report = fixture.report(member);
            report.health.backups.has_repository = true;
            report.health.backups.reads_repository = true;
            report.daemon_start = format!("{member}-1");
            if let PostgresStatus::Standby(standby) = &mut report.postgres {
                standby.follows = Some(Follows {
                    member: name("a"),
                    epoch: Epoch(1),
                });
            }
        }
        let mut cluster = BackupFixture {
            fixture,
            leader: NodeId(1),
            now: NOW,
            index: 100,
        };
        assert!(cluster.set(schedule).is_ok());
        cluster
    }

    fn state(&self) -> &ClusterState {
        &self.fixture.state
    }

    fn set(&mut self, schedule: &str) -> Result<Applied, Rejected> {
        let change = SettingsChange {
            backup_schedule: Some(schedule.parse().expect("valid schedule")),
            ..SettingsChange::default()
        };
        self.commit(Command::ChangeSettings {
            change: Box::new(change),
            expected: None,
            by: "a test".to_owned(),
        })
    }

    fn commit(&mut self, command: Command) -> Result<Applied, Rejected> {
        self.index += 1;
        let stamp = StampedCommand {
            version: 1,
            at_unix_ms: self.now,
            command,
        };
        let before = self.fixture.state.clone();
        let done = apply(&mut self.fixture.state, self.index, &stamp);
        if done.is_err() {
            assert_eq!(
                self.fixture.state, before,
                "a rejected command must not change the state"
            );
        }
        done
    }

    fn decide(&self, leading_for: Duration) -> Verdict {
        let ages = BTreeMap::new();
        let (state, reports) = (&self.fixture.state, &self.fixture.reports);
        let view = ClusterView::settled(self.leader, state, reports, &[], &ages);
        scheduled(&ClusterView {
            leading_for,
            wall_unix_ms: Some(self.now),
            ..view
        })
    }

    fn job(&self, kind: JobKind) -> Job {
        let ages = BTreeMap::new();
        let view =
            ClusterView::settled(self.leader, self.state(), &self.fixture.reports, &[], &ages);
        let found = jobs(&view, self.now)
            .into_iter()
            .find(|job| job.kind == kind);
        found.expect("a configured job")
    }

    fn record(&mut self, member: &str, kind: JobKind, record: JobRecord) {
        self.fixture
            .report(member)
            .health
            .backups
            .job_records
            .insert(kind.id(""), record);
    }

    fn is_idle(&self) -> bool {
        self.decide(UNREACHABLE_LIMIT) == Verdict::Pass
    }

    /// Begins the run that is due and returns the member that takes it.
    fn begins(&mut self) -> MemberName {
        let new_leader = self.decide(Duration::from_millis(100));
        assert_eq!(
            new_leader,
            Verdict::Pass,
            "a new leader waits for all reports"
        );
        let verdict = self.decide(ALL_REPORTED);
        let Verdict::Propose(command, Reason::BackupDue(backup_member)) = verdict else {
            panic!("expected a run to begin: {verdict:?}");
        };
        assert_eq!(self.commit(*command.clone()), Ok(Applied::Changed));
        assert!(
            self.commit(*command).is_err(),
            "a duplicate proposal must be rejected"
        );
        backup_member
    }

    fn change(&mut self, key: &str, value: &str) {
        let (change, problems) = SettingsChange::read(&[Assignment {
            key: key.to_owned(),
            value: value.to_owned(),
            member: None,
        }]);
        assert!(problems.is_empty(), "{problems:?}");
        let done = self.commit(Command::ChangeSettings {
            change: Box::new(change),
            expected: None,
            by: "a test".to_owned(),
        });
        assert_eq!(done, Ok(Applied::Changed));
    }

    fn objective(&self, name: &str, recoverable: Option<u64>) -> Objective {
        let all = objectives(self.state(), recoverable, None, self.now);
        let found = all.into_iter().find(|objective| objective.name == name);
        found.expect("known objective")
    }

    fn end(&mut self, outcome: BackupOutcome) -> Result<Applied, Rejected> {
        let run = self.state().backup_runs.last().expect("one").clone();
        let end = |member: MemberName| Command::EndBackup {
            run: run.index,
            member,
            outcome: outcome.clone(),
        };
        let other = if run.backup_member == name("a") {
            "b"
        } else {
            "a"
        };
        assert!(
            self.commit(end(name(other))).is_err(),
            "only the backup member may end a run"
        );
        self.commit(end(run.backup_member.clone()))
    }

    fn fails(&mut self) {
        let message = "no disk space".to_owned();
        let done = self.end(BackupOutcome::Failed { why: message });
        assert_eq!(done, Ok(Applied::Changed));
    }

    fn is_stored(&mut self) {
        assert_eq!(self.end(stored()), Ok(Applied::Changed));
    }
}

fn stored() -> BackupOutcome {
    BackupOutcome::Stored {
        id: "one".to_owned(),
        bytes: 7,
    }
}

#[test]
fn first_backup_is_immediate_then_once_per_scheduled_time() {
    let mut cluster = BackupFixture::new("daily 02:00");
    assert_eq!(
        cluster.begins(),
        name("c"),
        "prefers a standby that is not the leader"
    );
    assert!(cluster.is_idle(), "one at a time");
    cluster.leader = NodeId(2);
    cluster.now += 20 * HOUR;
    assert!(cluster.is_idle(), "the next run waits for this one to end");
    cluster.now -= 20 * HOUR;
    cluster.is_stored();
    assert_eq!(
        cluster.end(stored()),
        Ok(Applied::Unchanged),
        "duplicate report"
    );
    assert!(cluster.is_idle(), "this scheduled time is done");
    cluster.now = NOW + 20 * HOUR - 1;
    assert!(cluster.is_idle());
    cluster.now += 1;
    assert_eq!(cluster.begins(), name("b"), "the leader has changed");
    let runs = &cluster.state().backup_runs;
    assert_eq!(runs[1].due_unix_ms - runs[0].due_unix_ms, 24 * HOUR);
}

#[test]
fn missed_backups_are_caught_up_once() {
    let mut cluster = BackupFixture::new("every 1h");
    cluster.begins();
    cluster.is_stored();
    cluster.now += 10 * HOUR + 1;
    cluster.begins();
    cluster.is_stored();
    assert!(cluster.is_idle(), "ten missed runs are replaced by one");
    cluster.now += HOUR;
    cluster.begins();
}

#[test]
fn only_newest_missed_cron_time_is_caught_up() {
    // NOW is a Monday, 06:00.
    let mut cluster = BackupFixture::new("30 2 * * mon-fri");
    cluster.begins();
    cluster.is_stored();
    // There was no leader from Tuesday to Saturday.
    cluster.now = NOW + 5 * 24 * HOUR;
    cluster.begins();
    cluster.is_stored();
    let friday = NOW + 4 * 24 * HOUR - 7 * HOUR / 2;
    let runs = &cluster.state().backup_runs;
    assert_eq!(runs.len(), 2, "four missed runs are replaced by one");
    assert_eq!(runs[1].due_unix_ms, friday);
    let monday = friday + 3 * 24 * HOUR;
    cluster.now = monday - 1;
    assert!(cluster.is_idle(), "no runs on the weekend");
    cluster.now = monday;
    cluster.begins();
}

#[test]
fn clock_going_backwards_repeats_no_backup() {
    let mut cluster = BackupFixture::new("0 * * * *");
    cluster.begins();
    cluster.is_stored();
    cluster.now -= HOUR;
    assert!(cluster.is_idle(), "a later scheduled time is already done");
    cluster.now += HOUR;
    assert!(cluster.is_idle());
    cluster.now += HOUR;
    cluster.begins();
}

#[test]
fn failed_backup_is_retried_then_waits_for_next_scheduled_time() {
    let mut cluster = BackupFixture::new("daily 02:00");
    let retry = u64::try_from(RETRY_AFTER.as_millis()).expect("short");
    for attempt in 1..=MAX_RUN_ATTEMPTS {
        cluster.begins();
        assert_eq!(
            cluster.state().backup_runs.last().expect("one").attempt,
            attempt
        );
        cluster.fails();
        cluster.now += retry - 1;
        assert!(cluster.is_idle(), "too early");
        cluster.now += 1;
    }
    assert!(cluster.is_idle(), "no attempts are left");
    cluster.now += 24 * HOUR;
    cluster.begins();
    assert_eq!(cluster.state().backup_runs.last().expect("one").attempt, 1);
}

#[test]
fn retries_go_to_the_member_that_failed_least_recently() {
    for key in ["backup_schedule", "verify_schedule"] {
        let mut cluster = BackupFixture::new("off");
        cluster.change(key, "every 1h");
        for member in ["c", "b", "a", "c"] {
            assert_eq!(cluster.begins(), name(member), "{key}");
            cluster.fails();
            cluster.now += HOUR;
        }
    }
}

#[test]
fn success_on_the_primary_returns_backups_to_the_standbys() {
    let mut cluster = BackupFixture::new("every 1h");
    for _ in 0..2 {
        cluster.begins();
        cluster.fails();
        cluster.now += HOUR;
    }
    assert_eq!(cluster.begins(), name("a"));
    cluster.is_stored();
    cluster.now += HOUR;
    assert_eq!(cluster.begins(), name("c"));
}

#[test]
fn interrupted_backup_is_resumed_once_on_its_member() {
    for is_restart in [true, false] {
        let mut cluster = BackupFixture::new("daily 02:00");
        for member in ["c", "c", "b"] {
            assert_eq!(cluster.begins(), name(member));
            cluster.fails();
            let report = cluster.fixture.report(member);
            if is_restart {
                report.daemon_start.push('+');
            } else {
                report.health.backups.failed_backup = Some(run::FailedBackup {
                    at_unix_ms: cluster.now,
                    is_resumable: true,
                });
            }
            cluster.now += HOUR;
        }
    }
}

#[test]
fn member_with_a_finding_is_the_last_choice() {
    let mut cluster = BackupFixture::new("every 1h");
    for (suspect, chosen) in [("c", "b"), ("b", "a"), ("a", "c")] {
        let health = &mut cluster.fixture.report(suspect).health;
        health
            .scrubs
            .integrity
            .get_or_insert_default()
            .suspect("an index");
        assert_eq!(cluster.begins(), name(chosen));
        cluster.is_stored();
        cluster.now += HOUR;
    }
}

#[test]
fn last_attempt_uses_a_member_with_a_finding_if_the_intact_one_keeps_failing() {
    let mut cluster = BackupFixture::new("daily 02:00");
    for suspect in ["a", "b"] {
        let health = &mut cluster.fixture.report(suspect).health;
        health
            .scrubs
            .integrity
            .get_or_insert_default()
            .suspect("an index");
    }
    for member in ["c", "c", "b"] {
        assert_eq!(cluster.begins(), name(member));
        cluster.fails();
        cluster.now += HOUR;
    }
}

#[test]
fn backup_spanning_a_primary_change_fails() {
    let mut cluster = BackupFixture::new("daily 02:00");
    cluster.begins();
    let state = &mut cluster.fixture.state;
    revoke(state);
    let sealed = vec![seal("b", 2, 200), seal("c", 2, 200)];
    let next = grant(state, "b", rule(2, 2, 1, &["c"]), sealed);
    assert_eq!(commit_grant(state, next), Ok(Applied::Changed));
    cluster.is_stored();
    let run = cluster.state().backup_runs.last().expect("one");
    assert_eq!(run.failed_at(), Some(NOW));
    assert!(cluster.state().stored_backup().is_none());
    assert!(cluster.is_idle(), "there is no primary yet");
}

#[test]
fn backup_of_lost_member_is_abandoned_only_after_timeout() {
    let mut cluster = BackupFixture::new("daily 02:00");
    let backup_member = cluster.begins();
    cluster.fixture.reports.remove(&backup_member);
    let early = cluster.decide(UNREACHABLE_LIMIT - Duration::from_millis(1));
    assert_eq!(early, Verdict::Pass);
    let Verdict::Propose(command, reason) = cluster.decide(UNREACHABLE_LIMIT) else {
        panic!("expected a proposal");
    };
    assert_eq!(reason, Reason::BackupAbandoned(backup_member));
    assert_eq!(cluster.commit(*command), Ok(Applied::Changed));
    assert!(cluster.end(stored()).is_err(), "too late");
    cluster.now += u64::try_from(RETRY_AFTER.as_millis()).expect("short");
    assert_eq!(
        cluster.begins(),
        name("b"),
        "uses the other standby, although it is the leader"
    );
}

#[test]
fn ineligible_members_are_not_assigned_and_reason_is_reported() {
    let mut cluster = BackupFixture::new("daily 02:00");
    for standby in ["b", "c"] {
        cluster
            .fixture
            .report(standby)
            .health
            .backups
            .has_repository = false;
    }
    let Verdict::Propose(_, reason) = cluster.decide(ALL_REPORTED) else {
        panic!("expected the primary to take the backup");
    };
    assert_eq!(reason, Reason::BackupDue(name("a")));
    cluster.fixture.report("a").health.backups.has_repository = false;
    let Verdict::Wait(Reason::BackupWaits(message)) = cluster.decide(ALL_REPORTED) else {
        panic!("expected the backup to wait");
    };
    assert!(message.contains("[backup]"), "{message}");
}

#[test]
fn no_backup_starts_while_paused_or_without_schedule() {
    let mut cluster = BackupFixture::new("daily 02:00");
    let by = "a test".to_owned();
    assert_eq!(
        cluster.commit(Command::Pause { by: by.clone() }),
        Ok(Applied::Changed)
    );
    assert!(cluster.is_idle());
    assert_eq!(cluster.commit(Command::Resume { by }), Ok(Applied::Changed));
    assert!(!cluster.is_idle());
    assert_eq!(cluster.set("off"), Ok(Applied::Changed));
    assert!(cluster.is_idle());
    let begin = Command::BeginBackup {
        what: RunKind::Backup,
        due_unix_ms: NOW,
        backup_member: name("b"),
        daemon_start: String::new(),
    };
    assert!(
        cluster.commit(begin).is_err(),
        "proposed before the schedule was disabled"
    );
}

#[test]
fn newest_stored_backup_is_remembered_across_failures() {
    let mut cluster = BackupFixture::new("every 1h");
    cluster.begins();
    cluster.is_stored();
    for _ in 0..2 * RUNS_KEPT {
        cluster.now += HOUR;
        cluster.begins();
        cluster.fails();
    }
    assert_eq!(cluster.state().backup_runs.len(), RUNS_KEPT);
    let kept = cluster.state().stored_backup().expect("remembered");
    assert_eq!(kept.due_unix_ms, NOW);
}

fn verified(verdict: run::Verdict) -> BackupOutcome {
    BackupOutcome::Verified(Box::new(Verification {
        verdict,
        level: cluster_core::features::backups::state::run::VerifyLevel::Start,
        backup: Some("one".to_owned()),
        bytes: 9,
        rto_ms: Some(20_000),
        rpo_ms: None,
        host: "h".to_owned(),
        version: "0".to_owned(),
        postgres: None,
        by: "schedule".to_owned(),
        problems: vec!["base.tar is damaged".to_owned()],
    }))
}

#[test]
fn verification_needs_a_backup_and_runs_alongside_backups() {
    let mut cluster = BackupFixture::new("every 1h");
    cluster.change("verify_schedule", "0 5 * * *");
    assert_eq!(cluster.begins(), name("c"));
    assert!(cluster.is_idle(), "there is no backup to verify yet");
    cluster.is_stored();
    cluster.begins();
    assert!(cluster.state().open_run(RunKind::Verify).is_some());
    assert!(
        cluster.end(stored()).is_err(),
        "a verification cannot end as a stored backup"
    );
    assert!(cluster.is_idle());
    cluster.now += HOUR;
    cluster.begins();
    assert!(cluster.state().open_run(RunKind::Backup).is_some());
    assert!(cluster.state().open_run(RunKind::Verify).is_some());
    assert!(cluster.is_idle(), "one run per kind");
}

#[test]
fn failed_verification_is_retried_but_timed_out_one_is_not() {
    for (verdict, attempts) in [
        (run::Verdict::Failed, MAX_RUN_ATTEMPTS),
        (run::Verdict::TimedOut, 1),
        (run::Verdict::Successful, 1),
    ] {
        let mut cluster = BackupFixture::new("off");
        cluster.change("verify_schedule", "daily 02:00");
        for _ in 0..attempts {
            cluster.begins();
            assert_eq!(cluster.end(verified(verdict)), Ok(Applied::Changed));
            cluster.now += u64::try_from(RETRY_AFTER.as_millis()).expect("short");
        }
        assert!(cluster.is_idle(), "{verdict:?}");
        let last = cluster
            .state()
            .history
            .last()
            .expect("history entry")
            .clone();
        let is_good = verdict == run::Verdict::Successful;
        let what = if is_good {
            "verify-completed"
        } else {
            "verify-failed"
        };
        assert_eq!(last.what.to_string(), what);
        assert!(last.reason.contains(verdict.as_str()), "{}", last.reason);
        assert_eq!(last.reason.contains("damaged"), !is_good);
    }
}

#[test]
fn member_without_read_access_backs_up_but_cannot_verify_or_prune() {
    let mut cluster = BackupFixture::new("off");
    cluster.change("prune_schedule", "daily 02:00");
    cluster.fixture.report("c").health.backups.reads_repository = false;
    assert_eq!(cluster.begins(), name("b"));
    let pruned = BackupOutcome::Pruned {
        what: "nothing deleted".to_owned(),
    };
    assert_eq!(cluster.end(pruned), Ok(Applied::Changed));
    assert!(cluster.is_idle());
    cluster.now += 24 * HOUR;
    for member in ["a", "b"] {
        cluster
            .fixture
            .report(member)
            .health
            .backups
            .reads_repository = false;
    }
    let Verdict::Wait(Reason::BackupWaits(message)) = cluster.decide(ALL_REPORTED) else {
        panic!(
            "expected the prune to wait: {:?}",
            cluster.decide(ALL_REPORTED)
        );
    };
    assert!(
        message.contains("prune_schedule") && message.contains("identity"),
        "{message}"
    );
    assert_eq!(cluster.set("every 1h"), Ok(Applied::Changed));
    assert_eq!(
        cluster.begins(),
        name("c"),
        "a waiting prune does not block backups"
    );
}

#[test]
fn age_objectives_are_breached_when_never_met_or_exceeded() {
    let mut cluster = BackupFixture::new("every 1h");
    assert_eq!(
        cluster.objective("backup-age", None).verdict,
        ObjectiveStatus::NotSet
    );
    cluster.change("backup_age", "2h");
    cluster.change("verification_age", "25h");
    for name in ["backup-age", "verification-age"] {
        let missing = cluster.objective(name, None);
        assert_eq!(
            (missing.verdict, missing.measured_ms),
            (ObjectiveStatus::Breached, None)
        );
        assert_eq!(missing.since_unix_ms, None, "the objective was never met");
    }
    cluster.begins();
    cluster.is_stored();
    cluster.now -= HOUR;
    assert_eq!(
        cluster.objective("backup-age", None).verdict,
        ObjectiveStatus::NotMeasured
    );
    cluster.now += 3 * HOUR;
    assert_eq!(
        cluster.objective("backup-age", None).verdict,
        ObjectiveStatus::Ok
    );
    cluster.now += 1;
    let late = cluster.objective("backup-age", None);
    assert_eq!(
        (late.verdict, late.measured_ms),
        (ObjectiveStatus::Breached, Some(2 * HOUR + 1))
    );
    assert_eq!(late.since_unix_ms, Some(cluster.now - 1));
    assert_eq!(late.description, "one");
    cluster.change("verify_schedule", "daily 02:00");
    while cluster.state().open_run(RunKind::Verify).is_none() {
        cluster.begins();
        if cluster.state().open_run(RunKind::Verify).is_none() {
            cluster.is_stored();
        }
    }
    let done = cluster.end(verified(run::Verdict::Failed));
    assert_eq!(done, Ok(Applied::Changed));
    let unverified = cluster.objective("verification-age", None);
    assert_eq!(
        unverified.verdict,
        ObjectiveStatus::Breached,
        "a failed verification does not count"
    );
}

#[test]
fn recovery_objectives_use_last_failover_restore_and_archive() {
    let mut cluster = BackupFixture::new("off");
    cluster.change("rto", "10s");
    cluster.change("rpo", "90s");
    for name in ["rto-failover", "rto-restore", "rpo-archive"] {
        assert_eq!(
            cluster.objective(name, None).verdict,
            ObjectiveStatus::NotMeasured,
            "{name}"
        );
    }
    let now = cluster.now;
    assert_eq!(
        cluster.objective("rpo-archive", Some(now - 90_000)).verdict,
        ObjectiveStatus::Ok
    );
    let late = cluster.objective("rpo-archive", Some(now - 90_001));
    assert_eq!(late.verdict, ObjectiveStatus::Breached);
    assert_eq!(late.since_unix_ms, Some(now - 1));
    cluster.change("verify_schedule", "daily 02:00");
    cluster.begins();
    let done = cluster.end(verified(run::Verdict::Successful));
    assert_eq!(done, Ok(Applied::Changed));
    let slow = cluster.objective("rto-restore", None);
    assert_eq!(
        (slow.verdict, slow.measured_ms),
        (ObjectiveStatus::Breached, Some(20_000))
    );
    assert_eq!(
        slow.since_unix_ms,
        Some(cluster.now),
        "breached since the measurement"
    );
    let entry = |what: &str, at_unix_ms| HistoryEntry {
        index: 1,
        at_unix_ms,
        epoch: Epoch(2),
        what: what.into(),
        member: Some(name("b")),
        timeline: None,
        lsn: None,
        reason: String::new(),
        by: None,
        outage_ms: None,
        detail: None,
    };
    let history = &mut cluster.fixture.state.history;
    history.push(entry("revoked", NOW));
    history.push(entry("granted", NOW + 3_000));
    history.push(entry("activated", NOW + 4_000));
    let bounded = cluster.objective("rto-failover", None);
    assert_eq!(bounded.verdict, ObjectiveStatus::NotMeasured);
    let activation = cluster.fixture.state.history.last_mut();
    activation.expect("an entry").outage_ms = Some(4_000);
    let failover = cluster.objective("rto-failover", None);
    assert_eq!(
        (failover.verdict, failover.measured_ms),
        (ObjectiveStatus::Ok, Some(4_000))
    );
    assert_eq!(failover.at_unix_ms, Some(NOW + 4_000));
    // A switchover does not count as a failover.
    let history = &mut cluster.fixture.state.history;
    history.push(HistoryEntry {
        reason: "switchover".to_owned(),
        ..entry("released", NOW + 10_000)
    });
    history.push(entry("activated", NOW + 60_000));
    assert_eq!(cluster.objective("rto-failover", None), failover);
}

#[test]
fn catalog_tracks_added_and_removed_backups() {
    let mut cluster = BackupFixture::new("off");
    let backup = |number: i64| CataloguedBackup {
        id: format!("{number}"),
        member: name("a"),
        epoch: Epoch(1),
        timeline: TimelineId(1),
        end: Lsn(1),
        began_unix_ms: number,
        ended_unix_ms: number,
        bytes: 1,
        major: 15,
        kind: "full".to_owned(),
        builds_on: Vec::new(),
    };
    let mut record = |stored: Vec<i64>, gone: &[&str]| {
        let done = cluster.commit(Command::ReportBackups {
            stored: stored.into_iter().map(backup).collect(),
            gone: gone.iter().map(|id| (*id).to_owned()).collect(),
        });
        let known = cluster.state().catalogue.iter();
        let known: Vec<i64> = known.map(|entry| entry.ended_unix_ms).collect();
        (done.expect("never rejected"), known)
    };
    assert_eq!(record(vec![3, 1], &[]), (Applied::Changed, vec![1, 3]));
    assert_eq!(record(vec![3], &["7"]), (Applied::Unchanged, vec![1, 3]));
    assert_eq!(record(vec![2], &["1"]), (Applied::Changed, vec![2, 3]));
    // The newest are kept.
    let (_, known) = record((10..).take(BACKUPS_KEPT).collect(), &[]);
    assert_eq!((known.len(), known[0]), (BACKUPS_KEPT, 10));
}

#[test]
fn a_job_is_pending_until_it_is_late_and_a_manual_run_counts() {
    let mut cluster = BackupFixture::new("off");
    assert_eq!(cluster.job(JobKind::Backup).state, JobState::NoBackup);
    cluster.change("verify_schedule", "daily 07:00");
    cluster.change("restore_drill_schedule", "daily 07:00");
    for (now, state) in [
        (NOW + HOUR, JobState::Pending),
        (NOW + 3 * HOUR, JobState::Overdue(NOW + HOUR)),
    ] {
        cluster.now = now;
        assert_eq!(cluster.job(JobKind::Verification).state, state);
        assert_eq!(cluster.job(JobKind::Drill).state, state);
    }
    cluster.record("b", JobKind::Verification, JobRecord::of(cluster.now, None));
    // It is no longer late, but the backup that it verified is gone.
    let job = cluster.job(JobKind::Verification);
    assert_eq!(job.last_success_unix_ms, Some(cluster.now));
    assert_eq!(job.state, JobState::Pending);
    for member in ["a", "b", "c"] {
        cluster
            .fixture
            .report(member)
            .health
            .backups
            .reads_repository = false;
    }
    assert!(cluster.job(JobKind::Verification).is_failing());
}

#[test]
fn the_later_outcome_of_a_job_wins_even_with_a_slow_clock() {
    let mut cluster = BackupFixture::new("off");
    let mut record = JobRecord::of(NOW, None);
    cluster.record("c", JobKind::Copy, record.clone());
    record.supersede(NOW - HOUR, Some(JobFailure::on(&name("b"), "no space")));
    cluster.record("b", JobKind::Copy, record);
    let job = cluster.job(JobKind::Copy);
    assert!(
        job.is_failing() && job.last_success_unix_ms == Some(NOW),
        "{job:?}"
    );
}

#[test]
fn a_job_fails_if_the_member_that_must_run_it_lacks_it() {
    let mut cluster = BackupFixture::new("off");
    cluster.record("c", JobKind::ArchiveCommand, JobRecord::default());
    assert!(cluster.job(JobKind::ArchiveCommand).is_failing());
    cluster.fixture.report("a").health.backups.has_repository = false;
    assert!(cluster.job(JobKind::Archive).is_failing());
}

#[test]
fn an_upgrade_gets_a_verified_backup_without_a_schedule() {
    use cluster_core::RequestId;
    use cluster_core::features::status::jobs::{is_protection_pending, missing_protection};
    use cluster_core::features::upgrade::commands::UpgradeCommand;
    use cluster_core::features::upgrade::state::{Converted, UpgradeSpec, UpgradeStage};

    let report = |major, at: u64| Command::ReportBackups {
        stored: vec![CataloguedBackup {
            id: format!("of-{major}"),
            member: name("a"),
            epoch: Epoch(1),
            timeline: TimelineId(1),
            end: Lsn(1),
            began_unix_ms: at.cast_signed(),
            ended_unix_ms: at.cast_signed(),
            bytes: 1,
            major,
            kind: "full".to_owned(),
            builds_on: Vec::new(),
        }],
        gone: Vec::new(),
    };
    let missing = |cluster: &BackupFixture| {
        let (ages, reports) = (BTreeMap::new(), &cluster.fixture.reports);
        let view = ClusterView::settled(cluster.leader, cluster.state(), reports, &[], &ages);
        let text = missing_protection(&view).unwrap_or_default();
        assert_eq!(is_protection_pending(&view, NOW), !text.is_empty());
        text
    };
    let mut cluster = BackupFixture::new("off");
    cluster.commit(report(17, NOW)).expect("reported");
    let (id, old) = (RequestId("u".to_owned()), cluster.state().system_identifier);
    let begin = UpgradeCommand::Begin(UpgradeSpec {
        can_redo: true,
        from: 17,
        to: 18,
        epoch: Epoch(1),
        source: name("a"),
        keeper: name("c"),
        relinked: [name("b")].into(),
        by: "a test".to_owned(),
    });
    cluster.commit(begin.of(&id)).expect("begun");

    // Only the switch is real. The old primary stands in for the new one.
    let state = &mut cluster.fixture.state;
    let upgrade = state.upgrades.latest.as_mut().expect("an upgrade");
    upgrade.stage = UpgradeStage::Relinking;
    upgrade.converted = Some(Converted {
        system_identifier: 18,
        end: Lsn(1),
    });
    let serving = state.clone();
    revoke(state);
    let switched = cluster.commit(UpgradeCommand::Switch.of(&id));
    assert_eq!(switched, Ok(Applied::Changed));
    assert_eq!(cluster.state().database_of(Epoch(1)), old);
    assert_eq!(cluster.state().database_of(Epoch(2)), None);
    let state = &mut cluster.fixture.state;
    state.latest_epoch = serving.latest_epoch;
    state.upgrades.latest.as_mut().expect("an upgrade").stage = UpgradeStage::Unconfirmed;

    cluster.commit(report(17, NOW)).expect("a late report");
    assert!(missing(&cluster).contains("clusterctl backup create"));
    cluster.begins();
    cluster.commit(report(18, NOW)).expect("reported");
    cluster.is_stored();
    assert!(missing(&cluster).contains("not verified"));
    cluster.begins();
    let ended = cluster.end(verified(run::Verdict::Successful));
    assert_eq!((ended, missing(&cluster)), (Ok(Applied::Changed), ""));
    assert!(cluster.is_idle());
}
