//! What a passive site should do when it has lost its source, and what a promoted one still lacks.

use cluster_core::base::finding::{Code, Finding};
use cluster_core::features::sites::state::HandoffStep;
use cluster_proto::v1;

use crate::features::sites::status::{PASSIVE, UNREACHABLE};
use crate::features::status::topology::has_quorum;

pub(crate) fn collect(status: &v1::Status, findings: &mut Vec<Finding>) {
    let Some(site) = &status.site else {
        return;
    };
    if is_source_lost(status, site, findings) {
        findings.insert(0, source_lost(status, site));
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

/// Whether nothing of the active site answers. A warm site has only the age of the archive to go by.
fn is_source_lost(status: &v1::Status, site: &v1::SiteStatus, problems: &[Finding]) -> bool {
    let is_warm = site
        .lag
        .as_ref()
        .is_some_and(|lag| lag.at_most_ms.is_some());
    let is_cut_off = problems.iter().any(|found| match found.code {
        Code::SiteLagUnknown | Code::SiteReplayStalled => true,
        Code::ObjectiveBreached => is_warm,
        _ => false,
    });
    let is_silent = site.other.iter().all(|other| other.contact == UNREACHABLE);
    // Only a running standby leader probes the source.
    let has_leader = status.standby_leader().is_some_and(is_running);
    site.role == PASSIVE
        && site.change.is_none()
        && has_quorum(status)
        && has_leader
        && is_cut_off
        && is_silent
}

fn is_running(member: &v1::MemberStatus) -> bool {
    ["running", "streaming", "in archive recovery"].contains(&member.state.as_str())
}

fn source_lost(status: &v1::Status, site: &v1::SiteStatus) -> Finding {
    let name = site.other.as_ref().map(|other| other.cluster.as_str());
    let name = name.unwrap_or("the active site");
    let databases = status.members.iter();
    let databases = databases.filter(|member| member.role() != v1::Role::Witness);
    let (up, down): (Vec<_>, Vec<_>) = databases.partition(|member| is_running(member));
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
