//! Compares the recovery objectives (RPO, RTO) with the measured values known to this member.

use std::time::Duration;

use cluster_core::model::backup::objectives;
use cluster_core::model::backup::objectives::Objective;
use cluster_core::model::cluster::lease::BootTime;
use cluster_proto::v1;

use super::topology;
use crate::peer::wire;
use crate::status::model::LocalStatus;

/// Evaluates all objectives. `wall` is this host's time since the Unix epoch.
pub fn evaluate(local_status: &LocalStatus, now: BootTime, wall: Duration) -> Vec<Objective> {
    let members = topology::members(local_status, now);
    let primary = topology::writable_primary(local_status, &members);
    let archive = primary.and_then(|facts| facts.report?.health.archive.as_ref());
    let recoverable = archive.and_then(|archive| archive.recoverable_unix_ms);
    objectives::objectives(&local_status.state, recoverable, wire::millis(wall))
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
