//! The verdict on the cluster's health and the problems behind it, for `clusterctl status` and the
//! web page.
//!
//! It is derived from the rest of the `GetStatus` reply, mostly from the readiness checks.
//! `doctor`, `dr status` and the metrics show this result too, so they cannot disagree.

mod checks;
#[cfg(test)]
mod tests;

use cluster_core::Reason;
use cluster_core::base::finding::{Code, Finding, Property, Severity};
use cluster_core::features::status::findings::routine::Routine;
use cluster_core::features::status::findings::{Diagnosis, Health, Situation};
use cluster_proto::v1;
use serde_json::Value;

use super::jobs::encode_finding as encode;
use super::topology::has_quorum;
use crate::features::backups;
use crate::features::sites::findings::{promotion, sites};

/// States in which the `postgres` check quotes no error.
const PUBLIC_POSTGRES_STATES: &[&str] = &["running", "starting", "stopping", "stopped", "crashed"];

/// Computes the verdict from the status and any `further` findings. Ignores `status.summary`.
pub fn summarize(
    status: &v1::Status,
    further: Vec<Finding>,
    routine: &Routine,
) -> (v1::Summary, Diagnosis) {
    let mut findings = Vec::new();
    let pause = status.pause.as_ref();
    let service = if let Some(pause) = pause.filter(|it| !it.last_primary.is_empty()) {
        findings.push(dissolved(&pause.last_primary));
        Service::Down("it is dissolved".to_owned())
    } else {
        let service = service(status, &mut findings);
        checks::collect(status, &mut findings);
        backups::findings::collect(status, &mut findings);
        sites::collect(status, &mut findings);
        promotion::collect(status, &mut findings);
        findings.extend(further);
        service
    };
    let running = status.members.iter().filter(|it| it.state == "running");
    let situation = Situation {
        is_serving: matches!(service, Service::Up(_)),
        has_quorum: has_quorum(status),
        commits_wait: status.confirming().writes_wait,
        standby_leader: status.standby_leader().map(|it| it.name.as_str()),
        running: running.map(|it| it.name.as_str()).collect(),
    };
    let diagnosis = Diagnosis::of(findings, &situation, routine);
    let (Service::Up(mut headline) | Service::Down(mut headline)) = service;
    if diagnosis.health == Health::Degraded {
        let count = diagnosis.problems.len();
        headline += &format!("; {count} problem{}", if count == 1 { "" } else { "s" });
    }
    let summary = v1::Summary {
        verdict: <&str>::from(diagnosis.health).to_owned(),
        headline,
        problems: diagnosis.problems.iter().map(encode).collect(),
        warnings: diagnosis.with(Severity::Warning).map(encode).collect(),
        expected: diagnosis.with(Severity::Expected).map(encode).collect(),
    };
    (summary, diagnosis)
}

/// Any other remedy would try to repair a cluster that has ended on purpose.
fn dissolved(last_primary: &str) -> Finding {
    let cause =
        format!("`clusterctl unmanage` has ended it, and {last_primary} continues on its own");
    let remedy = "run `clusterctl unmanage --standby` on each remaining host";
    Finding::new(Code::Primary, "", cause, remedy).titled("The cluster is dissolved")
}

/// Whether the cluster serves its clients, with a sentence that describes how or why not.
enum Service {
    Up(String),
    Down(String),
}

/// Determines whether writes are accepted, and records the outage unless a check reports it.
fn service(status: &v1::Status, findings: &mut Vec<Finding>) -> Service {
    let me = &status.answered_by;
    if status.voters_total == 0 {
        return Service::Down(format!("{me} has not joined a cluster yet"));
    }
    if !has_quorum(status) {
        return Service::Down(format!(
            "{me} cannot reach a quorum; this view may be out of date"
        ));
    }
    if status.standby_cluster.is_some() {
        return standby_service(status, findings);
    }
    let primary = &status.primary;
    if primary.is_empty() {
        let cause = sites::wait(status).unwrap_or_else(|| no_primary(status));
        findings.push(cause);
        return Service::Down("no primary accepts writes".to_owned());
    }
    if status
        .confirming
        .as_ref()
        .is_some_and(|sync| sync.writes_wait)
    {
        return Service::Down(format!(
            "commits on {primary} are waiting for synchronous standbys"
        ));
    }
    Service::Up(format!("primary {primary} accepts writes"))
}

