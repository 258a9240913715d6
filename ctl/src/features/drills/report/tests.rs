//! Tests of the report's model, its HTML and its files.

use cluster_core::Estimate;
use cluster_core::features::history::entry::HISTORY_KEPT;
use cluster_proto::v1;
use serde_json::json;

use super::build::{Period, build};
use super::model::{Entry, RecoveryReport, Verdict};
use super::{html, write_atomically};
use crate::features::drills::records::Records;

const START: u64 = 1_790_000_000_000;
const DAY: u64 = 86_400_000;
const HOSTILE: &str = "</td><script>alert(\"x\")</script><img src='x'>&\u{202E}";

/// Milliseconds after [`START`], kind, member and reason.
type Line<'a> = (u64, &'a str, &'a str, &'a str);

/// The records of a cluster with an RTO of 30 s and an RPO of 5 s.
fn records(lines: &[Line<'_>]) -> Records {
    let objective = |name: &str, limit_ms| v1::Objective {
        name: name.to_owned(),
        limit_ms: Some(limit_ms),
        verdict: "not measured".to_owned(),
        ..v1::Objective::default()
    };
    let event = |&(at, what, member, reason): &Line<'_>| v1::Event {
        at_unix_ms: START + at,
        what: what.to_owned(),
        member: member.to_owned(),
        reason: reason.to_owned(),
        who: "cluster".to_owned(),
        ..v1::Event::default()
    };
    Records {
        status: v1::Status {
            cluster: "main".to_owned(),
            answered_by: "b".to_owned(),
            objectives: vec![
                objective("rto-failover", 30_000),
                objective("rpo-archive", 5000),
            ],
            ..v1::Status::default()
        },
        events: lines.iter().map(event).collect(),
        drills: Vec::new(),
        handoff: Default::default(),
    }
}

fn failover(at: u64, grant: &str) -> [Line<'_>; 3] {
    [
        (at, "revoked", "a", "primary-silent"),
        (at + 1000, "granted", "b", grant),
        (at + 2000, "activated", "b", ""),
    ]
}

fn drill(at: u64, outcome: &str, rto_ms: Option<u64>) -> v1::Drill {
    v1::Drill {
        kind: "failover".to_owned(),
        by: "schedule".to_owned(),
        began_unix_ms: START + at,
        outcome: outcome.to_owned(),
        rto_ms,
        rpo_ms: rto_ms.map(|_| 0),
        rto_objective_ms: Some(30_000),
        ..v1::Drill::default()
    }
}

fn report(records: &Records) -> RecoveryReport {
    build(records, Period::default(), START + 90 * DAY)
}

fn values(entries: &[Entry]) -> Vec<(&str, Estimate, Estimate)> {
    let all = entries.iter();
    all.map(|entry| (entry.what.kind.as_str(), entry.rto.value, entry.rpo.value))
        .collect()
}

#[test]
fn an_outage_without_its_detection_is_only_a_lower_bound() {
    let mut records = records(&failover(0, "primary-silent"));
    let bounded = report(&records).failovers.remove(0);
    assert_eq!(bounded.rto.value, Estimate::AtLeast(2000));
    assert_eq!(bounded.verdict, Verdict::Unknown);
    records.events[2].outage_ms = Some(3500);
    let expected = json!([{
        "kind": "failover",
        "at_unix_ms": START,
        "outcome": "completed",
        "by": "cluster",
        "detail": "the primary stopped responding; b replaced a",
        "rto": { "precision": "measured", "ms": 3500, "objective_ms": 30_000, "verdict": "met" },
        "rpo": { "precision": "measured", "ms": 0, "objective_ms": 5000, "verdict": "met" },
        "verdict": "met",
    }]);
    assert_eq!(json!(report(&records).failovers), expected);
}

#[test]
fn a_bound_decides_only_in_one_direction() {
    for (value, verdict) in [
        (Estimate::Measured(10), Verdict::Met),
        (Estimate::Measured(11), Verdict::Missed),
        (Estimate::AtMost(10), Verdict::Met),
        (Estimate::AtMost(11), Verdict::Unknown),
        (Estimate::AtLeast(10), Verdict::Unknown),
        (Estimate::AtLeast(11), Verdict::Missed),
        (Estimate::Unknown, Verdict::Unknown),
    ] {
        assert_eq!(Verdict::of(value, Some(10)), verdict, "{value:?}");
        assert_eq!(Verdict::of(value, None), Verdict::NoObjective);
    }
}

