//! The verdict for a healthy cluster and for each kind of fault.

use cluster_core::features::backups::state::job::{JobFailure, JobKind};
use cluster_core::features::status::jobs::{Job, JobState};
use cluster_proto::v1;
use cluster_proto::v1::CheckResult::{Failed, Passed, Unknown, Warning};

use crate::features::status::jobs;

fn summarize(status: &v1::Status) -> v1::Summary {
    super::summarize(
        status,
        Vec::new(),
        &cluster_core::features::status::findings::routine::Routine::default(),
    )
    .0
}

fn json(status: &v1::Status) -> serde_json::Value {
    super::json(&v1::Status {
        summary: Some(summarize(status)),
        ..status.clone()
    })
}

fn check(member: &str, name: &str, result: v1::CheckResult) -> v1::Check {
    v1::Check {
        name: name.to_owned(),
        member: member.to_owned(),
        result: result.into(),
        message: "the cause".to_owned(),
        remedy: "the remedy".to_owned(),
    }
}

/// Three members with n1 as the primary, and these checks.
fn cluster(checks: &[v1::Check]) -> v1::Status {
    let member = |name: &str| v1::MemberStatus {
        name: name.to_owned(),
        state: "running".to_owned(),
        ..Default::default()
    };
    v1::Status {
        answered_by: "n2".to_owned(),
        primary: "n1".to_owned(),
        members: ["n1", "n2", "n3"].map(member).to_vec(),
        voters_up: 3,
        voters_total: 3,
        checks: checks.to_vec(),
        ..Default::default()
    }
}

#[track_caller]
fn assert_verdict(status: &v1::Status, verdict: &str, codes: &[&str]) -> v1::Summary {
    let summary = summarize(status);
    let problems = summary.problems.iter();
    let found: Vec<&str> = problems.map(|problem| problem.code.as_str()).collect();
    assert_eq!((summary.verdict.as_str(), &found[..]), (verdict, codes));
    for problem in &summary.problems {
        assert!(!problem.cause.is_empty() && !problem.remedy.is_empty());
    }
    summary
}

#[test]
fn a_dissolved_cluster_has_no_remedy_but_to_leave() {
    let mut status = cluster(&[check("n1", "daemon", Failed)]);
    status.pause = Some(v1::PauseStatus {
        last_primary: "n1".to_owned(),
        ..Default::default()
    });
    let problems = summarize(&status).problems;
    std::assert_matches!(&problems[..], [only] if only.remedy.contains("unmanage --standby"));
}

#[test]
fn a_configured_limit_is_only_a_warning() {
    let status = cluster(&[check("", "quorum", Passed), check("", "failover", Warning)]);
    let summary = assert_verdict(&status, "healthy", &[]);
    assert_eq!(summary.headline, "primary n1 accepts writes");
    assert_eq!(summary.warnings.len(), 1);
}

#[test]
fn an_unreachable_member_is_one_problem_with_its_consequences() {
    let consequences = [check("", "quorum", Failed), check("", "failover", Failed)];
    assert_verdict(&cluster(&consequences), "degraded", &["quorum", "failover"]);

    let mut status = cluster(&consequences);
    status.checks.push(check("n3", "daemon", Failed));
    let summary = assert_verdict(&status, "degraded", &["daemon"]);
    assert_eq!(summary.problems[0].summary, "n3 is unreachable");
    assert_eq!(
        summary.problems[0].cause,
        "the cause; the cluster now has no spare Raft voter, no automatic failover"
    );
}

#[test]
fn members_with_the_same_cause_share_an_entry() {
    let mut status = cluster(&["n1", "n2", "n3"].map(|name| check(name, "repository", Failed)));
    status.checks[2].message = "another cause".to_owned();
    let summary = assert_verdict(&status, "degraded", &["repository", "repository"]);
    assert_eq!(
        summary.problems[0].summary,
        "n1 cannot use the backup repository (also n2)"
    );
}

