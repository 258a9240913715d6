//! Problems of a standby cluster's link, of the paired site, and of changes of the site's role.

use super::state::HandoffStep;
use super::status::SiteLag;
use crate::base::finding::{Code, Finding};
use crate::base::timestamp::timestamp;
use crate::features::status::evidence::Evidence;

/// The lag that a warm site may have if no `rpo` is set. The alert `MatriarchSiteLags` has the same.
const MAX_WARM_LAG_MS: u64 = 600_000;

/// The leader's reasons to keep this site without a primary: code, cause and remedy.
const WAITS: [(Code, &str, &str); 4] = [
    (
        Code::SiteUnconfirmed,
        "the other site may have been promoted while this one was down",
        "restore the link; or verify that the other site has no primary and run `clusterctl site \
         confirm-active`",
    ),
    (
        Code::SiteFencing,
        "the other site is reachable and has not confirmed that it is fenced",
        "run `clusterctl status` there; if it cannot stop its primary, stop its hosts",
    ),
    (
        Code::SiteLacksWal,
        "no reachable member has all WAL that the promotion requires",
        "start the missing members, promote the other site again, or accept the loss with \
         `clusterctl failover`",
    ),
    (
        Code::SiteOfferInDoubt,
        "the other site became unreachable and may have taken over, so this site stays passive",
        "restore the link; or verify that the other site has no primary and run `clusterctl \
         promote-cluster`",
    ),
];

/// The problem that the Raft leader is waiting for, if it concerns the sites.
pub(crate) fn wait(evidence: &Evidence) -> Option<Finding> {
    let decided = evidence.decision?.code;
    let (code, cause, remedy) = *WAITS.iter().find(|wait| wait.0.name() == decided)?;
    Some(Finding::new(code, "", cause, remedy))
}

pub(crate) fn collect(evidence: &Evidence, findings: &mut Vec<Finding>) {
    let site = &evidence.site;
    findings.extend(site.findings.iter().cloned());
    if is_passive(evidence) {
        findings.extend(wait(evidence));
    }
    findings.extend(lost_link(evidence));
    findings.extend(lag(evidence));
    for (member, copy) in &site.diverged_copies {
        findings.push(Finding::new(
            Code::SiteDivergedCopy,
            member.as_str(),
            format!("{} may have commits that the active site lacks", copy.path),
            "recover what you need from it, then run `clusterctl site discard`",
        ));
    }
    if is_source_lost(evidence, findings) {
        findings.insert(0, source_lost(evidence));
    }
    if site.is_unprotected {
        let command = HandoffStep::Protection.command();
        let (cause, remedy) = match &site.protection_error {
            Some(error) => (
                error.as_str(),
                format!("fix the cause, and run `{command}`"),
            ),
            None => (
                "no backup has been verified since its promotion",
                format!("wait for the first backup with `{command}`"),
            ),
        };
        findings.push(Finding::new(Code::SiteUnprotected, "", cause, remedy));
    }
    if let Some(error) = &site.migration_error {
        let command = HandoffStep::Migration.command();
        let remedy = format!("fix the cause, and run `{command}`");
        findings.push(Finding::new(Code::SiteMigrationFailed, "", error, remedy));
    }
}

fn is_passive(evidence: &Evidence) -> bool {
    evidence.state.settings.standby_cluster.is_some()
}

/// The paired site is unreachable from this member, or else from another.
fn lost_link(evidence: &Evidence) -> Option<Finding> {
    let other = evidence.site.other.as_ref()?;
    if let Some(failure) = &other.failure {
        let cause = failure.message.clone() + &time("last report", other.reported_unix_ms);
        let found = Finding::new(Code::SiteUnreachable, "", cause, &failure.remedy);
        return Some(found.titled(format!("The paired site {} is unreachable", other.name)));
    }
    let mut links = evidence
        .checks
        .iter()
        .filter(|it| it.name == Code::SiteLink.name());
    links.find_map(|link| {
        let member = link.member.as_ref().filter(|it| *it != evidence.me)?;
        let problem = link.outcome.problem()?;
        let (cause, remedy) = (&problem.message, &problem.remedy);
        Some(Finding::new(
            Code::SiteUnreachable,
            member.as_str(),
            cause,
            remedy,
        ))
    })
}

fn lag(evidence: &Evidence) -> Option<Finding> {
    let site = &evidence.site;
    match site.lag.as_ref()? {
        SiteLag::Known(_) => None,
        SiteLag::AtMost(age_ms) => stalled_replay(evidence, *age_ms),
        SiteLag::Unknown(since, cause) => {
            // An active site learns the lag only from the other's report.
            let is_explained = site.is_settling
                || !is_passive(evidence) && site.other.iter().any(|it| it.failure.is_some())
                || site.findings.iter().any(|it| it.code == Code::SiteNotReady);
            let found = Finding::new(
                Code::SiteLagUnknown,
                "",
                format!("{cause}{}", time("unknown since", *since)),
                "check that the passive site's standby leader can open a replication connection to the \
                 active site's primary; until then, a promotion may lose any amount of data",
            );
            (!is_explained).then_some(found)
        }
    }
}

/// With an `rpo`, the objective `rpo-archive` reports this instead.
fn stalled_replay(evidence: &Evidence, age_ms: u64) -> Option<Finding> {
    let mut objectives = evidence.objectives.iter();
    let has_rpo = objectives.any(|it| it.name == "rpo-archive" && it.limit_ms.is_some());
    (age_ms > MAX_WARM_LAG_MS && !has_rpo).then(|| {
        Finding::new(
            Code::SiteReplayStalled,
            "",
            format!("the last replayed commit is {} min old", age_ms / 60_000),
            "check that the active site archives WAL and that this site can read its repository",
        )
    })
}

fn time(label: &str, unix_ms: Option<u64>) -> String {
    unix_ms.map_or_else(String::new, |at| format!("; {label} {}", timestamp(at)))
}

/// Whether nothing of the active site answers. A warm site has only the age of the archive to go by.
fn is_source_lost(evidence: &Evidence, problems: &[Finding]) -> bool {
    let site = &evidence.site;
    let is_cut_off = problems.iter().any(|found| match found.code {
        Code::SiteLagUnknown | Code::SiteReplayStalled => true,
        Code::ObjectiveBreached => matches!(site.lag, Some(SiteLag::AtMost(_))),
        _ => false,
    });
    let is_silent = site.other.iter().all(|other| other.failure.is_some());
    // Only a running standby leader probes the source.
    let has_leader = evidence.standby_leader().is_some_and(|it| it.state.is_up());
    site.change.is_none() && evidence.has_quorum && has_leader && is_cut_off && is_silent
}

fn source_lost(evidence: &Evidence) -> Finding {
    let name = evidence.site.other.as_ref().map(|it| it.name.as_str());
    let name = name.unwrap_or("the active site");
    let databases = evidence.members.iter().filter(|member| !member.is_witness);
    let (up, down): (Vec<_>, Vec<_>) = databases.partition(|member| member.state.is_up());
    let mut command = "clusterctl handoff database".to_owned();
    if !down.is_empty() && !up.is_empty() {
        let names: Vec<&str> = up.iter().map(|member| member.name.as_str()).collect();
        command += &format!(" --members {}", names.join(","));
    }
    Finding::new(
        Code::ActiveSiteLost,
        "",
        format!("no primary of {name} answers, and this site cannot tell that from a broken link"),
        format!(
            "check {name} first. Only if it is lost: power it off or block its clients with a \
             firewall rule that outlasts the outage (unreachable is not fenced), \
             then run `{command}` here"
        ),
    )
}
