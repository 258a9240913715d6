//! The readiness checks of one member: those that it reports, and those derived from its report.

use super::{Outcome, problem};
use crate::base::check::Problem;
use crate::base::finding::Code;
use crate::base::{MemberKind, MemberName, PostgresStatus};
use crate::cluster::report::MemberReport;
use crate::cluster::view::ClusterView;
use crate::features::failover::limitations::Limitations;
use crate::features::membership::reachability::reachable;
use crate::features::scrubs;

/// A member in maintenance is expected to be down.
pub(super) fn fault(view: &ClusterView, name: &MemberName, problem: Problem) -> Outcome {
    if view.state.maintenance.contains_key(name) {
        Outcome::Warning(problem)
    } else {
        Outcome::Failed(problem)
    }
}

pub(super) fn unreachable(view: &ClusterView, name: &MemberName) -> Problem {
    let mut message = "clusterd is unreachable".to_owned();
    if let Some(seen) = view.reports.get(name) {
        message.push_str(&format!(" (last report {} s ago)", seen.age.as_secs()));
    }
    let rules = &view.state.live_quorums;
    if rules.iter().any(|rule| rule.set.contains_key(name)) {
        message.push_str("; this synchronous standby cannot report its end of WAL for a failover");
    }
    let mut remedy =
        format!("start clusterd on {name}; if it is running, check its log and the network");
    if let Some(member) = view.state.members.get(name) {
        let peer = &member.addresses.peer;
        remedy += &format!(". If it is no longer at {peer}, run `clusterctl local move` there");
    }
    problem(message, remedy)
}

pub(super) fn of_member<'a>(
    view: &ClusterView,
    kind: MemberKind,
    report: &'a MemberReport,
) -> Vec<(&'a str, Outcome)> {
    let mut found = vec![(Code::Daemon.name(), Outcome::Passed)];
    let mut is_up = true;
    if kind == MemberKind::Database {
        let postgres = postgres(view, report);
        is_up = postgres == Outcome::Passed;
        found.push((Code::Postgres.name(), postgres));
        found.extend(data_volume(report).map(|outcome| (Code::DataVolume.name(), outcome)));
        found.extend(
            data_integrity(view, report).map(|outcome| (Code::DataIntegrity.name(), outcome)),
        );
    }
    found.extend(of_host(view, report));
    // The standbys' hosts get a new operating system first, and that rollout must be able to continue.
    let is_follower = !matches!(report.postgres, PostgresStatus::Primary(_))
        && view.state.current_standby_leader() != Some(&report.member);
    let warns = |code: Code| code.is_advisory() || code == Code::CollationVersions && is_follower;
    for (name, result) in &report.health.status.checks {
        let outcome = match result.problem().cloned() {
            None => Outcome::Passed,
            Some(problem) if warns(Code::of(name)) => Outcome::Warning(problem),
            Some(problem) => Outcome::Failed(problem),
        };
        found.push((name, outcome));
    }
    // A failed check usually is the obstacle, and has the better remedy.
    if !found.iter().any(|(_, it)| matches!(it, Outcome::Failed(_))) {
        found.extend(promotable(view, report).map(|outcome| (Code::Promotable.name(), outcome)));
    }
    // Most checks cannot run without the server, which is reported already.
    for name in report.health.status.unknown_checks.iter().filter(|_| is_up) {
        if found.iter().all(|(known, _)| known != name) {
            let cause = match Code::of(name) {
                Code::Rechecks => "the results from before its restart apply meanwhile",
                _ => "the check has not completed yet",
            };
            let unknown = problem(
                cause,
                "wait a minute; if it remains, look for a hung volume or an error in the member's log",
            );
            found.push((name, Outcome::Unknown(unknown)));
        }
    }
    // Every member runs this check, so its absence means that the member reports none at all.
    if found
        .iter()
        .all(|(name, _)| *name != Code::StateVolume.name())
    {
        let unknown = problem(
            "the member has not reported its checks",
            "retry in a few seconds",
        );
        found.push((Code::StateVolume.name(), Outcome::Unknown(unknown)));
    }
    found
}

/// `None` unless the member is a standby whose tags allow a promotion.
fn promotable(view: &ClusterView, report: &MemberReport) -> Option<Outcome> {
    let PostgresStatus::Standby(standby) = &report.postgres else {
        return None;
    };
    if view.state.never_promoted(&report.member).is_some() {
        return None;
    }
    let obstacle = |cause: &str, action: &str| {
        problem(cause, format!("{action}, or tag the member nofailover"))
    };
    Some(if let Some(cause) = report.not_promotable.first() {
        // Other collations are normal during an upgrade of the hosts, which must be able to continue.
        Outcome::Warning(obstacle(cause, "remove the cause"))
    } else if standby.replay_paused {
        Outcome::Failed(obstacle(
            "WAL replay is paused",
            "run `SELECT pg_wal_replay_resume()` there",
        ))
    } else if standby.has_frozen_receiver {
        Outcome::Failed(obstacle("the WAL receiver is suspended", "send it SIGCONT"))
    } else {
        Outcome::Passed
    })
}

