//! Failover readiness: the checks of the whole cluster, together with those that members report.
//! They are shown to operators; no decision depends on them.

use std::time::Duration;

use crate::decide::explain::sync_status::sync_status;
use crate::decide::leader::corruption;
use crate::decide::limitations::Limitations;
use crate::model::cluster::check::{
    DATA_INTEGRITY, DATA_VOLUME, PROMOTABLE, Problem, STATE_VOLUME, is_advisory,
};
use crate::model::cluster::endpoint::ENDPOINT_VIP;
use crate::model::cluster::host::{HOST_DIFFERENCES, POSTGRES_VERSION};
use crate::model::cluster::view::ClusterView;
use crate::model::{ClusterState, MemberKind, MemberName, MemberReport, PostgresStatus};

use super::{Obstacle, explain, obstacle};

/// One check of the cluster or of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Stable name, such as `quorum`.
    pub name: String,
    /// `None` for a check of the whole cluster.
    pub member: Option<MemberName>,
    /// The result.
    pub outcome: Outcome,
}

/// The result of a [`Check`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No problem was found.
    Passed,
    /// Something is broken.
    Failed(Problem),
    /// Nothing is broken, but the configuration or planned work limits failover.
    Warning(Problem),
    /// The result is not available.
    Unknown(Problem),
}

fn problem(message: impl Into<String>, remedy: impl Into<String>) -> Problem {
    Problem {
        message: message.into(),
        remedy: remedy.into(),
    }
}

/// Every check, those of the cluster first. Without a quorum the other members' reports are out of
/// date, so only the reachable members are checked.
pub fn checks(view: &ClusterView) -> Vec<Check> {
    let voters = view.voters.iter();
    let voters = voters.filter_map(|node| view.state.member_of(*node));
    let up = voters.filter(|(name, _)| reachable(view, name).is_some());
    let (up, total) = (up.count(), view.voters.len());
    let has_quorum = up > total / 2;
    let mut of_cluster = vec![("quorum", quorum(view, up, total))];
    if has_quorum && view.state.settings.standby_cluster.is_none() {
        let primary = primary(view);
        let has_primary = primary == Outcome::Passed;
        of_cluster.push(("primary", primary));
        if has_primary {
            of_cluster.extend(synchronous(view).map(|found| ("synchronous-standbys", found)));
            of_cluster.push(("failover", failover(view)));
            if view
                .state
                .settings
                .endpoint
                .as_ref()
                .is_some_and(|it| it.vip.is_some())
            {
                of_cluster.push((
                    ENDPOINT_VIP,
                    vip_problem(view).map_or(Outcome::Passed, Outcome::Failed),
                ));
            }
        }
    }
    let check = |member: Option<&MemberName>, (name, outcome): (&str, Outcome)| Check {
        name: name.to_owned(),
        member: member.cloned(),
        outcome,
    };
    let mut all: Vec<Check> = of_cluster
        .into_iter()
        .map(|entry| check(None, entry))
        .collect();
    for (name, member) in &view.state.members {
        let found = match reachable(view, name) {
            Some(report) => of_member(view, member.kind, report),
            None if has_quorum => vec![("daemon", fault(view, name, unreachable(view, name)))],
            None => vec![("daemon", Outcome::Unknown(unreachable(view, name)))],
        };
        all.extend(found.into_iter().map(|entry| check(Some(name), entry)));
    }
    all
}

/// Whether a member whose latest report has this age is shown as reachable. The limit is one lease.
///
/// A failover counts from the last renewal, which can be older than the last report. A former
/// primary's limit is therefore the end of the lease that it reported, which precedes the failover.
pub fn is_reachable(
    state: &ClusterState,
    lease: Duration,
    report: &MemberReport,
    age: Duration,
) -> bool {
    let is_holder = state.granted().is_some_and(|it| it.holder == report.member);
    let reported = report.lease_left_ms.filter(|_| !is_holder);
    // However little was left, the next report needs time to arrive.
    age <= reported.map_or(lease, |left| {
        Duration::from_millis(left).clamp(lease / 2, lease)
    })
}

fn reachable<'a>(view: &ClusterView<'a>, name: &MemberName) -> Option<&'a MemberReport> {
    let seen = view.reports.get(name)?;
    is_reachable(view.state, view.times.lease, &seen.report, seen.age).then_some(&seen.report)
}

/// Why the endpoint's virtual IP address is not held by exactly one reachable member.
pub fn vip_problem(view: &ClusterView) -> Option<Problem> {
    let settings = &view.state.settings;
    let vip = settings
        .endpoint
        .as_ref()?
        .vip
        .filter(|_| settings.standby_cluster.is_none())?;
    let holds = |name: &&MemberName| {
        let endpoint = reachable(view, name).and_then(|report| report.health.endpoint.as_ref());
        endpoint.is_some_and(|endpoint| endpoint.holds_vip)
    };
    let holders: Vec<&str> = view
        .state
        .members
        .keys()
        .filter(holds)
        .map(MemberName::as_str)
        .collect();
    match holders[..] {
        [_] => None,
        [] => Some(problem(
            format!("no reachable member holds {vip}"),
            "see `clusterctl endpoint status`, and `journalctl -u clusterd-vip` on the database hosts",
        )),
        _ => Some(problem(
            format!("{} all hold {vip}", holders.join(", ")),
            "allow VRRP (IP protocol 112) between the database hosts, and stop any other program that assigns this address",
        )),
    }
}

