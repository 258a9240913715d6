//! Findings from the readiness checks, and faults of members that no check covers.

use super::checks::{Check, Outcome};
use super::evidence::{Evidence, SeenMember};
use super::server_state::ServerState;
use crate::base::MemberName;
use crate::base::finding::{Code, Finding};

/// Members come before the checks of the cluster, which usually fail as a consequence. A lost
/// quorum comes first, because it makes everything else uncertain.
pub(super) fn collect(evidence: &Evidence, findings: &mut Vec<Finding>) {
    let mut checks: Vec<&Check> = evidence.checks.iter().collect();
    if evidence.has_quorum {
        checks.sort_by_key(|check| check.member.is_none());
    }
    checks.retain(|check| match Code::of(&check.name) {
        // These are reported with their causes.
        Code::Primary => evidence.primary.is_some(),
        code => code != Code::SiteLink,
    });
    findings.extend(checks.iter().filter_map(|check| finding(evidence, check)));
    for member in &evidence.members {
        unchecked_faults(member, findings);
    }
}

fn finding(evidence: &Evidence, check: &Check) -> Option<Finding> {
    let problem = check.outcome.problem()?;
    let (name, member) = (&check.name, check.member.as_ref());
    let in_maintenance = member.is_some_and(|it| evidence.state.maintenance.contains_key(it));
    let is_limit = matches!(check.outcome, Outcome::Warning(_)) && member.is_none();
    let member = member.map_or("", MemberName::as_str);
    let mut found =
        Finding::reported(name, member, &problem.message, &problem.remedy).warning_if(is_limit);
    found.is_unknown = matches!(check.outcome, Outcome::Unknown(_));
    let title = match found.code {
        Code::Rechecks => return Some(found),
        Code::Quorum if !evidence.has_quorum => "There is no Raft quorum".to_owned(),
        Code::Daemon if found.is_unknown => format!("The state of {member} is unknown"),
        _ if found.is_unknown => format!("The {name} check has no recent result on {member}"),
        Code::Daemon | Code::Postgres if in_maintenance => {
            format!("{member} is down for maintenance")
        }
        _ => return Some(found),
    };
    Some(found.titled(title))
}

fn unchecked_faults(member: &SeenMember, findings: &mut Vec<Finding>) {
    // A member in an unknown state is already reported, and its last report is out of date.
    let Some(health) = member
        .health
        .filter(|_| member.state != ServerState::Unknown)
    else {
        return;
    };
    let name = member.name.as_str();
    if let Some(refusal) = &health.settings.refusal {
        findings.push(Finding::new(
            Code::ParametersRefused,
            name,
            format!("it could not start with {refusal}"),
            "correct the parameters with `clusterctl settings set`",
        ));
    }
    let commit = health.failover.commit;
    if commit.is_some_and(|probe| probe.is_stuck || probe.has_failed) {
        findings.push(Finding::new(
            Code::CommitProbe,
            name,
            "a local test commit fails or hangs",
            "check the server log, free disk space and I/O latency",
        ));
    }
    let overrides = &health.replication.commit_overrides;
    if !overrides.is_empty() {
        findings.push(Finding::new(
            Code::CommitOverrides,
            name,
            overrides.join("; "),
            "reset synchronous_commit where it is lowered, unless this is intended",
        ));
    }
    // The check does not cover passive sites.
    let is_checked = findings
        .iter()
        .any(|found| found.code == Code::SlotUnusable && found.is_problem());
    let slots = health.slots.observed.iter();
    for slot in slots.filter(|slot| slot.is_permanent && !is_checked && member.may_be_promoted) {
        if let Some(trouble) = &slot.trouble {
            let remedy = "check the slot's consumer before a switchover";
            let title = format!("Replication slot {} is not usable on {name}", slot.name);
            let found = Finding::new(Code::SlotUnusable, name, trouble, remedy);
            findings.push(found.titled(title).warning_if(true));
        }
    }
}
