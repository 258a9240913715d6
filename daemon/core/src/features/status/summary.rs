//! The verdict on the cluster's health, and the findings of every feature behind it.
//!
//! `status`, `doctor`, `dr status`, the web page, the metrics and the webhooks all show this result,
//! so they cannot disagree.

use super::evidence::Evidence;
use super::findings::routine::Routine;
use super::findings::{Diagnosis, Health, Situation};
use super::server_state::ServerState;
use super::{job_findings, member_findings};
use crate::base::MemberName;
use crate::base::finding::{Code, Finding};
use crate::features::{backups, drills, sites};

/// The verdict, with a sentence that says how the cluster serves its clients, or why it does not.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The sentence.
    pub headline: String,
    /// The verdict and its findings.
    pub diagnosis: Diagnosis,
    /// Whether `clusterctl stop` has stopped the cluster.
    pub is_stopped: bool,
}

/// Computes the verdict from the evidence and any `further` findings.
pub fn summarize(evidence: &Evidence, further: Vec<Finding>, routine: &Routine) -> Summary {
    let mut findings = Vec::new();
    let service = if let Some(last_primary) = &evidence.state.last_primary {
        findings.push(dissolved(last_primary));
        Service::Down("it is dissolved".to_owned())
    } else if let Some(found) = stopped(evidence) {
        findings.push(found);
        Service::Down("the cluster is stopped on purpose".to_owned())
    } else {
        let service = service(evidence, &mut findings);
        member_findings::collect(evidence, &mut findings);
        job_findings::collect(evidence, &mut findings);
        backups::findings::collect(evidence, &mut findings);
        drills::findings::collect(evidence, &mut findings);
        sites::findings::collect(evidence, &mut findings);
        findings.extend(further);
        service
    };
    let members = evidence.members.iter();
    let running = members.filter(|it| it.state == ServerState::Running);
    let situation = Situation {
        is_serving: matches!(service, Service::Up(_)),
        has_quorum: evidence.has_quorum,
        commits_wait: evidence.commits_wait,
        standby_leader: evidence.standby_leader().map(|it| it.name.as_str()),
        running: running.map(|it| it.name.as_str()).collect(),
    };
    let diagnosis = Diagnosis::of(findings, &situation, routine);
    let (Service::Up(mut headline) | Service::Down(mut headline)) = service;
    if diagnosis.health == Health::Degraded {
        let count = diagnosis.problems.len();
        headline += &format!("; {count} problem{}", if count == 1 { "" } else { "s" });
    }
    Summary {
        headline,
        diagnosis,
        is_stopped: evidence.state.is_stopped(),
    }
}

/// Any other remedy would try to repair a cluster that has ended on purpose.
fn dissolved(last_primary: &MemberName) -> Finding {
    let cause =
        format!("`clusterctl unmanage` has ended it, and {last_primary} continues on its own");
    let remedy = "run `clusterctl unmanage --standby` on each remaining host";
    Finding::new(Code::Primary, "", cause, remedy).titled("The cluster is dissolved")
}

/// Stopped servers and hosts are the intended state, so nothing else is reported.
fn stopped(evidence: &Evidence) -> Option<Finding> {
    let state = evidence.state;
    let shutdown = state.shutdown.as_ref().filter(|_| state.is_stopped())?;
    let mut cause = format!("`clusterctl stop`, by {}", shutdown.by);
    cause.extend(shutdown.problem.iter().map(|it| format!("; {it}")));
    let remedy = if evidence.has_quorum {
        "run `clusterctl start`"
    } else {
        "start a majority of the hosts, without which this view may be out of date, and run \
         `clusterctl start`"
    };
    Some(Finding::new(Code::Primary, "", cause, remedy).titled("The cluster is stopped on purpose"))
}

/// Whether the cluster serves its clients, with a sentence that describes how or why not.
enum Service {
    Up(String),
    Down(String),
}

/// Determines whether writes are accepted, and records the outage unless a check reports it.
fn service(evidence: &Evidence, findings: &mut Vec<Finding>) -> Service {
    let me = evidence.me;
    if !evidence.has_joined {
        return Service::Down(format!("{me} has not joined a cluster yet"));
    }
    if !evidence.has_quorum {
        return Service::Down(format!(
            "{me} cannot reach a quorum; this view may be out of date"
        ));
    }
    if evidence.state.settings.standby_cluster.is_some() {
        return standby_service(evidence, findings);
    }
    let Some(primary) = evidence.primary else {
        let cause = sites::findings::wait(evidence).unwrap_or_else(|| no_primary(evidence));
        findings.push(cause);
        return Service::Down("no primary accepts writes".to_owned());
    };
    if evidence.commits_wait {
        return Service::Down(format!(
            "commits on {primary} are waiting for synchronous standbys"
        ));
    }
    Service::Up(format!("primary {primary} accepts writes"))
}

/// A standby cluster accepts no writes by design; it is up while it has a standby leader.
fn standby_service(evidence: &Evidence, findings: &mut Vec<Finding>) -> Service {
    let leader = evidence.standby_leader();
    if let Some(leader) = leader.filter(|it| it.state != ServerState::Unknown) {
        return Service::Up(format!("standby cluster, led by {}", leader.name));
    }
    findings.push(Finding::new(
        Code::StandbyLeader,
        "",
        leader_decision(evidence),
        "check that a member is running and can reach the upstream primary",
    ));
    Service::Down("no member replicates from the upstream primary".to_owned())
}

fn no_primary(evidence: &Evidence) -> Finding {
    let Some(blocked) = &evidence.blocked else {
        let remedy = if evidence.state.pause.is_some() {
            "run `clusterctl resume` to allow an automatic failover"
        } else {
            "wait for a failover or startup in progress; if this persists, fix the other \
             problems and run `clusterctl explain MEMBER`"
        };
        return Finding::new(Code::Primary, "", leader_decision(evidence), remedy);
    };
    let missing: Vec<&str> = blocked.missing.iter().map(|it| it.0.as_str()).collect();
    let missing = missing.join(", ");
    let mut remedy = format!("bring back {missing}; the failover then continues automatically");
    if let Some(other) = &evidence.site.other {
        remedy += &format!(
            ". If {} has the commits (see `clusterctl handoff report-timestamp --all-members` \
             there), you can stop this site and run `clusterctl handoff database` on that one",
            other.name
        );
    }
    if let Some(command) = evidence.unblocking_command() {
        remedy += &format!(". To accept the data loss instead: {command}");
    }
    let cause = format!("waiting for {missing}; at risk: {}", blocked.at_risk);
    Finding::new(Code::FailoverBlocked, "", cause, remedy)
}

fn leader_decision<'a>(evidence: &Evidence<'a>) -> &'a str {
    let text = evidence.decision.map(|decision| decision.text);
    text.unwrap_or("the Raft leader has not reported a cause yet")
}
