//! The leader's proposals about what members require of each other: replay protection, the feature
//! version, and the key of the paired site.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::cluster::feature_version::{FEATURE_VERSION, OLDEST};
use cluster_core::features::security::commands::SecurityCommand;
use cluster_core::features::security::commands::peers::PeersCommand;
use cluster_core::features::sites::state::Pairing;
use tokio::sync::watch;

use crate::reconcile::backend::Backend;
use crate::sys::timers;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Backend {
    /// Records what every member supports, and returns once that is all that this build does.
    ///
    /// The oldest supported version is recorded without waiting for reports. An older member cannot
    /// decode that entry, so it stops and can never lead.
    pub async fn record_feature_version(self: Arc<Self>, mut shutdown: watch::Receiver<bool>) {
        loop {
            tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                () = timers::sleep(CHECK_INTERVAL) => {}
            }
            let state = Arc::clone(&self.store.state().state);
            let recorded = &state.security.peers;
            if recorded.requires_replay_protection
                && recorded.feature_version >= Some(FEATURE_VERSION)
            {
                tracing::info!("every member supports feature version {FEATURE_VERSION}");
                return;
            }
            let is_joining = state.members.values().any(|it| it.joining.is_some());
            if state.identity.is_none() || is_joining || !self.is_ready_leader() {
                continue;
            }
            let reports = self.reports.with_ages();
            // The report of a replaced host says nothing about its successor.
            let is_supported = state.members.iter().all(|(name, member)| {
                reports.get(name).is_some_and(|seen| {
                    seen.report.node == member.node
                        && seen.report.health.membership.feature_version >= Some(FEATURE_VERSION)
                })
            });
            let version = if is_supported {
                FEATURE_VERSION
            } else {
                OLDEST
            };
            let nodes: BTreeSet<_> = state.members.values().map(|member| member.node).collect();
            if recorded.feature_version < Some(version) {
                let nodes = nodes.clone();
                self.try_propose(PeersCommand::RecordFeatureVersion { version, nodes })
                    .await;
            }
            // It also makes the members remember who was removed.
            if !recorded.requires_replay_protection {
                self.try_propose(PeersCommand::RequireReplayProtection { nodes })
                    .await;
            }
        }
    }

    /// Stores the key that the paired site has announced after a rotation of its cluster secret.
    pub(crate) async fn follow_site_key(&self, pairing: &Pairing, key: String) {
        // A changed pairing discards the latest report, which a change of roles depends on.
        if !self.is_ready_leader() || self.is_any_site_changing_role() {
            return;
        }
        let command = PeersCommand::ReplaceSiteKey {
            old: pairing.other_key.clone(),
            new: key,
        };
        self.try_propose(command).await;
    }

    /// The caller tries again on its next iteration.
    async fn try_propose(&self, command: PeersCommand) {
        let proposal = self.propose_here(SecurityCommand::Peers(command).into());
        if let Err(error) = Box::pin(proposal).await {
            tracing::debug!(%error, "could not update the authentication of members or sites");
        }
    }
}