/// A standby cluster accepts no writes by design; it is up while it has a standby leader.
fn standby_service(status: &v1::Status, findings: &mut Vec<Finding>) -> Service {
    let mut members = status.members.iter();
    let leader = members
        .find(|member| member.role() == v1::Role::StandbyLeader && member.state != "unknown");
    if let Some(leader) = leader {
        return Service::Up(format!("standby cluster, led by {}", leader.name));
    }
    findings.push(Finding::new(
        Code::StandbyLeader,
        "",
        leader_decision(status),
        "check that a member is running and can reach the upstream primary",
    ));
    Service::Down("no member replicates from the upstream primary".to_owned())
}

fn no_primary(status: &v1::Status) -> Finding {
    let Some(blocked) = &status.blocked else {
        return Finding::new(
            Code::Primary,
            "",
            leader_decision(status),
            if status.pause.is_some() {
                "run `clusterctl resume` to allow an automatic failover"
            } else {
                "wait for a failover or startup in progress; if this persists, fix the other \
                 problems and run `clusterctl explain MEMBER`"
            },
        );
    };
    let missing = blocked.missing.iter();
    let missing: Vec<&str> = missing.map(|entry| entry.member.as_str()).collect();
    let missing = missing.join(", ");
    let mut remedy = format!("bring back {missing}; the failover then continues automatically");
    if let Some(other) = status.site.as_ref().and_then(|site| site.other.as_ref()) {
        remedy += &format!(
            ". If {} has the commits (see `clusterctl handoff report-timestamp --all-members` \
             there), you can stop this site and run `clusterctl handoff database` on that one",
            other.cluster
        );
    }
    if !blocked.command.is_empty() {
        remedy = format!(
            "{remedy}. To accept the data loss instead: {}",
            blocked.command
        );
    }
    Finding::new(
        Code::FailoverBlocked,
        "",
        format!("waiting for {missing}; at risk: {}", blocked.at_risk),
        remedy,
    )
}

/// The Raft leader's latest decision, which is the first line if there is one.
fn leader_decision(status: &v1::Status) -> String {
    let is_local = |line: &v1::VerdictLine| {
        line.rule == "member" || line.rule == "backup-copy" || line.code.starts_with("callback-")
    };
    match status.verdicts.first() {
        Some(line) if !is_local(line) && line.code != Reason::AllWell.code() => line.text.clone(),
        Some(_) | None => "the Raft leader has not reported a cause yet".to_owned(),
    }
}

/// The summary for the web page. The page is unauthenticated, so details that may quote a path or a
/// server error are left out.
pub fn json(status: &v1::Status) -> Value {
    let summary = status.summary.clone().unwrap_or_default();
    let encode = |problems: &[v1::Problem]| -> Vec<Value> {
        let all = problems.iter();
        all.map(|problem| public_json(status, problem)).collect()
    };
    serde_json::json!({
        "verdict": summary.verdict,
        "headline": summary.headline,
        "problems": encode(&summary.problems),
        "warnings": encode(&summary.warnings),
    })
}

fn public_json(status: &v1::Status, problem: &v1::Problem) -> Value {
    let is_public = match Code::of(&problem.code) {
        Code::Postgres => status.members.iter().any(|member| {
            member.name == problem.member && PUBLIC_POSTGRES_STATES.contains(&member.state.as_str())
        }),
        code => code.has(Property::Public),
    };
    let (cause, remedy) = if is_public {
        (problem.cause.as_str(), problem.remedy.as_str())
    } else {
        (
            "not shown on this page, because it may contain paths or server errors",
            "run `clusterctl status` to see the cause and the remedy",
        )
    };
    serde_json::json!({
        "code": problem.code,
        "member": (!problem.member.is_empty()).then_some(&problem.member),
        "summary": problem.summary,
        "cause": cause,
        "remedy": remedy,
    })
}
