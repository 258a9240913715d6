//! The status of this cluster as one of two sites.

use super::leader::remote_probe;
use super::pair_findings;
use super::state::{Contact, DivergedCopy, HandoffStep, Lag, RemoteProbe, SiteState};
use crate::base::check::Problem;
use crate::base::finding::Finding;
use crate::base::{ClusterName, MemberName, PostgresStatus};
use crate::cluster::report::MemberReport;
use crate::cluster::state::ClusterState;
use crate::cluster::view::ClusterView;

/// What a member remembers of its polls of the paired site.
#[derive(Clone, Debug, Default)]
pub struct Polls {
    /// Why the latest one failed, if it did.
    pub failure: Option<Problem>,
    /// When the latest report arrived, in Unix milliseconds.
    pub reported_unix_ms: Option<u64>,
    /// When a report last had a known lag, in Unix milliseconds.
    pub lag_known_unix_ms: Option<u64>,
    /// Whether the passive site has been unready for too long for a change of primary to explain it.
    pub is_unready: bool,
    /// Whether it has been unready for less than that.
    pub is_settling: bool,
}

/// This cluster as one of two sites.
#[derive(Clone, Debug, Default)]
pub struct SiteStatus {
    /// The paired site.
    pub other: Option<PairedSite>,
    /// The lag of the passive site. `None` for an active site without a pairing.
    pub lag: Option<SiteLag>,
    /// The open change of this site's role.
    pub change: Option<RoleChange>,
    /// The copies of diverged data, also on members that are down.
    pub diverged_copies: Vec<(MemberName, DivergedCopy)>,
    /// Whether no backup has been verified since this site was promoted.
    pub is_unprotected: bool,
    /// Why the first backup after the promotion failed.
    pub protection_error: Option<String>,
    /// Why the migration after the promotion failed.
    pub migration_error: Option<String>,
    /// What the exchange with the paired site has found.
    pub findings: Vec<Finding>,
    /// Whether a change of primary may still explain that the passive site is unready.
    pub is_settling: bool,
}

/// The paired site.
#[derive(Clone, Debug)]
pub struct PairedSite {
    /// The name of its cluster.
    pub name: ClusterName,
    /// Why it is unreachable, if it is.
    pub failure: Option<Problem>,
    /// When its latest report arrived, in Unix milliseconds.
    pub reported_unix_ms: Option<u64>,
}

/// How far the passive site is behind.
#[derive(Clone, Debug)]
pub enum SiteLag {
    /// It streams, and has measured its lag.
    Known(Lag),
    /// It replays the archive, and its last commit is this many milliseconds old.
    AtMost(u64),
    /// Since when the lag is unknown, in Unix milliseconds, and why.
    Unknown(Option<u64>, String),
}

/// An open change of a site's role.
#[derive(Clone, Debug)]
pub struct RoleChange {
    /// `switchover`, `demotion`, `handoff` or `promotion`.
    pub kind: &'static str,
    /// Its stage or its next step.
    pub stage: Option<String>,
    /// The actor.
    pub by: Option<String>,
}

impl SiteStatus {
    /// The status at `now_unix_ms`.
    pub fn of(view: &ClusterView, polls: &Polls, now_unix_ms: u64) -> SiteStatus {
        let (state, contact) = (view.state, view.site.contact);
        let is_passive = state.settings.standby_cluster.is_some();
        let pairing = state.site.pairing.as_ref();
        let failure = |step| Some(state.current_handoff()?.failure(step)?.to_owned());
        SiteStatus {
            other: pairing.map(|pairing| PairedSite {
                name: pairing.other_name.clone(),
                failure: polls
                    .failure
                    .clone()
                    .filter(|_| contact == Contact::Unreachable),
                reported_unix_ms: polls.reported_unix_ms,
            }),
            lag: if is_passive {
                Some(own_lag(view, now_unix_ms))
            } else {
                pairing.map(|_| other_lag(contact, polls.lag_known_unix_ms))
            },
            change: change(&state.site),
            diverged_copies: diverged_copies(view),
            is_unprotected: !is_passive && state.site.is_unprotected(),
            protection_error: failure(HandoffStep::Protection),
            migration_error: failure(HandoffStep::Migration),
            findings: pair_findings::of(view, polls.is_unready),
            is_settling: !is_passive && polls.is_settling,
        }
    }
}

fn unknown(since_unix_ms: Option<u64>, cause: &str) -> SiteLag {
    SiteLag::Unknown(since_unix_ms, cause.to_owned())
}

