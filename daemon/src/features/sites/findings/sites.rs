//! Problems of a standby cluster's link, of the paired site, and of changes of the site's role.

use cluster_core::base::finding::{Code, Finding};
use cluster_proto::v1;

use crate::features::sites::status::{PASSIVE, UNREACHABLE};
use crate::sys::timestamp::timestamp;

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
pub(crate) fn wait(status: &v1::Status) -> Option<Finding> {
    let line = status.verdicts.first()?;
    let (code, cause, remedy) = *WAITS.iter().find(|wait| wait.0.name() == line.code)?;
    Some(Finding::new(code, "", cause, remedy))
}

pub(crate) fn collect(status: &v1::Status, findings: &mut Vec<Finding>) {
    let Some(site) = &status.site else {
        return;
    };
    for found in &site.findings {
        findings.push(
            Finding::reported(&found.code, "", &found.cause, &found.remedy).titled(&found.summary),
        );
    }
    let is_passive = site.role == PASSIVE;
    if is_passive {
        findings.extend(wait(status));
    }
    let lost = site.other.as_ref();
    let lost = lost.filter(|other| other.contact == UNREACHABLE);
    if let Some(other) = lost {
        findings.push(
            Finding::new(
                Code::SiteUnreachable,
                "",
                format!(
                    "{}{}",
                    other.error(),
                    time("last report", other.reported_unix_ms)
                ),
                other.remedy(),
            )
            .titled(format!("The paired site {} is unreachable", other.cluster)),
        );
    } else if site.other.is_some()
        && let Some(link) = status
            .checks
            .iter()
            .find(|it| it.name == Code::SiteLink.name() && it.member != status.answered_by)
    {
        findings.push(Finding::new(
            Code::SiteUnreachable,
            &link.member,
            &link.message,
            &link.remedy,
        ));
    }
    let replayed_age_ms = site.lag.as_ref().and_then(|lag| lag.at_most_ms);
    findings.extend(replayed_age_ms.and_then(|ms| stalled_replay(status, ms)));
    // An active site learns the lag only from the other's report.
    if let Some(lag) = site.lag.as_ref().filter(|lag| lag.bytes.is_none())
        && replayed_age_ms.is_none()
        && (is_passive || lost.is_none())
        && !site.is_settling
        && site
            .findings
            .iter()
            .all(|it| it.code != Code::SiteNotReady.name())
    {
        let since = time("unknown since", lag.unknown_since_unix_ms);
        findings.push(Finding::new(
            Code::SiteLagUnknown,
            "",
            format!("{}{since}", lag.unknown_cause()),
            "check that the passive site's standby leader can open a replication connection to the \
             active site's primary; until then, a promotion may lose any amount of data",
        ));
    }
    for copy in &site.diverged_copies {
        findings.push(Finding::new(
            Code::SiteDivergedCopy,
            &copy.member,
            format!("{} may have commits that the active site lacks", copy.path),
            "recover what you need from it, then run `clusterctl site discard`",
        ));
    }
}

/// With an `rpo`, the objective `rpo-archive` reports this instead.
fn stalled_replay(status: &v1::Status, age_ms: u64) -> Option<Finding> {
    let mut objectives = status.objectives.iter();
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
