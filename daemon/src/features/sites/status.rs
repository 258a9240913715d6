//! The status of this cluster as one of two sites, for gRPC, HTTP and the metrics.

use cluster_core::base::lease::BootTime;
use cluster_core::features::sites::leader::remote_probe;
use cluster_core::features::sites::state::{
    Contact, HandoffStep, Lag, Pairing, RemoteProbe, SiteState,
};
use cluster_core::{ClusterState, ClusterView, MemberReport, PostgresStatus};
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use serde_json::{Value, json};

use super::other_site::OtherSite;
use super::pair_status::findings;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::timestamp::timestamp_iso;

/// The role of a standby cluster.
pub const PASSIVE: &str = "passive";
/// The contact with a site that has a recent report.
pub const REACHABLE: &str = "reachable";
/// The contact with a site that does not answer.
pub const UNREACHABLE: &str = "unreachable";

/// Builds the current status.
pub fn build(local_status: &LocalStatus, now: BootTime) -> v1::SiteStatus {
    let state = &local_status.state;
    let (site, polls) = (&state.site, local_status.other_site.of(state));
    let is_passive = state.settings.standby_cluster.is_some();
    let pairing = site.pairing.as_ref();
    let failure = |step| Some(state.current_handoff()?.failure(step)?.to_owned());
    local_status.with_view(now, |view| v1::SiteStatus {
        role: role(is_passive),
        term: pairing.map(|_| site.term.number),
        other: pairing.map(|pairing| paired_site(pairing, view.site.contact, polls)),
        lag: if is_passive {
            Some(own_lag(view))
        } else {
            pairing.map(|_| other_lag(view.site.contact, polls))
        },
        change: change(site),
        diverged_copies: diverged_copies(view),
        is_unprotected: !is_passive && site.is_unprotected(),
        protection_error: failure(HandoffStep::Protection),
        migration_error: failure(HandoffStep::Migration),
        findings: findings(view, polls),
        is_settling: !is_passive && polls.is_some_and(OtherSite::is_settling),
    })
}

fn role(is_passive: bool) -> String {
    let role = if is_passive { PASSIVE } else { "active" };
    role.to_owned()
}

fn paired_site(pairing: &Pairing, contact: Contact, polls: Option<&OtherSite>) -> v1::PairedSite {
    let last = polls.and_then(|polls| polls.last.as_ref());
    let report = last.map(|last| &last.report);
    let error = polls.and_then(|polls| polls.error.as_ref());
    let error = error.filter(|_| contact == Contact::Unreachable);
    let contact = match contact {
        Contact::Report(_) => REACHABLE,
        Contact::Unreachable => UNREACHABLE,
        Contact::Unknown => "unknown",
    };
    v1::PairedSite {
        cluster: pairing.other_name.to_string(),
        contact: contact.to_owned(),
        error: error.map(ToString::to_string),
        remedy: error.map(|error| error.remedy().to_owned()),
        reported_unix_ms: last.map(|last| last.at_unix_ms),
        role: report.map(|report| role(report.is_passive)),
        term: report.map(|report| report.term.number),
        primary: report.and_then(|report| Some(report.primary.as_ref()?.to_string())),
        obstacle: report
            .filter(|report| report.is_passive)
            .and_then(|report| report.obstacle.clone()),
    }
}

fn known(lag: Lag) -> v1::SiteLag {
    v1::SiteLag {
        bytes: Some(lag.bytes),
        ms: Some(lag.ms),
        ..v1::SiteLag::default()
    }
}

fn unknown(since_unix_ms: Option<u64>, cause: &str) -> v1::SiteLag {
    v1::SiteLag {
        unknown_since_unix_ms: since_unix_ms,
        unknown_cause: Some(cause.to_owned()),
        ..v1::SiteLag::default()
    }
}

/// A passive site's lag, as measured by its standby leader.
fn own_lag(view: &ClusterView) -> v1::SiteLag {
    match remote_probe(view) {
        Some(RemoteProbe { lag: Some(lag), .. }) => known(*lag),
        Some(probe) => archive_lag(view)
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
fn archive_lag(view: &ClusterView) -> Option<v1::SiteLag> {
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
    Some(v1::SiteLag {
        at_most_ms: Some(now_unix_ms().saturating_sub(commit)),
        ..v1::SiteLag::default()
    })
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
fn other_lag(contact: Contact, polls: Option<&OtherSite>) -> v1::SiteLag {
    let since = polls.and_then(|polls| polls.lag_known_unix_ms);
    match contact {
        Contact::Report(report) => match report.lag {
            Some(lag) => known(lag),
            None if report.is_passive => unknown(since, "the other site cannot measure it"),
            None => unknown(since, "the other site is not a standby cluster"),
        },
        Contact::Unreachable => unknown(since, "the other site is unreachable"),
        Contact::Unknown => unknown(since, "the other site has not answered yet"),
    }
}

fn change(site: &SiteState) -> Option<v1::SiteChange> {
    let of = |kind: &str, stage, by: Option<&String>| v1::SiteChange {
        kind: kind.to_owned(),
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

/// Includes members that are down, whose copies still exist.
fn diverged_copies(view: &ClusterView) -> Vec<v1::SiteDivergedCopy> {
    let mut all = Vec::new();
    for (name, _) in view.state.databases() {
        let seen = view.reports.get(name).into_iter();
        let copies = seen.flat_map(|seen| &seen.report.health.sites.diverged_copies);
        all.extend(copies.map(|copy| v1::SiteDivergedCopy {
            member: name.to_string(),
            path: copy.path.clone(),
            at_unix_ms: copy.at_unix_ms,
        }));
    }
    all
}

/// The document of `GET /site`. That is unauthenticated, so paths and error messages are left out.
pub fn json(status: &v1::SiteStatus) -> Value {
    let other = status.other.as_ref().map(|other| {
        json!({
            "cluster": other.cluster,
            "contact": other.contact,
            "reported_at": other.reported_unix_ms.map(timestamp_iso),
            "role": other.role,
            "term": other.term,
            "primary": other.primary,
        })
    });
    let lag = status.lag.as_ref().map(|lag| {
        json!({
            "bytes": lag.bytes,
            "ms": lag.ms,
            "at_most_ms": lag.at_most_ms,
            "unknown_since": lag.unknown_since_unix_ms.map(timestamp_iso),
        })
    });
    let change = status.change.as_ref();
    let change = change.map(|change| json!({ "kind": change.kind, "stage": change.stage }));
    let copies = status.diverged_copies.iter();
    let copies: Vec<Value> = copies
        .map(|copy| json!({ "member": copy.member, "at": timestamp_iso(copy.at_unix_ms) }))
        .collect();
    json!({
        "role": status.role,
        "term": status.term,
        "other": other,
        "lag": lag,
        "change": change,
        "diverged_copies": copies,
        "is_unprotected": status.is_unprotected,
    })
}
