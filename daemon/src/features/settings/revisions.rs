//! The settings revisions in a `GetSettings` reply.

use cluster_proto::v1;
use prost::Message as _;

/// Leaves room for the current settings within the 4 MiB that a gRPC client accepts.
const MAX_REVISIONS_BYTES: usize = 3 * 1024 * 1024;

/// Returns the newest of `all` that fit in a reply. Both are ordered oldest first.
pub fn fitting(
    all: impl DoubleEndedIterator<Item = v1::SettingsRevision>,
) -> Vec<v1::SettingsRevision> {
    let mut bytes = 0;
    let newest = all.rev();
    let mut revisions: Vec<v1::SettingsRevision> = newest
        .take_while(|revision| {
            bytes += revision.encoded_len();
            bytes <= MAX_REVISIONS_BYTES
        })
        .collect();
    revisions.reverse();
    revisions
}

#[cfg(test)]
mod tests {
    use cluster_core::features::history::entry::{HISTORY_KEPT, HistoryEntry};
    use cluster_core::features::settings::revision::SettingsRevision;
    use cluster_core::{ClusterState, Settings};

    use super::*;
    use crate::peer::wire;

    #[test]
    fn replies_stay_readable_with_the_long_texts_of_an_earlier_version() {
        let long = "x".repeat(1_000_000);
        let revision = |revision| SettingsRevision {
            revision,
            at_unix_ms: 0,
            by: long.clone(),
            changes: vec![long.clone()],
            settings: Settings::default(),
        };
        let state = ClusterState {
            settings_log: (1..=5).map(revision).collect(),
            ..ClusterState::default()
        };
        let all = state.settings_log.iter().map(wire::settings_revision);
        let kept: Vec<u64> = fitting(all).iter().map(|kept| kept.revision).collect();
        assert_eq!(kept, [3, 4, 5]);

        let entry = wire::history(
            &HistoryEntry {
                index: 1,
                at_unix_ms: 0,
                epoch: state.epoch(),
                what: cluster_core::EventKind::Paused,
                member: None,
                timeline: None,
                lsn: None,
                reason: long,
                by: None,
                outage_ms: None,
                detail: None,
            },
            &[],
        );
        assert!(entry.encoded_len() * HISTORY_KEPT < MAX_REVISIONS_BYTES);
    }
}