#[test]
fn data_loss_is_zero_only_if_that_is_proven() {
    let recent = "commits that a acknowledged in the last 3.4 s";
    for (loss, expected) in [
        (recent.to_owned(), Estimate::AtMost(3400)),
        (
            format!("at least 9 bytes of reported WAL, and {recent}"),
            Estimate::Unknown,
        ),
        (format!("forced by ann: {recent}"), Estimate::Unknown),
    ] {
        let grant = format!("primary-silent; may be lost: {loss}");
        let report = report(&records(&failover(0, &grant)));
        assert_eq!(report.failovers[0].rpo.value, expected, "{loss}");
    }
    for bypass in ["waits-cancelled", "commits-overridden"] {
        let lines = [
            &[(0, bypass, "a", "some")][..],
            &failover(1, "primary-silent"),
        ]
        .concat();
        let report = report(&records(&lines));
        assert_eq!(report.failovers[0].rpo.value, Estimate::Unknown, "{bypass}");
    }
    let unfinished = report(&records(&failover(0, "primary-silent")[..2]));
    let expected = [("failover", Estimate::AtLeast(90 * DAY), Estimate::Unknown)];
    assert_eq!(values(&unfinished.failovers), expected);
}

#[test]
fn planned_changes_and_drills_are_not_real_failovers() {
    let mut records = records(&[
        (0, "granted", "a", "first-primary"),
        (1, "activated", "a", ""),
        (10, "revoked", "a", "switchover"),
        (11, "released", "a", "switchover"),
        (12, "granted", "b", "switchover"),
        (13, "activated", "b", ""),
        (20, "revoked", "b", "primary-silent"),
        (21, "granted", "a", "primary-silent"),
        (22, "activated", "a", ""),
        (30, "released", "a", "postgres-crashed"),
        (31, "granted", "a", "postgres-crashed"),
        (35, "activated", "a", ""),
    ]);
    records.events[7].who = "drill 17".to_owned();
    let expected = [("restart", Estimate::AtLeast(5), Estimate::Measured(0))];
    assert_eq!(values(&report(&records).failovers), expected);
}

fn site_history(at: u64) -> Vec<Line<'static>> {
    let lines = [
        (0, "site-demotion", "", "site switchover to 10.2.0.1:5432"),
        (100, "released", "a", "demote-cluster"),
        (
            900,
            "site-demoted",
            "",
            "the other site has all WAL up to the final position, 0/1",
        ),
        (
            DAY,
            "site-promotion",
            "",
            "site switchover from west, which stopped at 0/2",
        ),
        (DAY + 100, "granted", "a", "promote-cluster"),
        (DAY + 700, "activated", "a", ""),
        (
            2 * DAY,
            "site-superseded",
            "",
            "west was promoted in place of this site",
        ),
        (2 * DAY + 1, "revoked", "a", "primary-silent"),
        (
            3 * DAY,
            "handoff-step-completed",
            "",
            "confirmation: all WAL up to 0/3 survives",
        ),
        (3 * DAY + 100, "granted", "a", "promote-cluster"),
        (3 * DAY + 4000, "activated", "a", ""),
        (
            3 * DAY + 9000,
            "handoff-step-completed",
            "",
            "protection: backup one passed a test restore, accepted queries after 4s",
        ),
        (
            4 * DAY,
            "quorum-recovered",
            "",
            "Raft generation 1-0 continues; data loss: unknown",
        ),
        (4 * DAY + 100, "granted", "a", "quorum-recovery"),
        (4 * DAY + 40_000, "activated", "a", ""),
    ];
    let shifted = lines.map(|(after, what, member, reason)| (at + after, what, member, reason));
    shifted.to_vec()
}

#[test]
fn site_operations_and_quorum_recoveries_are_listed_apart() {
    let mut records = records(&site_history(0));
    records.handoff = v1::HandoffStatus {
        last_commit_unix_ms: Some(START + 3 * DAY - 16_000),
        steps: vec![v1::HandoffStepStatus {
            step: "promotion".to_owned(),
            at_unix_ms: Some(START + 3 * DAY + 4000),
            ..v1::HandoffStepStatus::default()
        }],
        ..v1::HandoffStatus::default()
    };
    let report = report(&records);
    assert!(report.failovers.is_empty(), "{:?}", report.failovers);
    let expected = [
        ("site-switchover", Estimate::Unknown, Estimate::Measured(0)),
        (
            "site-switchover",
            Estimate::AtLeast(700),
            Estimate::Measured(0),
        ),
        ("demotion", Estimate::Unknown, Estimate::Unknown),
        ("handoff", Estimate::AtMost(20_000), Estimate::Unknown),
        (
            "quorum-recovery",
            Estimate::AtLeast(40_000),
            Estimate::Unknown,
        ),
    ];
    assert_eq!(values(&report.site_operations), expected);
    let expected = [("restore-test", Estimate::Measured(4000), Estimate::Unknown)];
    assert_eq!(values(&report.restore_tests), expected);
}