/// A member in maintenance is expected to be down.
fn fault(view: &ClusterView, name: &MemberName, problem: Problem) -> Outcome {
    if view.state.maintenance.contains_key(name) {
        Outcome::Warning(problem)
    } else {
        Outcome::Failed(problem)
    }
}

fn quorum(view: &ClusterView, up: usize, total: usize) -> Outcome {
    let majority = total / 2 + 1;
    let count = format!("{up} of {total} voters reachable");
    let no_spare = format!("{count}; losing one more stops writes");
    if total == 0 {
        Outcome::Failed(problem(
            "this member has not joined a Raft group",
            "start clusterd on every listed member; its log shows what it is waiting for",
        ))
    } else if up < majority {
        Outcome::Failed(problem(
            format!("no quorum: {count}, {majority} needed"),
            lost_quorum_remedy(view),
        ))
    } else if up > majority {
        Outcome::Passed
    } else if up < total {
        Outcome::Failed(problem(no_spare, "start or replace the unreachable voters"))
    } else {
        let remedy = "run at least three voters; one may be a witness (`clusterctl members add`)";
        Outcome::Warning(problem(no_spare, remedy))
    }
}

/// This member cannot tell lost hosts from a partition, so the commands have a precondition.
fn lost_quorum_remedy(view: &ClusterView) -> String {
    let state = view.state;
    let lost = state.members.keys();
    let lost = lost.filter(|name| reachable(view, name).is_none());
    let lost: Vec<&str> = lost.map(MemberName::as_str).collect();
    let mut text = format!(
        "start the other voters; if they are running, check the network, TLS and cluster_secret. \
         Only if they are lost for good: power them off, then run `clusterctl recover --lost {} \
         --fenced`",
        lost.join(",")
    );
    if let (Some(pairing), None) = (&state.site.pairing, &state.settings.standby_cluster) {
        let name = &pairing.other_name;
        let other = view.site.other();
        text += &if other.is_some_and(|other| other.term > state.site.term) {
            format!("; this site then follows {name}, which has been promoted")
        } else {
            format!(", or stop this site and run `clusterctl handoff database` on {name}")
        };
    }
    text
}

fn primary(view: &ClusterView) -> Outcome {
    let epoch_state = view
        .state
        .granted()
        .filter(|epoch_state| epoch_state.is_activated);
    let report = epoch_state.and_then(|epoch_state| reachable(view, &epoch_state.holder));
    if report.is_some_and(|report| matches!(report.postgres, PostgresStatus::Primary(_))) {
        return Outcome::Passed;
    }
    Outcome::Failed(problem(
        "no primary is known to accept writes",
        "see the members' checks, and the leader's decision in `clusterctl status`",
    ))
}

fn standbys<'a>(view: &ClusterView<'a>) -> impl Iterator<Item = &'a MemberName> + use<'a> {
    let holder = view.state.granted().map(|epoch_state| &epoch_state.holder);
    let names = view.state.databases().map(|(name, _)| name);
    names.filter(move |name| Some(*name) != holder)
}

/// How many standbys are allowed to be synchronous.
fn eligible(view: &ClusterView) -> usize {
    let allowed = standbys(view).filter(|name| view.state.sync_priority(name) > 0);
    allowed.count()
}

/// `None` in `async` mode.
fn synchronous(view: &ClusterView) -> Option<Outcome> {
    let found = sync_status(view);
    let wanted = found.wanted_k as usize;
    if wanted == 0 {
        return None;
    }
    let active = view.state.activated_quorum().map_or(0, |rule| rule.k);
    let have = found.names().count().min(active as usize);
    let mut message = format!("{have} of {wanted} required standbys acknowledge commits");
    for standby in &found.standbys {
        if let Some(cause) = &standby.why_not {
            message.push_str(&format!("; {}: {cause}", standby.member));
        }
    }
    Some(if found.writes_wait || have < wanted.min(eligible(view)) {
        let remedy = "an eligible standby becomes synchronous once it streams and has caught up";
        Outcome::Failed(problem(message, remedy))
    } else if have < wanted {
        let remedy = "add a standby, or allow an existing one to be synchronous";
        Outcome::Warning(problem(message, remedy))
    } else {
        Outcome::Passed
    })
}

