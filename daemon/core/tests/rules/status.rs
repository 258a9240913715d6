//! The verdict for a healthy cluster and for each kind of fault.

use cluster_core::base::check::Problem;
use cluster_core::base::finding::Severity;
use cluster_core::base::slot::SlotReport;
use cluster_core::features::backups::state::job::{JobFailure, JobKind};
use cluster_core::features::drills::objectives::{Objective, ObjectiveStatus};
use cluster_core::features::sites::state::DivergedCopy;
use cluster_core::features::sites::status::{PairedSite, SiteLag, SiteStatus};
use cluster_core::features::status::checks::Outcome::{Failed, Unknown, Warning};
use cluster_core::features::status::checks::{Check, Outcome};
use cluster_core::features::status::evidence::{Decision, Evidence, SeenMember};
use cluster_core::features::status::findings::routine::Routine;
use cluster_core::features::status::jobs::{Job, JobState};
use cluster_core::features::status::server_state::ServerState;
use cluster_core::features::status::summary::{Summary, summarize};
use cluster_core::{ArchiveAudit, AuditFindings, BlockedFailover, ClusterState, Health};

use crate::cluster::{name, serving};

fn problem() -> Problem {
    Problem {
        message: "the cause".to_owned(),
        remedy: "the remedy".to_owned(),
    }
}

fn check(member: &str, check: &str, outcome: fn(Problem) -> Outcome) -> Check {
    Check {
        name: check.to_owned(),
        member: member.parse().ok(),
        outcome: outcome(problem()),
    }
}

/// The members a, b and c with a as the primary, and these checks.
fn cluster<'a>(state: &'a ClusterState, checks: &[Check]) -> Evidence<'a> {
    let members = state.members.keys().map(|name| SeenMember {
        name,
        state: ServerState::Running,
        is_witness: false,
        may_be_promoted: true,
        health: None,
    });
    let members: Vec<_> = members.collect();
    Evidence {
        state,
        me: members[1].name,
        has_joined: true,
        has_quorum: true,
        primary: Some(members[0].name),
        commits_wait: false,
        members,
        checks: checks.to_vec(),
        decision: None,
        blocked: None,
        can_redo_upgrade: false,
        jobs: Vec::new(),
        audit: None,
        objectives: Vec::new(),
        site: SiteStatus::default(),
    }
}

fn passive(leader: Option<&str>) -> ClusterState {
    let mut state = serving();
    state.settings.standby_cluster = Some("upstream:5432".parse().expect("a primary"));
    state.standby_leader = leader.map(name);
    state
}

fn paired(failure: Option<Problem>) -> Option<PairedSite> {
    Some(PairedSite {
        name: "west".parse().expect("a name"),
        failure,
        reported_unix_ms: None,
    })
}

fn unknown_lag() -> Option<SiteLag> {
    Some(SiteLag::Unknown(None, "the cause".to_owned()))
}

fn warnings(summary: &Summary) -> Vec<&str> {
    let warnings = summary.diagnosis.with(Severity::Warning);
    warnings.map(|found| found.name.as_str()).collect()
}

fn first(summary: &Summary) -> &Problem {
    &summary.diagnosis.problems[0].cause
}

#[track_caller]
fn assert_verdict(evidence: &Evidence, verdict: &str, codes: &[&str]) -> Summary {
    let summary = summarize(evidence, Vec::new(), &Routine::default());
    let problems = &summary.diagnosis.problems;
    let found: Vec<&str> = problems.iter().map(|found| found.name.as_str()).collect();
    let health: &str = summary.diagnosis.health.into();
    assert_eq!((health, &found[..]), (verdict, codes));
    for found in problems {
        assert!(!found.cause.message.is_empty() && !found.cause.remedy.is_empty());
    }
    summary
}

#[test]
fn a_dissolved_cluster_has_no_remedy_but_to_leave() {
    let mut state = serving();
    state.last_primary = Some(name("a"));
    let evidence = cluster(&state, &[check("a", "daemon", Failed)]);
    let summary = assert_verdict(&evidence, "unavailable", &["primary"]);
    assert!(first(&summary).remedy.contains("unmanage --standby"));
}

#[test]
fn a_configured_limit_is_only_a_warning() {
    let checks = [
        check("", "quorum", |_| Outcome::Passed),
        check("", "failover", Warning),
    ];
    let summary = assert_verdict(&cluster(&serving(), &checks), "healthy", &[]);
    assert_eq!(summary.headline, "primary a accepts writes");
    assert_eq!(warnings(&summary), ["failover"]);
}

