//! Compares the recovery objectives (RPO, RTO) with the measured values known to this member.

use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::features::backups::state::job::JobKind;
use cluster_core::features::drills::objectives::{self, Objective, ObjectiveStatus};
use cluster_core::features::sites::status::SiteLag;
use cluster_core::features::status::jobs::{is_archived_at_stop, reported};
use cluster_host::clock::millis;
use cluster_proto::v1;

use crate::features::sites;
use crate::features::status::topology;
use crate::reconcile::local_status::LocalStatus;

/// Evaluates all objectives. `wall` is this host's time since the Unix epoch.
pub fn evaluate(local_status: &LocalStatus, now: BootTime, wall: Duration) -> Vec<Objective> {
    if local_status.state.settings.standby_cluster.is_some() {
        return of_passive_site(local_status, now, millis(wall));
    }
    let members = topology::members(local_status, now);
    let primary = topology::writable_primary(local_status, &members);
    let archive = primary.and_then(|facts| facts.report?.health.backups.archive.as_ref());
    let recoverable = match local_status.with_view(now, is_archived_at_stop) {
        true => Some(millis(wall)),
        false => archive.and_then(|archive| archive.recoverable_unix_ms),
    };
    let verified = local_status.with_view(now, |view| reported(view, JobKind::Verification, ""));
    objectives::objectives(
        &local_status.state,
        recoverable,
        verified.success,
        millis(wall),
    )
}

/// A passive site has no primary, so it neither archives nor runs scheduled jobs. What it would
/// lose is its lag.
fn of_passive_site(local_status: &LocalStatus, now: BootTime, now_unix_ms: u64) -> Vec<Objective> {
    let lag_ms = match sites::status::of(local_status, now).lag {
        Some(SiteLag::Known(lag)) => Some(lag.ms),
        Some(SiteLag::AtMost(ms)) => Some(ms),
        Some(SiteLag::Unknown(..)) | None => None,
    };
    let received = lag_ms.map(|ms| now_unix_ms.saturating_sub(ms));
    let mut all = objectives::objectives(&local_status.state, received, None, now_unix_ms);
    for objective in &mut all {
        let description = match objective.name {
            "rpo-archive" if lag_ms.is_some() => "lag behind the active site",
            "rpo-archive" => "the lag behind the active site is unknown",
            "backup-age" | "verification-age" => {
                (objective.limit_ms, objective.since_unix_ms) = (None, None);
                objective.verdict = ObjectiveStatus::NotSet;
                "applies only to the active site"
            }
            _ => continue,
        };
        objective.description = description.to_owned();
    }
    all
}

/// Converts objectives to their protobuf form.
pub fn encode(evaluated: Vec<Objective>) -> Vec<v1::Objective> {
    let encode_one = |objective: Objective| v1::Objective {
        name: objective.name.to_owned(),
        limit_ms: objective.limit_ms,
        measured_ms: objective.measured_ms,
        at_unix_ms: objective.at_unix_ms,
        since_unix_ms: objective.since_unix_ms,
        of: objective.description,
        verdict: objective.verdict.as_str().to_owned(),
    };
    evaluated.into_iter().map(encode_one).collect()
}