fn postgres(view: &ClusterView, report: &MemberReport) -> Outcome {
    let state = match &report.postgres {
        PostgresStatus::Primary(_) => return Outcome::Passed,
        PostgresStatus::Standby(standby) => {
            if view.state.is_replicating(&report.member, standby)
                || standby.archive_silent_for_ms.is_some()
            {
                return Outcome::Passed;
            }
            if standby.replay_is_held {
                let held = problem(
                    "PostgreSQL receives no WAL until it has replayed what it has, and replay is held",
                    "run `SELECT pg_wal_replay_resume()`, end the conflicting queries, or wait for the apply delay",
                );
                return fault(view, &report.member, held);
            }
            "is not receiving WAL".to_owned()
        }
        PostgresStatus::Empty => "has no data directory".to_owned(),
        PostgresStatus::Stopped(_) => "is stopped".to_owned(),
        PostgresStatus::Starting { .. } => "is starting".to_owned(),
        PostgresStatus::Stopping => "is stopping".to_owned(),
        PostgresStatus::Unresponsive { .. } => "is not responding".to_owned(),
        PostgresStatus::Unusable { why: cause, .. } => {
            format!("cannot use its data directory: {cause}")
        }
        PostgresStatus::Unknown { why: cause } => format!("is in an unknown state: {cause}"),
    };
    let message = format!("PostgreSQL {state}");
    if report.health.failover.is_advancing {
        let remedy = "wait, because its current step makes progress";
        return Outcome::Warning(problem(message, remedy));
    }
    match &report.busy {
        Some(busy) => Outcome::Warning(problem(
            message,
            format!("wait for {} to finish", busy.with),
        )),
        None => {
            let remedy = format!("check the server log; clusterd reports: {}", report.verdict);
            fault(view, &report.member, problem(message, remedy))
        }
    }
}

/// `None` unless there is evidence of corruption, or a complete scrub without any.
fn data_integrity(view: &ClusterView, report: &MemberReport) -> Option<Outcome> {
    let integrity = report.health.scrubs.integrity.as_ref()?;
    let Some(damage) = &integrity.damage else {
        return integrity.is_verified_since(0).then_some(Outcome::Passed);
    };
    let state = if damage.is_confirmed { "is" } else { "may be" };
    Some(Outcome::Failed(problem(
        format!("data {state} corrupt: {}", damage.detail),
        scrubs::leader::remedy(view, &report.member),
    )))
}

/// `None` until the volumes have been probed, and while the `volumes` check reports one as missing.
fn data_volume(report: &MemberReport) -> Option<Outcome> {
    if report
        .health
        .failover
        .missing_volume
        .as_ref()
        .is_some_and(|missing| !missing.has_wal)
    {
        return None;
    }
    let probes = [
        report.health.failover.data_volume?,
        report.health.failover.wal_volume?,
    ];
    if probes
        .iter()
        .any(|probe| probe.has_failed || probe.is_stuck)
    {
        return Some(Outcome::Failed(problem(
            "the data or WAL volume is full, failing or hanging",
            "free disk space, or check the kernel log for I/O errors",
        )));
    }
    Some(Outcome::Passed)
}

/// Compares the member's host with the others.
fn of_host(view: &ClusterView, report: &MemberReport) -> Vec<(&'static str, Outcome)> {
    let name = &report.member;
    let mut found = Vec::new();
    let differences = Limitations::differences(view, report).into_lines();
    if !differences.is_empty() {
        let remedy = format!(
            "give both hosts the same configuration and packages, then run `clusterctl reload {name}`"
        );
        // Not a failure, which would stop a rollout that waits for health after each host.
        found.push((
            Code::HostDifferences.name(),
            Outcome::Warning(problem(differences.join("; "), remedy)),
        ));
    } else if report.health.status.host.is_some() {
        found.push((Code::HostDifferences.name(), Outcome::Passed));
    }
    let others = view
        .state
        .databases()
        .filter_map(|(other, _)| Some((reachable(view, other)?.server_version?, other)));
    // A daemon that has no session yet reports only the major version.
    let own = report
        .server_version
        .filter(|own| !own.is_multiple_of(10_000));
    if let Some((own, (newest, other))) = own.zip(others.max())
        && own < newest
    {
        let [own, newest] =
            [own, newest].map(|number| format!("{}.{}", number / 10_000, number % 10_000));
        found.push((
            Code::PostgresVersion.name(),
            Outcome::Warning(problem(
                format!("PostgreSQL {own} is older than {newest} on {other}"),
                format!("install {newest} on {name}, then run `clusterctl restart --pending`"),
            )),
        ));
    }
    found
}