#[test]
fn running_standbys_are_not_blamed_for_a_missing_primary() {
    let mut status = cluster(&[
        check("n2", "postgres", Failed),
        check("n2", "streaming", Failed),
    ]);
    assert_verdict(&status, "degraded", &["postgres", "streaming"]);
    status.primary.clear();
    assert_verdict(&status, "unavailable", &["primary"]);
    status.members[1].state = "crashed".to_owned();
    assert_verdict(&status, "unavailable", &["primary", "postgres"]);
}

#[test]
fn a_member_that_is_unknown_or_down_on_purpose_is_not_healthy() {
    for (name, result) in [("state-volume", Unknown), ("postgres", Warning)] {
        assert_verdict(&cluster(&[check("n3", name, result)]), "degraded", &[name]);
    }
}

#[test]
fn a_stale_view_is_unavailable_even_if_it_names_a_primary() {
    let mut status = cluster(&[check("", "quorum", Failed), check("n3", "daemon", Unknown)]);
    status.voters_up = 1;
    let consequences = ["postgres", "replication-login"].map(|name| check("n2", name, Failed));
    status.checks.extend(consequences);
    let summary = assert_verdict(&status, "unavailable", &["quorum"]);
    assert!(summary.problems[0].cause.ends_with("unreachable: n3"));
    assert!(summary.headline.contains("out of date"));
}

#[test]
fn a_missing_primary_is_explained_by_the_leaders_decision() {
    let mut status = cluster(&[check("", "primary", Failed)]);
    status.primary.clear();
    status.verdicts.push(v1::VerdictLine {
        rule: "succession".to_owned(),
        text: "no standby can be promoted".to_owned(),
        ..Default::default()
    });
    let summary = assert_verdict(&status, "unavailable", &["primary"]);
    assert_eq!(summary.problems[0].cause, "no standby can be promoted");

    status.blocked = Some(v1::Blocked {
        command: "clusterctl failover --to n3".to_owned(),
        ..Default::default()
    });
    let summary = assert_verdict(&status, "unavailable", &["failover-blocked"]);
    assert!(summary.problems[0].remedy.ends_with("failover --to n3"));
}

#[test]
fn blocked_commits_are_unavailable() {
    let mut status = cluster(&[
        check("", "synchronous-standbys", Failed),
        check("n3", "daemon", Failed),
    ]);
    status.confirming = Some(v1::Confirming {
        writes_wait: true,
        ..Default::default()
    });
    assert_verdict(&status, "unavailable", &["daemon", "synchronous-standbys"]);
}

#[test]
fn a_standby_cluster_needs_a_standby_leader_instead_of_a_primary() {
    let mut status = cluster(&[]);
    status.primary.clear();
    status.standby_cluster = Some("upstream:5432".to_owned());
    assert_verdict(&status, "unavailable", &["standby-leader"]);
    status.members[0].role = v1::Role::StandbyLeader.into();
    assert_verdict(&status, "healthy", &[]);
}

#[test]
fn backup_faults_degrade_the_cluster() {
    let mut status = cluster(&[]);
    for kind in [JobKind::Archive, JobKind::Backup] {
        let failure = JobFailure::on(&"n1".parse().expect("a name"), "no space");
        status.jobs.push(jobs::encode(&Job {
            kind,
            target: String::new(),
            last_success_unix_ms: None,
            state: JobState::Failing(failure),
        }));
    }
    status.audit = Some(v1::ArchiveAudit {
        missing: 1,
        ..Default::default()
    });
    for (name, verdict) in [
        ("backup-age", "breached"),
        ("rto-failover", "not measured"),
        ("rpo-archive", "not measured"),
    ] {
        status.objectives.push(v1::Objective {
            name: name.to_owned(),
            verdict: verdict.to_owned(),
            of: "a measurement".to_owned(),
            ..Default::default()
        });
    }
    let codes = [
        "archive-failing",
        "backup-failed",
        "wal-gap",
        "objective-breached",
        "objective-not-measured",
    ];
    assert_verdict(&status, "degraded", &codes);

    status.jobs.clear();
    status.objectives.clear();
    status.audit.as_mut().expect("an audit").first_backup = "after the gap".to_owned();
    let warnings = assert_verdict(&status, "healthy", &[]).warnings;
    assert!(warnings.iter().any(|warning| warning.code == "wal-gap"));
}

