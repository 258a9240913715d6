//! Problems of a standby cluster's link, of the paired site, and of changes of the site's role.

use cluster_core::model::cluster::check::{SITE_LINK, SITE_NOT_READY};
use cluster_proto::v1;

use super::{Findings, problem};
use crate::status::site::{PASSIVE, UNREACHABLE};
use crate::status::timestamp::timestamp;

/// The lag that a warm site may have if no `rpo` is set. The alert `MatriarchSiteLags` has the same.
const MAX_WARM_LAG_MS: u64 = 600_000;

/// The leader's reasons to keep this site without a primary: code, summary, cause and remedy.
const WAITS: [[&str; 4]; 4] = [
    [
        "site-unconfirmed",
        "This site stays read-only until the paired site answers",
        "the other site may have been promoted while this one was down",
        "restore the link; or verify that the other site has no primary and run `clusterctl site \
         confirm-active`",
    ],
    [
        "site-fencing",
        "The promotion is waiting for the paired site to stop its primary",
        "the other site is reachable and has not confirmed that it is fenced",
        "run `clusterctl status` there; if it cannot stop its primary, stop its hosts",
    ],
    [
        "site-lacks-wal",
        "The promotion of this site is waiting for missing WAL",
        "no reachable member has all WAL that the promotion requires",
        "start the missing members, promote the other site again, or accept the loss with \
         `clusterctl failover`",
    ],
    [
        "site-offer-in-doubt",
        "The outcome of the site switchover is unknown",
        "the other site became unreachable and may have taken over, so this site stays passive",
        "restore the link; or verify that the other site has no primary and run `clusterctl \
         promote-cluster`",
    ],
];

/// Whether a problem with this code explains why there is no primary.
pub(super) fn is_wait(code: &str) -> bool {
    WAITS.iter().any(|wait| wait[0] == code)
}

/// The problem that the Raft leader is waiting for, if it concerns the sites.
pub(super) fn wait(status: &v1::Status) -> Option<v1::Problem> {
    let line = status.verdicts.first()?;
    let [code, summary, cause, remedy] = *WAITS.iter().find(|wait| wait[0] == line.code)?;
    Some(problem(code, "", summary, cause, remedy))
}

pub(super) fn collect(status: &v1::Status, findings: &mut Findings) {
    let Some(site) = &status.site else {
        return;
    };
    for found in &site.findings {
        let list = if found.is_problem {
            &mut findings.problems
        } else {
            &mut findings.warnings
        };
        list.push(problem(
            &found.code,
            "",
            &found.summary,
            &found.cause,
            &found.remedy,
        ));
    }
    let problems = &mut findings.problems;
    let is_passive = site.role == PASSIVE;
    if is_passive {
        problems.extend(wait(status));
    }
    let lost = site.other.as_ref();
    let lost = lost.filter(|other| other.contact == UNREACHABLE);
    if let Some(other) = lost {
        problems.push(problem(
            "site-unreachable",
            "",
            format!("The paired site {} is unreachable", other.cluster),
            format!(
                "{}{}",
                other.error(),
                time("last report", other.reported_unix_ms)
            ),
            other.remedy(),
        ));
    } else if site.other.is_some()
        && let Some(link) = status
            .checks
            .iter()
            .find(|it| it.name == SITE_LINK && it.member != status.answered_by)
    {
        problems.push(problem(
            "site-unreachable",
            &link.member,
            format!("{} cannot reach the paired site", link.member),
            &link.message,
            &link.remedy,
        ));
    }
    let replayed_age_ms = site.lag.as_ref().and_then(|lag| lag.at_most_ms);
    problems.extend(replayed_age_ms.and_then(|ms| stalled_replay(status, ms)));
    // An active site learns the lag only from the other's report.
    if let Some(lag) = site.lag.as_ref().filter(|lag| lag.bytes.is_none())
        && replayed_age_ms.is_none()
        && (is_passive || lost.is_none())
        && !site.is_settling
        && site.findings.iter().all(|it| it.code != SITE_NOT_READY)
    {
        let since = time("unknown since", lag.unknown_since_unix_ms);
        problems.push(problem(
            "site-lag-unknown",
            "",
            "The lag of the passive site is unknown",
            format!("{}{since}", lag.unknown_cause()),
            "check that the passive site's standby leader can open a replication connection to the \
             active site's primary; until then, a promotion may lose any amount of data",
        ));
    }
    for copy in &site.diverged_copies {
        problems.push(problem(
            "site-diverged-copy",
            &copy.member,
            format!("{} keeps a copy of diverged data", copy.member),
            format!("{} may have commits that the active site lacks", copy.path),
            "recover what you need from it, then run `clusterctl site discard`",
        ));
    }
}

/// With an `rpo`, the objective `rpo-archive` reports this instead.
fn stalled_replay(status: &v1::Status, age_ms: u64) -> Option<v1::Problem> {
    let mut objectives = status.objectives.iter();
    let has_rpo = objectives.any(|it| it.name == "rpo-archive" && it.limit_ms.is_some());
    (age_ms > MAX_WARM_LAG_MS && !has_rpo).then(|| {
        problem(
            "site-replay-stalled",
            "",
            "This warm site has replayed no recent commit",
            format!("the last replayed commit is {} min old", age_ms / 60_000),
            "check that the active site archives WAL and that this site can read its repository",
        )
    })
}

fn time(label: &str, unix_ms: Option<u64>) -> String {
    unix_ms.map_or_else(String::new, |at| format!("; {label} {}", timestamp(at)))
}
