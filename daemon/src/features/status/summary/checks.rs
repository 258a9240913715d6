//! Problems from the readiness checks, and faults of members that no check covers.

use cluster_core::base::finding::{Code, Finding};
use cluster_proto::v1;

use crate::features::status::topology::has_quorum;

/// Members come before the checks of the cluster, which usually fail as a consequence. A lost
/// quorum comes first, because it makes everything else uncertain.
pub(super) fn collect(status: &v1::Status, findings: &mut Vec<Finding>) {
    let mut checks: Vec<&v1::Check> = status.checks.iter().collect();
    if has_quorum(status) {
        checks.sort_by_key(|check| check.member.is_empty());
    }
    for check in checks {
        let is_reported_otherwise = match Code::of(&check.name) {
            Code::Primary => status.primary.is_empty(),
            code => code == Code::SiteLink,
        };
        if check.result() != v1::CheckResult::Passed && !is_reported_otherwise {
            findings.push(finding(status, check));
        }
    }
    for member in &status.members {
        unchecked_faults(member, findings);
    }
}

fn finding(status: &v1::Status, check: &v1::Check) -> Finding {
    let (name, member) = (&check.name, &check.member);
    let is_limit = check.result() == v1::CheckResult::Warning && member.is_empty();
    let mut found =
        Finding::reported(name, member, &check.message, &check.remedy).warning_if(is_limit);
    found.is_unknown = check.result() == v1::CheckResult::Unknown;
    let in_maintenance = status.maintenance.iter().any(|it| it.member == *member);
    let title = match found.code {
        Code::Rechecks => return found,
        Code::Quorum if !has_quorum(status) => "There is no Raft quorum".to_owned(),
        Code::Daemon if found.is_unknown => format!("The state of {member} is unknown"),
        _ if found.is_unknown => format!("The {name} check has no recent result on {member}"),
        Code::Daemon | Code::Postgres if in_maintenance => {
            format!("{member} is down for maintenance")
        }
        _ => return found,
    };
    found.titled(title)
}

fn unchecked_faults(member: &v1::MemberStatus, findings: &mut Vec<Finding>) {
    // The member is already reported, and its last report is out of date.
    if member.state == "unknown" {
        return;
    }
    let name = &member.name;
    if !member.parameters_refused.is_empty() {
        findings.push(Finding::new(
            Code::ParametersRefused,
            name,
            format!("it could not start with {}", member.parameters_refused),
            "correct the parameters with `clusterctl settings set`",
        ));
    }
    let mut probes = member.probes.iter();
    if probes.any(|probe| probe.what == "commit" && (probe.is_stuck || probe.has_failed)) {
        findings.push(Finding::new(
            Code::CommitProbe,
            name,
            "a local test commit fails or hangs",
            "check the server log, free disk space and I/O latency",
        ));
    }
    if !member.commit_overrides.is_empty() {
        findings.push(Finding::new(
            Code::CommitOverrides,
            name,
            member.commit_overrides.join("; "),
            "reset synchronous_commit where it is lowered, unless this is intended",
        ));
    }
    // The check does not cover older releases and passive sites.
    let is_checked = findings
        .iter()
        .any(|found| found.code == Code::SlotUnusable && found.is_problem());
    let tags = member.tags.as_ref();
    let is_excluded = tags.is_some_and(|tags| tags.nofailover || tags.failover_priority == Some(0));
    let slots = member.slots.iter().filter(|_| !is_checked && !is_excluded);
    for slot in slots.filter(|slot| slot.is_permanent && !slot.trouble.is_empty()) {
        let remedy = "check the slot's consumer before a switchover";
        let title = format!("Replication slot {} is not usable on {name}", slot.name);
        findings.push(
            Finding::new(Code::SlotUnusable, name, &slot.trouble, remedy)
                .titled(title)
                .warning_if(true),
        );
    }
}
