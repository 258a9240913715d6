//! Problems from the readiness checks, and faults of members that no check covers.

use cluster_core::model::cluster::check::{
    ADDRESS_CHANGED, CALLBACK_FAILED, CONNECTION_SLOTS, DAEMON_TASKS, DATA_INTEGRITY, DATA_VOLUME,
    FAULT_TOLERANCE, MEMBER_LINKS, OUTDATED_ADDRESS, PROMOTABLE, REPLAY_BACKLOG,
    REPLICATION_CAPACITY, SINGLE_ZONE, SITE_LINK, SLOT_UNUSABLE, STATE_VOLUME,
    SUBSCRIPTION_DURABILITY, TABLE_STATISTICS, UNMANAGED_SLOTS, is_advisory,
};
use cluster_core::model::cluster::host::{DATABASE_DEPENDENCIES, HOST_DIFFERENCES};
use cluster_proto::v1;

use super::{Findings, has_quorum, problem};

/// Members come before the checks of the cluster, which usually fail as a consequence. A lost
/// quorum comes first, because it makes everything else uncertain.
pub(super) fn collect(status: &v1::Status, findings: &mut Findings) {
    let mut checks: Vec<&v1::Check> = status.checks.iter().collect();
    if has_quorum(status) {
        checks.sort_by_key(|check| check.member.is_empty());
    }
    for check in checks {
        // The outage has been recorded with a more precise cause.
        let is_recorded = check.name == "primary" && status.primary.is_empty();
        let list = match check.result() {
            v1::CheckResult::Passed => continue,
            _ if is_recorded || check.name == SITE_LINK => continue,
            _ if is_advisory(&check.name) => &mut findings.warnings,
            // A member that is down is a problem even during maintenance or a clone.
            v1::CheckResult::Warning if check.member.is_empty() => &mut findings.warnings,
            v1::CheckResult::Warning | v1::CheckResult::Failed | v1::CheckResult::Unknown => {
                &mut findings.problems
            }
        };
        list.push(problem(
            &check.name,
            &check.member,
            title(status, check),
            &check.message,
            &check.remedy,
        ));
    }
    for member in &status.members {
        unchecked_faults(member, findings);
    }
}

fn title(status: &v1::Status, check: &v1::Check) -> String {
    let member = &check.member;
    let is_unknown = check.result() == v1::CheckResult::Unknown;
    let in_maintenance = status
        .maintenance
        .iter()
        .any(|entry| entry.member == *member);
    match check.name.as_str() {
        "quorum" if has_quorum(status) => "The Raft quorum has no spare voter".to_owned(),
        "quorum" => "There is no Raft quorum".to_owned(),
        "synchronous-standbys" => "There are too few synchronous standbys".to_owned(),
        "failover" => "Automatic failover is not possible".to_owned(),
        "daemon" if is_unknown => format!("The state of {member} is unknown"),
        name if is_unknown && !member.is_empty() => {
            format!("The {name} check has no recent result on {member}")
        }
        name if is_unknown => format!("The {name} check has no recent result"),
        SINGLE_ZONE => "Commits may be stored in only one zone".to_owned(),
        FAULT_TOLERANCE => "The cluster could survive more failures".to_owned(),
        DAEMON_TASKS => format!("A task of clusterd has failed on {member}"),
        MEMBER_LINKS => format!("{member} cannot connect to every other member"),
        OUTDATED_ADDRESS => format!("{member} dials an outdated address"),
        ADDRESS_CHANGED => format!("The address of {member} has changed"),
        PROMOTABLE => format!("{member} is not ready to be promoted"),
        CALLBACK_FAILED => format!("A callback failed on {member}"),
        CONNECTION_SLOTS => format!("{member} refuses new connections"),
        "daemon" | "postgres" if in_maintenance => format!("{member} is down for maintenance"),
        "daemon" => format!("{member} is unreachable"),
        "postgres" => format!("PostgreSQL on {member} is not ready"),
        DATA_VOLUME => format!("The data or WAL volume of {member} is not writable"),
        "replaced-data" => format!("{member} keeps a replaced data directory"),
        "last-action" => format!("An operation on {member} keeps failing"),
        DATABASE_DEPENDENCIES => format!("{member} cannot serve every database"),
        HOST_DIFFERENCES => format!("The host of {member} differs from another"),
        STATE_VOLUME => format!("The state volume of {member} has a problem"),
        DATA_INTEGRITY => format!("{member} shows signs of data corruption"),
        REPLAY_BACKLOG => format!("A failover to {member} would be delayed by WAL replay"),
        TABLE_STATISTICS => format!("Autovacuum on {member} lacks statistics for some tables"),
        SLOT_UNUSABLE => format!("A replication slot is not usable on {member}"),
        UNMANAGED_SLOTS => format!("{member} has replication slots that do not follow the primary"),
        REPLICATION_CAPACITY => format!("{member} has too few replication slots or WAL senders"),
        SUBSCRIPTION_DURABILITY => "A failover could lose rows of a subscription".to_owned(),
        name if is_advisory(name) => format!("The {name} check has a warning on {member}"),
        name if member.is_empty() => format!("The {name} check failed"),
        name => format!("The {name} check failed on {member}"),
    }
}

fn unchecked_faults(member: &v1::MemberStatus, findings: &mut Findings) {
    // The member is already reported, and its last report is out of date.
    if member.state == "unknown" {
        return;
    }
    let name = &member.name;
    if !member.parameters_refused.is_empty() {
        findings.problems.push(problem(
            "parameters-refused",
            name,
            format!("PostgreSQL on {name} is running with its previous parameters"),
            format!("it could not start with {}", member.parameters_refused),
            "correct the parameters with `clusterctl settings set`",
        ));
    }
    let mut probes = member.probes.iter();
    if probes.any(|probe| probe.what == "commit" && (probe.is_stuck || probe.has_failed)) {
        findings.problems.push(problem(
            "commit-probe",
            name,
            format!("{name} cannot commit"),
            "a local test commit fails or hangs",
            "check the server log, free disk space and I/O latency",
        ));
    }
    if !member.commit_overrides.is_empty() {
        findings.warnings.push(problem(
            "commit-overrides",
            name,
            "Some commits bypass synchronous replication",
            member.commit_overrides.join("; "),
            "reset synchronous_commit for these roles and databases, unless this is intended",
        ));
    }
    // The check does not cover older releases and passive sites.
    let is_checked = findings
        .problems
        .iter()
        .any(|found| found.code == SLOT_UNUSABLE);
    let tags = member.tags.as_ref();
    let is_excluded = tags.is_some_and(|tags| tags.nofailover || tags.failover_priority == Some(0));
    let slots = member.slots.iter().filter(|_| !is_checked && !is_excluded);
    for slot in slots.filter(|slot| slot.is_permanent && !slot.trouble.is_empty()) {
        findings.warnings.push(problem(
            SLOT_UNUSABLE,
            name,
            format!("Replication slot {} is not usable on {name}", slot.name),
            &slot.trouble,
            "check the slot's consumer before a switchover",
        ));
    }
}
