//! The read-only web UI at `/ui` and its data at `/ui/state`, served by every member from its local
//! status.
//!
//! A caller without a role gets only the open part of the status. The rest omits parameter values,
//! the repository's location and command output.

mod failovers;

use std::time::Duration;

use cluster_core::base::timestamp::timestamp_iso;
use cluster_core::features::backups::state::job::JobKind;
use cluster_host::clock::millis;
use cluster_proto::json::non_empty;
use cluster_proto::v1;
use serde_json::{Value, json};

use super::{cluster, explain, open_part, summary};
use crate::api::options::VERSION;
use crate::features::endpoint::dsn::DsnRole;
use crate::features::history::events;
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::{FailoverForecast, LocalStatus};

/// Number of recent events in `/ui/state`.
const EVENT_COUNT: usize = 60;

/// Number of recent failovers and switchovers in `/ui/state`.
const FAILOVER_COUNT: usize = 20;

/// The reason code when a failover candidate would be promoted.
const CHOSEN: &str = "chosen";

/// Placeholder for the per-response CSP nonce, without which the browser ignores a script or style.
const NONCE: &str = "{nonce}";

/// The self-contained page. It fetches only `/ui/state`.
const PAGE: &str = concat!(
    include_str!("head.html"),
    "<style nonce=\"{nonce}\">\n",
    include_str!("page.css"),
    "</style>\n",
    include_str!("body.html"),
    "<script nonce=\"{nonce}\">\n",
    include_str!("page.js"),
    "</script>\n</body>\n</html>\n",
);

/// Returns the page and its `Content-Security-Policy` header value.
pub fn page() -> (String, String) {
    let nonce = format!("{:032x}", rand::random::<u128>());
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; \
         connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'"
    );
    (PAGE.replace(NONCE, &nonce), policy)
}

/// Builds `/ui/state`: the verdict and the members, and without a `restriction` also the details.
pub fn state(
    local_status: &LocalStatus,
    lease: &dyn LeaseView,
    forecast: &dyn FailoverForecast,
    wall: Duration,
    restriction: Option<String>,
) -> Value {
    let mut status = cluster::build(local_status, lease, forecast);
    let has_role = restriction.is_none();
    let mut state = match restriction {
        None => details(local_status, &status, forecast),
        Some(why) => {
            status = open_part::of(status, why);
            json!({ "durability": { "mode": status.mode } })
        }
    };
    let members = status.members.iter().map(|it| member(&status, it));
    for (key, value) in [
        ("has_role", json!(has_role)),
        ("summary", summary::json(&status)),
        ("cluster", json!(status.cluster)),
        ("answered_by", json!(status.answered_by)),
        ("version", json!(VERSION)),
        ("time", json!(timestamp_iso(millis(wall)))),
        ("at_unix_ms", json!(millis(wall))),
        (
            "old_because",
            json!(stale_reason(local_status, &status, lease.now())),
        ),
        ("epoch", json!(status.epoch)),
        ("primary", json!(non_empty(&status.primary))),
        ("members", members.collect()),
        ("connect", connection_strings(local_status, lease.now())),
        (
            "voters",
            json!({
                "up": status.voters_up,
                "total": status.voters_total,
                "tolerance": status.failure_tolerance,
                "leader": non_empty(&status.raft_leader),
            }),
        ),
    ] {
        state[key] = value;
    }
    state
}

/// What applications connect to, as in `GET /dsn`, which needs no role either.
fn connection_strings(
    local_status: &LocalStatus,
    now: cluster_core::base::lease::BootTime,
) -> Value {
    let string = |role: DsnRole| role.dsn(local_status, now).map(|dsn| dsn.libpq());
    let read_address = DsnRole::Replica.own_address(&local_status.state);
    json!({
        "primary": string(DsnRole::Any),
        "pooled": string(DsnRole::Endpoint),
        "read": read_address.and_then(|_| string(DsnRole::Replica)),
    })
}