fn failover(view: &ClusterView) -> Outcome {
    if standbys(view).all(|name| view.state.never_promoted(name).is_some()) {
        return Outcome::Warning(problem(
            "no standby is allowed to be promoted",
            "add a standby, or check nofailover tags, maintenance and apply_delay",
        ));
    }
    if let Some(obstacle) = obstacle(view) {
        let is_configured = match &obstacle {
            Obstacle::Paused => true,
            Obstacle::NoQuorum { left, total } => left + 1 == *total,
            Obstacle::NoSynchronousStandby => eligible(view) == 0,
            Obstacle::CannotSeal(_) => false,
        };
        let message = format!("failover is not possible: {obstacle}");
        let found = problem(message, obstacle.remedy());
        return if is_configured {
            Outcome::Warning(found)
        } else {
            Outcome::Failed(found)
        };
    }
    if explain(view).1.candidates.is_empty() {
        let remedy = "`clusterctl explain` shows the reason for each standby";
        return Outcome::Failed(problem("no standby can be promoted", remedy));
    }
    Outcome::Passed
}

fn unreachable(view: &ClusterView, name: &MemberName) -> Problem {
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

fn of_member<'a>(
    view: &ClusterView,
    kind: MemberKind,
    report: &'a MemberReport,
) -> Vec<(&'a str, Outcome)> {
    let mut found = vec![("daemon", Outcome::Passed)];
    let mut is_up = true;
    if kind == MemberKind::Database {
        let postgres = postgres(view, report);
        is_up = postgres == Outcome::Passed;
        found.push(("postgres", postgres));
        found.extend(data_volume(report).map(|outcome| (DATA_VOLUME, outcome)));
        found.extend(data_integrity(view, report).map(|outcome| (DATA_INTEGRITY, outcome)));
    }
    found.extend(of_host(view, report));
    for (name, result) in &report.health.checks {
        let outcome = match result.problem().cloned() {
            None => Outcome::Passed,
            Some(problem) if is_advisory(name) => Outcome::Warning(problem),
            Some(problem) => Outcome::Failed(problem),
        };
        found.push((name, outcome));
    }
    // A failed check usually is the obstacle, and has the better remedy.
    if !found.iter().any(|(_, it)| matches!(it, Outcome::Failed(_))) {
        found.extend(promotable(view, report).map(|outcome| (PROMOTABLE, outcome)));
    }
    // Most checks cannot run without the server, which is reported already.
    for name in report.health.unknown_checks.iter().filter(|_| is_up) {
        if found.iter().all(|(known, _)| known != name) {
            let unknown = problem(
                "the check has not run yet, hangs or cannot complete",
                "retry in a few seconds; then check the member's log and volumes, and restart clusterd",
            );
            found.push((name, Outcome::Unknown(unknown)));
        }
    }
    // Every member runs this check, so its absence means that the member reports none at all.
    if found.iter().all(|(name, _)| *name != STATE_VOLUME) {
        let unknown = problem(
            "the member has not reported its checks",
            "retry in a few seconds; upgrade clusterd if it is an older release",
        );
        found.push((STATE_VOLUME, Outcome::Unknown(unknown)));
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
    let integrity = report.health.integrity.as_ref()?;
    let Some(damage) = &integrity.damage else {
        return integrity.is_verified_since(0).then_some(Outcome::Passed);
    };
    let state = if damage.is_confirmed { "is" } else { "may be" };
    Some(Outcome::Failed(problem(
        format!("data {state} corrupt: {}", damage.detail),
        corruption::remedy(view, &report.member),
    )))
}

/// `None` until the volumes have been probed, and while the `volumes` check reports one as missing.
fn data_volume(report: &MemberReport) -> Option<Outcome> {
    if report
        .health
        .missing_volume
        .as_ref()
        .is_some_and(|missing| !missing.has_wal)
    {
        return None;
    }
    let probes = [report.health.data_volume?, report.health.wal_volume?];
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

/// Compares the member's host with the others. Releases up to 0.2.0 do not describe theirs.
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
            HOST_DIFFERENCES,
            Outcome::Warning(problem(differences.join("; "), remedy)),
        ));
    } else if report.health.host.is_some() {
        found.push((HOST_DIFFERENCES, Outcome::Passed));
    }
    let others = view
        .state
        .databases()
        .filter_map(|(other, _)| Some((reachable(view, other)?.server_version?, other)));
    // Release 0.1.0, and a daemon that has no session yet, report only the major version.
    let own = report
        .server_version
        .filter(|own| !own.is_multiple_of(10_000));
    if let Some((own, (newest, other))) = own.zip(others.max())
        && own < newest
    {
        let [own, newest] =
            [own, newest].map(|number| format!("{}.{}", number / 10_000, number % 10_000));
        found.push((
            POSTGRES_VERSION,
            Outcome::Warning(problem(
                format!("PostgreSQL {own} is older than {newest} on {other}"),
                format!("install {newest} on {name}, then run `clusterctl restart --pending`"),
            )),
        ));
    }
    found
}