#[test]
fn the_web_page_omits_causes_that_may_quote_errors() {
    let shown = json(&cluster(&[
        check("n3", "state-volume", Failed),
        check("", "failover", Failed),
    ]));
    assert_eq!(shown["verdict"], "degraded");
    let (private, public) = (&shown["problems"][0], &shown["problems"][1]);
    assert_eq!(private["member"], "n3");
    assert_ne!(private["cause"], "the cause");
    assert_ne!(private["remedy"], "the remedy");
    assert!(public["member"].is_null());
    assert_eq!(public["cause"], "the cause");
}

#[test]
fn site_problems_are_listed_once_with_their_remedies() {
    let mut status = cluster(&[]);
    status.site = Some(v1::SiteStatus {
        role: "active".to_owned(),
        other: Some(v1::PairedSite {
            contact: "unreachable".to_owned(),
            error: Some("the cause".to_owned()),
            remedy: Some("the remedy".to_owned()),
            ..Default::default()
        }),
        lag: Some(v1::SiteLag::default()),
        diverged_copies: vec![v1::SiteDivergedCopy::default()],
        is_unprotected: true,
        ..Default::default()
    });
    let codes = ["site-unreachable", "site-diverged-copy", "site-unprotected"];
    assert_verdict(&status, "degraded", &codes);

    // The verdict is the same if only another member has lost the link.
    status.checks.push(check("n3", "site-link", Warning));
    assert_verdict(&status, "degraded", &codes);
    let site = status.site.as_mut().unwrap();
    (site.other, site.lag) = (Some(v1::PairedSite::default()), None);
    assert_verdict(&status, "degraded", &codes);

    status.site = None;
    status.primary.clear();
    status.verdicts = vec![v1::VerdictLine {
        code: "site-unconfirmed".to_owned(),
        ..Default::default()
    }];
    let summary = assert_verdict(&status, "unavailable", &["site-unconfirmed"]);
    assert!(summary.problems[0].remedy.contains("site confirm-active"));
}

#[test]
fn a_passive_site_names_the_handoff_only_when_the_active_one_is_silent() {
    let mut status = cluster(&[]);
    status.standby_cluster = Some("upstream:5432".to_owned());
    status.members[0].set_role(v1::Role::StandbyLeader);
    status.members[2].state = "unknown".to_owned();
    status.site = Some(v1::SiteStatus {
        role: "passive".to_owned(),
        lag: Some(v1::SiteLag {
            unknown_cause: Some("the cause".to_owned()),
            ..Default::default()
        }),
        ..Default::default()
    });
    status.checks.push(check("n1", "last-action", Failed));
    let codes = ["active-site-lost", "site-lag-unknown"];
    let remedy = assert_verdict(&status, "degraded", &codes).problems[0]
        .remedy
        .clone();
    let command = "then run `clusterctl handoff database --members n1,n2`";
    assert!(remedy.contains("power it off") && remedy.contains(command));

    status.site.as_mut().unwrap().other = Some(v1::PairedSite {
        contact: "reachable".to_owned(),
        ..Default::default()
    });
    assert_verdict(&status, "degraded", &["last-action", codes[1]]);
}

#[test]
fn a_standby_that_is_never_promoted_needs_no_slots() {
    let mut status = cluster(&[]);
    status.members[2].slots.push(v1::ReplicationSlot {
        is_permanent: true,
        trouble: "the cause".to_owned(),
        ..Default::default()
    });
    assert_eq!(summarize(&status).warnings.len(), 1);
    status.members[2].tags.get_or_insert_default().nofailover = true;
    assert!(summarize(&status).warnings.is_empty());
}
