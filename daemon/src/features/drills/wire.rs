//! Converts drills to their protobuf form.

use cluster_core::features::drills::state::{Drill, DrillOutcome};
use cluster_core::legacy::stored_text::is_cancellation;
use cluster_proto::v1;

/// Encodes a running or ended drill.
pub fn encode(drill: &Drill) -> v1::Drill {
    let (request, result) = (&drill.request, drill.result.as_ref());
    let outcome = drill.outcome().map_or("running", DrillOutcome::as_str);
    v1::Drill {
        id: drill.index,
        kind: request.kind.as_str().to_owned(),
        fault: request.fault.map(|fault| fault.as_str().to_owned()),
        member: (drill.runner.as_ref()).map(|runner| runner.member.to_string()),
        by: request.by.clone(),
        reason: request.reason.clone(),
        is_scheduled: request.due_unix_ms.is_some(),
        began_unix_ms: drill.began_unix_ms,
        ended_unix_ms: drill.ended_unix_ms,
        outcome: outcome.to_owned(),
        detail: result.map_or_else(String::new, |result| result.detail.clone()),
        rto_ms: result.and_then(|result| result.rto_ms),
        rpo_ms: result.and_then(|result| result.rpo_ms),
        rto_objective_ms: drill.rto_objective_ms,
        rpo_objective_ms: drill.rpo_objective_ms,
        caused_epoch: drill.caused_epoch.map(|epoch| epoch.0),
        timeout_ms: drill.timeout_ms,
        is_cancelled: result.is_some_and(|result| is_cancellation(&result.detail)),
    }
}
