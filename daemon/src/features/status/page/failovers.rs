//! The changes of primary, as the page shows them.

use cluster_core::base::text::shortened;
use cluster_core::features::settings::secrets::mask_message;
use cluster_core::{ChangeKind, ClusterState, MemberName, PrimaryChange};
use serde_json::{Value, json};

/// Returns the last `count` changes, oldest first.
pub(super) fn newest(state: &ClusterState, count: usize) -> Vec<Value> {
    let mut changes = state.primary_changes();
    changes.retain(|change| change.kind != ChangeKind::Bootstrap);
    let older = changes.len().saturating_sub(count);
    changes.iter().skip(older).map(row).collect()
}

fn row(change: &PrimaryChange) -> Value {
    let public = |text: &str| shortened(&mask_message(text));
    json!({
        "kind": change.kind.to_string(),
        "outcome": change.progress.to_string(),
        "cause": public(&change.cause.to_string()),
        "message": public(change.why()),
        "title": change.title(),
        "from": change.from.as_ref().map_or("", MemberName::as_str),
        "to": change.to,
        "drill": change.drill,
        "at_unix_ms": change.began_unix_ms,
        "duration_ms": change.outage.ms(),
        "outage": change.outage,
        "loss": change.loss,
        "resets_unlogged": change.resets_unlogged,
        "note": (!change.notes.is_empty()).then(|| public(&change.notes.join("; "))),
    })
}