/// A passive site's lag, as measured by its standby leader.
fn own_lag(view: &ClusterView, now_unix_ms: u64) -> SiteLag {
    match remote_probe(view) {
        Some(RemoteProbe { lag: Some(lag), .. }) => SiteLag::Known(*lag),
        Some(probe) => archive_lag(view, now_unix_ms)
            .unwrap_or_else(|| unknown(probe.last_contact_unix_ms, probe_failure(view, probe))),
        None => unknown(None, "no standby leader has measured it"),
    }
}

/// Whether the member leads a warm site. A pairing, a slot or an answer of the source shows that the
/// site is meant to stream, so that its use of the archive is a fault.
pub fn is_warm_leader(state: &ClusterState, report: &MemberReport) -> bool {
    let (Some(source), Some(probe), PostgresStatus::Standby(standby)) = (
        &state.settings.standby_cluster,
        &report.health.sites.remote,
        &report.postgres,
    ) else {
        return false;
    };
    let is_hot = state.site.pairing.is_some()
        || source.slot.is_some()
        || probe.server.is_some()
        || probe.last_contact_unix_ms.is_some();
    !is_hot
        && state.standby_leader.as_ref() == Some(&report.member)
        && standby.archive_silent_for_ms.is_some()
}

/// The lag of a warm site, or `None` for any other.
fn archive_lag(view: &ClusterView, now_unix_ms: u64) -> Option<SiteLag> {
    let state = view.state;
    let report = view.fresh(state.standby_leader.as_ref()?)?;
    let PostgresStatus::Standby(standby) = &report.postgres else {
        return None;
    };
    if !is_warm_leader(state, report) {
        return None;
    }
    let Some(commit) = standby.replayed_at_unix_ms else {
        return Some(unknown(
            None,
            "no commit has been replayed from the archive",
        ));
    };
    Some(SiteLag::AtMost(now_unix_ms.saturating_sub(commit)))
}

fn probe_failure<'a>(view: &ClusterView, probe: &'a RemoteProbe) -> &'a str {
    let own = view.state.system_identifier;
    match probe.server {
        None => probe.error.as_deref().unwrap_or("no server has answered"),
        Some(server) if view.state.differs_by_upgrade(server.system_identifier) => {
            "the source runs another major version"
        }
        Some(server) if own.is_some_and(|own| own != server.system_identifier) => {
            "the source has a different database (its system identifier differs)"
        }
        Some(server) if !server.is_primary => "the source has no primary",
        Some(_) => "the standby leader has no WAL position in the source's history",
    }
}

/// The paired site's lag, as it reports it.
fn other_lag(contact: Contact, since: Option<u64>) -> SiteLag {
    match contact {
        Contact::Report(report) => match report.lag {
            Some(lag) => SiteLag::Known(lag),
            None if report.is_passive => unknown(since, "the other site cannot measure it"),
            None => unknown(since, "the other site is not a standby cluster"),
        },
        Contact::Unreachable => unknown(since, "the other site is unreachable"),
        Contact::Unknown => unknown(since, "the other site has not answered yet"),
    }
}

fn change(site: &SiteState) -> Option<RoleChange> {
    let of = |kind, stage, by: Option<&String>| RoleChange {
        kind,
        stage,
        by: by.cloned(),
    };
    if let Some(demotion) = site.open_demotion() {
        let stage: &str = (&demotion.stage).into();
        let kind = if demotion.is_switchover {
            "switchover"
        } else {
            "demotion"
        };
        return Some(of(kind, Some(stage.to_owned()), Some(&demotion.by)));
    }
    if let Some(handoff) = &site.handoff
        && let Some(step) = handoff.next_step()
    {
        let kind = if handoff.is_completion() {
            "promotion"
        } else {
            "handoff"
        };
        return Some(of(kind, Some(step.to_string()), Some(&handoff.by)));
    }
    site.promotion.as_ref().map(|_| of("promotion", None, None))
}

fn diverged_copies(view: &ClusterView) -> Vec<(MemberName, DivergedCopy)> {
    let mut all = Vec::new();
    for (name, _) in view.state.databases() {
        let seen = view.reports.get(name).into_iter();
        let copies = seen.flat_map(|seen| &seen.report.health.sites.diverged_copies);
        all.extend(copies.map(|copy| (name.clone(), copy.clone())));
    }
    all
}
