//! Sends the lease thread's renewals to the leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use crate::fencing::lease::{LeaseKeeper, RenewOrder, RenewOutcome};
use crate::peer::client::Target;
use crate::peer::messages::{RenewAnswer, RenewRequest};
use crate::raft::RenewRefused;

use super::Backend;

impl Backend {
    /// Sends one renewal to the leader. The lease thread has already recorded the send time.
    async fn renew_once(&self, order: RenewOrder, limit: Duration) -> RenewOutcome {
        if self.store.role().borrow().is_leader {
            return match self
                .store
                .renew(&self.me, order.epoch, order.incarnation)
                .await
            {
                Ok(answer) => RenewOutcome::Confirmed {
                    lease: answer.lease,
                    newest_quorum: answer.newest_quorum,
                },
                Err(RenewRefused::NotGranted { why }) => {
                    tracing::warn!(epoch = %order.epoch, why, "lease renewal refused by this member as Raft leader");
                    RenewOutcome::Refused
                }
                Err(_) => RenewOutcome::Failed,
            };
        }
        let Some(leader) = self.leader().filter(|leader| leader.name != self.me) else {
            return RenewOutcome::Failed;
        };
        let request = RenewRequest {
            member: self.me.clone(),
            epoch: order.epoch,
            incarnation: order.incarnation,
            attempt: format!("{}/{}", self.daemon_start, order.attempt),
        };
        let target = Target {
            identity: &leader.identity,
            name: &leader.name,
            address: &leader.address,
        };
        match self.peers.renew(target, &request, limit).await {
            Ok(RenewAnswer::Confirmed {
                lease,
                newest_quorum,
            }) => RenewOutcome::Confirmed {
                lease,
                newest_quorum,
            },
            Ok(RenewAnswer::Refused { code, .. }) if is_final(&code) => {
                tracing::warn!(epoch = %order.epoch, code, "lease renewal refused by the Raft leader");
                RenewOutcome::Refused
            }
            Ok(RenewAnswer::Refused { .. }) => RenewOutcome::Failed,
            Err(error) => {
                tracing::debug!(%error, "no answer to a lease renewal");
                RenewOutcome::Failed
            }
        }
    }

    /// Sends each of the lease thread's renewals in its own task, until the thread stops.
    pub async fn send_renewals(
        self: Arc<Self>,
        lease: LeaseKeeper,
        mut orders: mpsc::Receiver<RenewOrder>,
        limit: watch::Receiver<Duration>,
    ) {
        while let Some(order) = orders.recv().await {
            let (backend, lease, limit) = (Arc::clone(&self), lease.clone(), *limit.borrow());
            tokio::spawn(async move {
                let outcome = backend.renew_once(order, limit).await;
                lease.answer(order.attempt, outcome);
            });
        }
    }
}

/// Whether a refusal comes from a ready, confirmed leader and means that this member does not hold
/// the lease.
fn is_final(code: &str) -> bool {
    matches!(
        code,
        "revoked" | "wrong-epoch" | "wrong-holder" | "wrong-incarnation"
    )
}