#[test]
fn a_restore_test_is_listed_once_even_after_its_run_is_dropped() {
    let mut records = records(&[
        (
            1,
            "verify-completed",
            "b",
            "SUCCESSFUL x, accepted queries after 2min",
        ),
        (
            2,
            "verify-completed",
            "b",
            "SUCCESSFUL x, level files, 1 bytes",
        ),
        (3, "verify-failed", "b", "FAILED: damaged"),
        (
            4,
            "verify-completed",
            "b",
            "SUCCESSFUL x, accepted queries after 9s",
        ),
    ]);
    let run = v1::BackupRun {
        ended_unix_ms: Some(START + 4),
        verification: Some(v1::Verification {
            rto_ms: Some(9000),
            rpo_ms: Some(1000),
            ..v1::Verification::default()
        }),
        ..v1::BackupRun::default()
    };
    records.status.verifications = Some(v1::ScheduledBackups {
        newest: Some(run.clone()),
        runs: vec![run],
        ..v1::ScheduledBackups::default()
    });
    let tests = report(&records).restore_tests;
    let verdicts: Vec<Verdict> = tests.iter().map(|test| test.verdict).collect();
    assert_eq!(verdicts, [Verdict::Missed, Verdict::Missed, Verdict::Met]);
}

#[test]
fn the_report_says_what_it_cannot_show() {
    let mut records = records(&failover(DAY, "primary-silent"));
    assert!(report(&records).is_complete);
    let caveats = |records: &Records, since| {
        let period = Period { since, until: None };
        build(records, period, START + 9 * DAY).caveats.join("\n")
    };
    assert!(caveats(&records, Some(START)).contains("history of this cluster begins"));
    records.events.resize(HISTORY_KEPT, v1::Event::default());
    records.drills = vec![drill(DAY, "passed", Some(1)); 50];
    let dropped = caveats(&records, None);
    assert!(dropped.contains("retains 500 events"), "{dropped}");
    assert!(
        dropped.contains("50 completed failover drills"),
        "{dropped}"
    );
    assert_eq!(caveats(&records, Some(START + 2 * DAY)), "");

    (records.status.voters_up, records.status.voters_total) = (1, 3);
    let report = report(&records);
    assert!(report.is_stale && !report.is_complete);
    let page = html::render(&report);
    assert!(page.contains("view is stale"));
}

#[test]
fn only_entries_in_the_period_are_listed() {
    let lines = [0, DAY, 2 * DAY].map(|at| failover(at, "primary-silent"));
    let (since, until) = (Some(START + 1), Some(START + DAY));
    let report = build(&records(&lines.concat()), Period { since, until }, u64::MAX);
    assert_eq!(report.failovers.len(), 1);
    assert_eq!(report.failovers[0].what.at_unix_ms, START + DAY);
    assert_eq!(
        Some(report.since_unix_ms).zip(Some(report.until_unix_ms)),
        since.zip(until)
    );
}

#[test]
fn hostile_text_stays_text() {
    let mut records = records(&[
        (0, "released", HOSTILE, HOSTILE),
        (1, "activated", HOSTILE, ""),
        (2, "verify-failed", "b", HOSTILE),
    ]);
    let text = || HOSTILE.to_owned();
    let status = &mut records.status;
    (status.cluster, status.cluster_id, status.answered_by) = (text(), text(), text());
    (status.voters_total, status.objectives[0].of) = (3, text());
    records.drills = vec![v1::Drill {
        kind: text(),
        by: text(),
        reason: text(),
        ..drill(3, HOSTILE, None)
    }];
    let page = html::render(&report(&records));
    assert!(page.contains("&lt;/td&gt;&lt;script&gt;alert(&quot;x&quot;)"));
    for forbidden in [
        "<script", "<img", "<link", "href=", "url(", "://", "\u{202E}",
    ] {
        assert!(!page.contains(forbidden), "{forbidden}");
    }
}