/// The operations, the backups, the predicted failover and the recent history.
fn details(
    local_status: &LocalStatus,
    cluster_status: &v1::Status,
    forecast: &dyn FailoverForecast,
) -> Value {
    let open = |request: &&v1::Request| request.is_open();
    let prediction = forecast.explain(local_status);
    let can_fail_over = prediction.first().is_some_and(|(code, _)| code == CHOSEN);
    let mut eligible = cluster_status
        .candidates
        .iter()
        .filter(|candidate| candidate.is_eligible);
    let successor = eligible.next().filter(|_| can_fail_over);
    let events = events::newest(&local_status.state, EVENT_COUNT);
    let failovers = failovers::newest(&local_status.state, FAILOVER_COUNT);
    json!({
        "failovers": failovers,
        "reign": cluster_status.reign.as_ref().map(|epoch_state| json!({
            "holder": epoch_state.holder,
            "phase": epoch_state.phase,
            "timeline": epoch_state.timeline,
            "is_activated": epoch_state.is_activated,
            "ended_because": epoch_state.ended_because,
        })),
        "lease": json!({
            "left_ms": cluster_status.lease_left_ms,
            "length_ms": cluster_status.lease_ms,
            "fence_in_ms": cluster_status.fence_in_ms,
        }),
        "pause": cluster_status.pause.as_ref().map(|pause| json!({
            "by": pause.by,
            "time": timestamp_iso(pause.at_unix_ms),
        })),
        "maintenance": cluster_status.maintenance.iter().map(|maintenance| json!({
            "member": maintenance.member,
            "until": timestamp_iso(maintenance.until_unix_ms),
            "by": maintenance.by,
        })).collect::<Vec<_>>(),
        "schedules": cluster_status.schedules.iter().map(|schedule| json!({
            "text": schedule.text, "due": schedule.due, "by": schedule.by,
        })).collect::<Vec<_>>(),
        "durability": durability(cluster_status),
        "blocked": cluster_status.blocked.as_ref().map(|blocked| json!({
            "missing": blocked.missing.iter().map(|missing| &missing.member).collect::<Vec<_>>(),
            "at_risk": blocked.at_risk,
        })),
        "archive": archive(cluster_status),
        "jobs": cluster_status.jobs.iter().map(job).collect::<Vec<_>>(),
        "backups": backups(cluster_status),
        "archive_audit": archive_audit(local_status),
        "successor": successor.map(|candidate| &candidate.member),
        "if_primary_died": prediction
            .iter()
            .map(|(code, text)| json!({ "code": code, "text": text }))
            .collect::<Vec<_>>(),
        "decisions": cluster_status.verdicts,
        "requests": cluster_status.requests.iter().filter(open).map(|request| json!({
            "id": request.id, "by": request.by, "to": non_empty(&request.to), "text": request.text,
        })).collect::<Vec<_>>(),
        "events": events.iter().map(events::json).collect::<Vec<_>>(),
    })
}

/// Explains why this member's view may be stale, or returns `None` while it is in contact with the
/// cluster.
fn stale_reason(
    local_status: &LocalStatus,
    cluster_status: &v1::Status,
    now: cluster_core::base::lease::BootTime,
) -> Option<String> {
    let me = &local_status.me;
    if local_status.state.identity.is_none() {
        return Some(format!("{me} is waiting for the cluster to form"));
    }
    let limit = local_status.times.lease;
    let since_contact = now.since(local_status.merged_at);
    if since_contact > limit {
        let seconds = since_contact.as_secs();
        return Some(format!(
            "{me} has had no contact with the cluster for {seconds} s"
        ));
    }
    let quorum_age = local_status.raft.quorum_age.filter(|age| *age > limit);
    if let Some(age) = quorum_age {
        let seconds = age.as_secs();
        return Some(format!(
            "{me} is the Raft leader but has had no contact with a majority for {seconds} s"
        ));
    }
    if !cluster_status.has_quorum() {
        return Some(format!(
            "{me} can reach only {} of {} voters, which is not a majority",
            cluster_status.voters_up, cluster_status.voters_total
        ));
    }
    None
}