#[test]
fn an_unreachable_member_is_one_problem_with_its_consequences() {
    let state = serving();
    let consequences = [check("", "quorum", Failed), check("", "failover", Failed)];
    let mut evidence = cluster(&state, &consequences);
    assert_verdict(&evidence, "degraded", &["quorum", "failover"]);

    evidence.checks.push(check("c", "daemon", Failed));
    let summary = assert_verdict(&evidence, "degraded", &["daemon"]);
    assert_eq!(summary.diagnosis.problems[0].summary, "c is unreachable");
    assert_eq!(
        first(&summary).message,
        "the cause; the cluster now has no spare Raft voter, no automatic failover"
    );
}

#[test]
fn members_with_the_same_cause_share_an_entry() {
    let mut checks = ["a", "b", "c"].map(|name| check(name, "repository", Failed));
    checks[2].outcome = Failed(Problem {
        message: "another cause".to_owned(),
        ..problem()
    });
    let summary = assert_verdict(
        &cluster(&serving(), &checks),
        "degraded",
        &["repository"; 2],
    );
    assert_eq!(
        summary.diagnosis.problems[0].summary,
        "a cannot use the backup repository (also b)"
    );
}

#[test]
fn running_standbys_are_not_blamed_for_a_missing_primary() {
    let state = serving();
    let checks = ["postgres", "streaming"].map(|name| check("b", name, Failed));
    let mut evidence = cluster(&state, &checks);
    assert_verdict(&evidence, "degraded", &["postgres", "streaming"]);
    evidence.primary = None;
    assert_verdict(&evidence, "unavailable", &["primary"]);
    evidence.members[1].state = ServerState::Crashed;
    assert_verdict(&evidence, "unavailable", &["primary", "postgres"]);
}

#[test]
fn a_member_that_is_unknown_or_down_on_purpose_is_not_healthy() {
    for found in [
        check("c", "state-volume", Unknown),
        check("c", "postgres", Warning),
    ] {
        let code = found.name.clone();
        assert_verdict(&cluster(&serving(), &[found]), "degraded", &[&code]);
    }
}

#[test]
fn a_stale_view_is_unavailable_even_if_it_names_a_primary() {
    let state = serving();
    let checks = [check("", "quorum", Failed), check("c", "daemon", Unknown)];
    let mut evidence = cluster(&state, &checks);
    evidence.has_quorum = false;
    let consequences = ["postgres", "replication-login"].map(|name| check("b", name, Failed));
    evidence.checks.extend(consequences);
    let summary = assert_verdict(&evidence, "unavailable", &["quorum"]);
    assert!(first(&summary).message.ends_with("unreachable: c"));
    assert!(summary.headline.contains("out of date"));
}

#[test]
fn a_missing_primary_is_explained_by_the_leaders_decision() {
    let state = serving();
    let mut evidence = cluster(&state, &[check("", "primary", Failed)]);
    evidence.primary = None;
    evidence.decision = Some(Decision {
        code: "no-candidate",
        text: "no standby can be promoted",
    });
    let summary = assert_verdict(&evidence, "unavailable", &["primary"]);
    assert_eq!(first(&summary).message, "no standby can be promoted");

    evidence.blocked = Some(BlockedFailover {
        missing: vec![(name("b"), None)],
        at_risk: "commits".to_owned(),
        to: Some(name("c")),
    });
    let summary = assert_verdict(&evidence, "unavailable", &["failover-blocked"]);
    assert!(first(&summary).remedy.contains("failover --to c"));
    evidence.can_redo_upgrade = true;
    let summary = assert_verdict(&evidence, "unavailable", &["failover-blocked"]);
    assert!(first(&summary).remedy.ends_with("upgrade redo"));
}

#[test]
fn blocked_commits_are_unavailable() {
    let state = serving();
    let checks = [
        check("", "synchronous-standbys", Failed),
        check("c", "daemon", Failed),
    ];
    let mut evidence = cluster(&state, &checks);
    evidence.commits_wait = true;
    assert_verdict(
        &evidence,
        "unavailable",
        &["daemon", "synchronous-standbys"],
    );
}

#[test]
fn a_standby_cluster_needs_a_standby_leader_instead_of_a_primary() {
    assert_verdict(
        &cluster(&passive(None), &[]),
        "unavailable",
        &["standby-leader"],
    );
    assert_verdict(&cluster(&passive(Some("a")), &[]), "healthy", &[]);
}