#[test]
fn every_point_is_within_its_chart() {
    for count in [0_u64, 1, 500] {
        let mut records = records(&[]);
        let rto = |number: u64| (number % 7 != 3).then(|| number.pow(3));
        let drills = (0..count).map(|number| drill(number * DAY, "passed", rto(number)));
        records.drills = drills.collect();
        let page = html::render(&build(&records, Period::default(), START));
        assert!(!page.contains("NaN"));
        assert_eq!(page.contains("class=\"objective\""), count > 0);
        let points: Vec<&str> = page.split("<path class=\"point").skip(1).collect();
        assert_eq!(points.len() as u64, 2 * count);
        for point in points {
            let (_, path) = point.split_once("d=\"M").expect("a path");
            let mut numbers = path.split([' ', 'm']).map(str::parse::<f64>);
            let mut next = || numbers.next().expect("a coordinate").expect("a number");
            let (x, y) = (next(), next());
            assert!((76.0..=860.0).contains(&x) && (16.0..=246.0).contains(&y));
        }
    }
}

/// Also leaves the page next to the test program, to be looked at in a browser.
#[test]
fn a_report_with_every_kind_of_entry_is_written() {
    let lossy = "primary-silent; may be lost: commits that a acknowledged in the last 3.4 s";
    let mut lines = [failover(0, "primary-silent"), failover(20 * DAY, lossy)].concat();
    lines.extend(site_history(40 * DAY));
    lines.push((
        60 * DAY,
        "verify-failed",
        "b",
        "FAILED: base.tar.zst is damaged",
    ));
    lines.push((
        70 * DAY,
        "verify-completed",
        "b",
        "SUCCESSFUL, accepted queries after 2h",
    ));
    let mut records = records(&lines);
    records.events[2].outage_ms = Some(3100);
    let passed = (1..12).map(|week| drill(week * 7 * DAY, "passed", Some(2000 + week * 300)));
    let others = [
        drill(80 * DAY, "failed", None),
        drill(85 * DAY, "skipped", None),
    ];
    records.drills = passed.chain(others).collect();
    let report = report(&records);
    assert_eq!(report.totals()[2], ["Drills", "13", "11", "1", "1", "0"]);
    let page = html::render(&report);
    assert_eq!(page.matches("<td>failover-drill</td>").count(), 13);
    let program = std::env::current_exe().expect("the test program");
    write_atomically(&program.with_file_name("dr-report-sample.html"), &page).expect("written");
}

#[test]
fn a_file_is_replaced_whole_and_anything_else_is_left_alone() {
    let folder = tempfile::tempdir().expect("a directory");
    let (file, link) = (folder.path().join("report"), folder.path().join("link"));
    write_atomically(&file, "a long first text").expect("written");
    write_atomically(&file, "second").expect("replaced");
    std::os::unix::fs::symlink(&file, &link).expect("a link");
    assert!(write_atomically(&link, "third").is_err());
    assert!(write_atomically(&folder.path().join("missing/report"), "").is_err());
    assert_eq!(std::fs::read_to_string(&file).expect("read"), "second");
    assert_eq!(std::fs::read_dir(folder.path()).expect("listed").count(), 2);
}

#[test]
fn a_cancelled_drill_is_not_missed() {
    for (is_cancelled, detail, expected) in [
        (true, "", Verdict::Unknown),
        // A member of 0.4.0 sends only the text.
        (false, "cancelled by ann", Verdict::Unknown),
        (false, "timed out", Verdict::Missed),
    ] {
        let mut records = records(&[]);
        records.drills = vec![v1::Drill {
            is_cancelled,
            detail: detail.to_owned(),
            ..drill(3, "failed", None)
        }];
        assert_eq!(report(&records).drills[0].verdict, expected);
    }
}

#[test]
fn the_loss_comes_from_the_detail_and_not_from_the_text() {
    let bounded = r#"{"granted":["primary-silent",{"period_ms":1500,"description":"some"}]}"#;
    for (detail, loss) in [
        (bounded, Estimate::AtMost(1500)),
        (r#""of-a-later-release""#, Estimate::Unknown),
    ] {
        let mut records = records(&failover(0, "primary-silent"));
        records.events[1].detail = detail.to_owned();
        assert_eq!(report(&records).failovers[0].rpo.value, loss);
    }
}
