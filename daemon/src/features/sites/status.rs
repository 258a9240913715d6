//! The status of this cluster as one of two sites, for gRPC, HTTP and the metrics.

use cluster_core::base::check::Problem;
use cluster_core::base::lease::BootTime;
use cluster_core::base::timestamp::timestamp_iso;
use cluster_core::features::sites::state::Contact;
use cluster_core::features::sites::status::{PairedSite, Polls, SiteLag, SiteStatus};
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use serde_json::{Value, json};

use crate::reconcile::local_status::LocalStatus;

/// The current status.
pub fn of(local_status: &LocalStatus, now: BootTime) -> SiteStatus {
    let polls = local_status.other_site.of(&local_status.state);
    let polls = polls.map_or_default(|polls| Polls {
        failure: polls.error.as_ref().map(|error| Problem {
            message: error.to_string(),
            remedy: error.remedy().to_owned(),
        }),
        reported_unix_ms: polls.last.as_ref().map(|last| last.at_unix_ms),
        lag_known_unix_ms: polls.lag_known_unix_ms,
        is_unready: polls.is_unready,
        is_settling: polls.is_settling(),
    });
    local_status.with_view(now, |view| SiteStatus::of(view, &polls, now_unix_ms()))
}

/// Converts a status to its protobuf form.
pub fn encode(local_status: &LocalStatus, now: BootTime, status: SiteStatus) -> v1::SiteStatus {
    let state = &local_status.state;
    let findings = status.findings.into_iter().map(|found| v1::SiteFinding {
        is_problem: found.is_problem(),
        code: found.name,
        summary: found.summary,
        cause: found.cause.message,
        remedy: found.cause.remedy,
    });
    let copies = status.diverged_copies.into_iter();
    let copies = copies.map(|(member, copy)| v1::SiteDivergedCopy {
        member: member.into(),
        path: copy.path,
        at_unix_ms: copy.at_unix_ms,
    });
    v1::SiteStatus {
        role: role(state.settings.standby_cluster.is_some()),
        term: status.other.as_ref().map(|_| state.site.term.number),
        other: status.other.map(|it| paired_site(local_status, now, it)),
        lag: status.lag.map(lag),
        change: status.change.map(|change| v1::SiteChange {
            kind: change.kind.to_owned(),
            stage: change.stage,
            by: change.by,
        }),
        diverged_copies: copies.collect(),
        is_unprotected: status.is_unprotected,
        protection_error: status.protection_error,
        migration_error: status.migration_error,
        findings: findings.collect(),
        is_settling: status.is_settling,
    }
}

fn role(is_passive: bool) -> String {
    let role = if is_passive { "passive" } else { "active" };
    role.to_owned()
}

fn paired_site(local_status: &LocalStatus, now: BootTime, other: PairedSite) -> v1::PairedSite {
    let (state, polls) = (&local_status.state, &local_status.other_site);
    let report = polls
        .of(state)
        .and_then(|it| Some(&it.last.as_ref()?.report));
    let contact = match polls.contact(state, now) {
        Contact::Report(_) => "reachable",
        Contact::Unreachable => "unreachable",
        Contact::Unknown => "unknown",
    };
    let (error, remedy) = other.failure.map(|it| (it.message, it.remedy)).unzip();
    v1::PairedSite {
        cluster: other.name.to_string(),
        contact: contact.to_owned(),
        error,
        remedy,
        reported_unix_ms: other.reported_unix_ms,
        role: report.map(|report| role(report.is_passive)),
        term: report.map(|report| report.term.number),
        primary: report.and_then(|report| Some(report.primary.as_ref()?.to_string())),
        obstacle: report
            .filter(|report| report.is_passive)
            .and_then(|report| report.obstacle.clone()),
    }
}

fn lag(lag: SiteLag) -> v1::SiteLag {
    let mut encoded = v1::SiteLag::default();
    match lag {
        SiteLag::Known(lag) => (encoded.bytes, encoded.ms) = (Some(lag.bytes), Some(lag.ms)),
        SiteLag::AtMost(ms) => encoded.at_most_ms = Some(ms),
        SiteLag::Unknown(since, cause) => {
            (encoded.unknown_since_unix_ms, encoded.unknown_cause) = (since, Some(cause));
        }
    }
    encoded
}

/// The document of `GET /site`. That is unauthenticated, so paths and error messages are left out.
pub fn json(local_status: &LocalStatus, now: BootTime) -> Value {
    let status = encode(local_status, now, of(local_status, now));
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
