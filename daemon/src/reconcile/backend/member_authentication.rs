//! The leader's proposals about what members require of each other: replay protection, the feature
//! version, and the key of the paired site.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::change::command::SecurityCommand;
use cluster_core::change::command::security::peers::PeersCommand;
use cluster_core::change::feature;
use cluster_core::model::site::Pairing;
use tokio::sync::watch;

use super::Backend;
use crate::sys::timers;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Backend {
    /// Requires replay protection as soon as every member supports it, and then returns.
    pub async fn require_replay_protection(self: Arc<Self>, mut shutdown: watch::Receiver<bool>) {
        let mut has_proposed = false;
        loop {
            tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                () = timers::sleep(CHECK_INTERVAL) => {}
            }
            let state = Arc::clone(&self.store.state().state);
            if state.security.peers.requires_replay_protection {
                // A proposal may take effect even though it timed out.
                if has_proposed {
                    tracing::info!("calls between members now require replay protection");
                }
                return;
            }
            if state.identity.is_none() || !self.is_ready_leader() {
                continue;
            }
            let reports = self.reports.with_ages();
            // The report of a replaced host says nothing about its successor.
            let is_supported = state.members.iter().all(|(name, member)| {
                let has_reported = reports.get(name).is_some_and(|received| {
                    received.report.node == member.node
                        && received.report.health.feature_version >= Some(feature::SECURITY)
                });
                member.joining.is_none() && (has_reported || !state.security.is_empty())
            });
            if is_supported {
                let nodes = state.members.values().map(|member| member.node).collect();
                let command = PeersCommand::RequireReplayProtection { nodes };
                has_proposed = true;
                self.try_propose(command).await;
            }
        }
    }

    /// Records this build's feature version as soon as every member reports it, and then returns.
    pub async fn record_feature_version(self: Arc<Self>, mut shutdown: watch::Receiver<bool>) {
        let version = feature::FEATURE_VERSION;
        loop {
            tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                () = timers::sleep(CHECK_INTERVAL) => {}
            }
            let state = Arc::clone(&self.store.state().state);
            if state.security.peers.feature_version >= Some(version) {
                return;
            }
            let reports = self.reports.with_ages();
            let is_supported = state.members.iter().all(|(name, member)| {
                member.joining.is_none()
                    && reports.get(name).is_some_and(|seen| {
                        seen.report.node == member.node
                            && seen.report.health.feature_version >= Some(version)
                    })
            });
            if is_supported && state.identity.is_some() && self.is_ready_leader() {
                let nodes = state.members.values().map(|member| member.node).collect();
                self.try_propose(PeersCommand::RecordFeatureVersion { version, nodes })
                    .await;
            }
        }
    }

    /// Stores the key that the paired site has announced after a rotation of its cluster secret.
    pub(super) async fn follow_site_key(&self, pairing: &Pairing, key: String) {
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