#[test]
fn backup_faults_degrade_the_cluster() {
    let state = serving();
    let mut evidence = cluster(&state, &[]);
    for kind in [JobKind::Archive, JobKind::Backup] {
        evidence.jobs.push(Job {
            kind,
            target: String::new(),
            last_success_unix_ms: None,
            state: JobState::Failing(JobFailure::on(&name("a"), "no space")),
        });
    }
    let gap = |first| ArchiveAudit {
        found: Some(AuditFindings {
            missing: 1,
            first,
            ..AuditFindings::default()
        }),
        ..ArchiveAudit::default()
    };
    evidence.audit = Some(gap(None));
    for (name, verdict) in [
        ("backup-age", ObjectiveStatus::Breached),
        ("rto-failover", ObjectiveStatus::NotMeasured),
        ("rpo-archive", ObjectiveStatus::NotMeasured),
    ] {
        evidence.objectives.push(Objective {
            name,
            limit_ms: None,
            measured_ms: None,
            at_unix_ms: None,
            since_unix_ms: None,
            description: "a measurement".to_owned(),
            verdict,
        });
    }
    let codes = [
        "archive-failing",
        "backup-failed",
        "wal-gap",
        "objective-breached",
        "objective-not-measured",
    ];
    assert_verdict(&evidence, "degraded", &codes);

    evidence.jobs.clear();
    evidence.objectives.clear();
    evidence.audit = Some(gap(Some(("after the gap".to_owned(), 0))));
    assert_eq!(
        warnings(&assert_verdict(&evidence, "healthy", &[])),
        ["wal-gap"]
    );
}

#[test]
fn site_problems_are_listed_once_with_their_remedies() {
    let state = serving();
    let mut evidence = cluster(&state, &[]);
    let copy = DivergedCopy {
        path: "/kept".to_owned(),
        index: 1,
        at_unix_ms: 0,
        end: None,
    };
    evidence.site = SiteStatus {
        other: paired(Some(problem())),
        lag: unknown_lag(),
        diverged_copies: vec![(name("a"), copy)],
        is_unprotected: true,
        ..SiteStatus::default()
    };
    let codes = ["site-unreachable", "site-diverged-copy", "site-unprotected"];
    assert_verdict(&evidence, "degraded", &codes);

    // The verdict is the same if only another member has lost the link.
    evidence.checks.push(check("c", "site-link", Warning));
    assert_verdict(&evidence, "degraded", &codes);
    (evidence.site.other, evidence.site.lag) = (paired(None), None);
    assert_verdict(&evidence, "degraded", &codes);

    (evidence.site, evidence.primary) = (SiteStatus::default(), None);
    evidence.decision = Some(Decision {
        code: "site-unconfirmed",
        text: "",
    });
    let summary = assert_verdict(&evidence, "unavailable", &["site-unconfirmed"]);
    assert!(first(&summary).remedy.contains("site confirm-active"));
}

#[test]
fn a_passive_site_names_the_handoff_only_when_the_active_one_is_silent() {
    let state = passive(Some("a"));
    let mut evidence = cluster(&state, &[check("a", "last-action", Failed)]);
    evidence.members[2].state = ServerState::Unknown;
    evidence.site.lag = unknown_lag();
    let codes = ["active-site-lost", "site-lag-unknown"];
    let summary = assert_verdict(&evidence, "degraded", &codes);
    let remedy = &first(&summary).remedy;
    let command = "then run `clusterctl handoff database --members a,b`";
    assert!(remedy.contains("power it off") && remedy.contains(command));

    evidence.site.other = paired(None);
    assert_verdict(&evidence, "degraded", &["last-action", codes[1]]);
}

#[test]
fn a_standby_that_is_never_promoted_needs_no_slots() {
    let (state, mut health) = (serving(), Health::default());
    let slot = r#"{"name":"feed","is_permanent":true,"trouble":"the cause"}"#;
    health.slots.observed = vec![serde_json::from_str::<SlotReport>(slot).expect("a slot")];
    let mut evidence = cluster(&state, &[]);
    evidence.members[2].health = Some(&health);
    assert_eq!(
        warnings(&assert_verdict(&evidence, "healthy", &[])),
        ["slot-unusable"]
    );
    evidence.members[2].may_be_promoted = false;
    assert!(warnings(&assert_verdict(&evidence, "healthy", &[])).is_empty());
}