fn durability(cluster_status: &v1::Status) -> Value {
    let confirming = cluster_status.confirming();
    json!({
        "mode": cluster_status.mode,
        "wanted_k": confirming.wanted_k,
        "rule": confirming.in_force.as_ref().map(|quorum| json!({
            "id": quorum.id, "k": quorum.k, "members": quorum.members,
        })),
        "is_proven": confirming.is_proven,
        "proposed": confirming.proposed,
        "confirming": confirming.members,
        "writes_wait": confirming.writes_wait,
        "survivable_standbys": confirming.survivable_standbys,
        "survivable_with_primary": confirming.survivable_with_primary,
        "losses": [
            confirming.survivable_standbys_text,
            confirming.survivable_with_primary_text,
        ],
    })
}

/// Returns the state of the member that archives WAL. Error messages are shown only by `clusterctl
/// status`.
fn archive(cluster_status: &v1::Status) -> Option<Value> {
    let archive = cluster_status
        .members
        .iter()
        .find_map(|member_status| member_status.archive.as_ref())?;
    Some(json!({
        "recoverable_unix_ms": archive.recoverable_unix_ms,
        "waiting": archive.waiting,
        "failing_since_unix_ms": archive.failing_since_unix_ms,
    }))
}

/// Returns the schedule, the latest scheduled backup, and the number that the last audit found.
fn backups(cluster_status: &v1::Status) -> Value {
    let scheduled = cluster_status.backups.as_ref();
    let latest = scheduled.and_then(|it| it.newest_stored.as_ref());
    let audit = cluster_status.audit.as_ref();
    json!({
        "count": audit.filter(|it| it.found_unix_ms.is_some()).map(|it| it.backups),
        "schedule": scheduled.and_then(|it| non_empty(&it.schedule)),
        "next_unix_ms": scheduled.and_then(|it| it.next_unix_ms),
        "latest": latest.map(|run| json!({
            "member": run.member, "ended_unix_ms": run.ended_unix_ms, "bytes": run.bytes,
        })),
    })
}

/// Omits the error and the location of a copy.
fn job(job: &v1::Job) -> Value {
    json!({
        "kind": job.kind,
        "target": non_empty(&job.target).filter(|_| job.kind != JobKind::Copy.as_str()),
        "state": job.state,
        "last_success_unix_ms": job.last_success_unix_ms,
    })
}

/// Returns the findings of the last completed archive audit, which determine the start of the
/// recoverable time range.
fn archive_audit(local_status: &LocalStatus) -> Option<Value> {
    let (_, audit) = local_status.audit()?;
    let findings = audit.found?;
    Some(json!({
        "at_unix_ms": findings.at_unix_ms,
        "first_recoverable_unix_ms": findings.first.map(|(_, unix_ms)| unix_ms),
        "missing_segments": findings.missing,
    }))
}

fn member(cluster_status: &v1::Status, member_status: &v1::MemberStatus) -> Value {
    let lsn = |at: Option<u64>| at.map(|at| cluster_core::Lsn(at).to_string());
    let has_role = cluster_status.restriction.is_none();
    json!({
        "name": member_status.name,
        "role": explain::role_name(member_status.role()),
        "state": member_status.state,
        "is_heard": cluster_status.is_reachable(&member_status.name),
        "report_age_ms": member_status.report_age_ms,
        "timeline": member_status.timeline,
        "lsn": lsn(member_status.receive_lsn.max(member_status.replay_lsn)),
        "receive_lag_bytes": member_status.receive_lag_bytes,
        "replay_lag_bytes": member_status.replay_lag_bytes,
        "replay_delay_ms": member_status.replay_delay_ms,
        "is_raft_leader": member_status.is_raft_leader,
        "is_voter": member_status.is_voter,
        "confirms": has_role.then_some(member_status.confirms),
        "busy": member_status.busy,
        "address": non_empty(&member_status.addresses().postgres),
        "free_bytes": member_status.free_bytes,
        "version": member_status.version,
        "server_version": member_status.server_version,
        "why": has_role.then(|| explain::member(cluster_status, member_status)),
    })
}
