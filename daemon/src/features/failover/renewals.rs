//! Sends the lease thread's renewals to the leader, and confirms them there.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::features::sites::leader::may_renew;
use cluster_core::features::sites::state::SiteView;
use cluster_core::{ClusterState, Epoch, Incarnation, MemberName};
use clusterd_guard::mutants::{self, Mutant};
use tokio::sync::{mpsc, watch};

use crate::features::sites::other_site::OtherSite;
use crate::fencing::host_clock::now;
use crate::fencing::lease::{LeaseKeeper, RenewOrder, RenewOutcome};
use crate::peer::client::Target;
use crate::peer::messages::{RefusalCode, RenewAnswer, RenewRequest};
use crate::raft::{LeaseRenewal, RenewRefused};
use crate::reconcile::backend::Backend;

impl Backend {
    /// What grants and renewals depend on in a paired site.
    pub(crate) fn site_view<'a>(
        &self,
        other_site: &'a OtherSite,
        state: &ClusterState,
        at: BootTime,
    ) -> SiteView<'a> {
        SiteView {
            contact: other_site.contact(state, at),
            without_primary_for: mutants::instead(
                Mutant::ReturningSiteDoesNotAsk,
                Some(Duration::ZERO),
                self.primary_seen_at.borrow().map(|seen| at.since(seen)),
            ),
            ..SiteView::default()
        }
    }

    pub(crate) async fn confirm_renewal(
        &self,
        member: &MemberName,
        epoch: Epoch,
        incarnation: Incarnation,
    ) -> Result<LeaseRenewal, RenewRefused> {
        // Only a confirmed leader is sure to have applied the pairing.
        let renewal = self.store.renew(member, epoch, incarnation).await?;
        let (applied, other_site) = (self.store.state(), Arc::clone(&self.other_site.borrow()));
        if !may_renew(
            &applied.state,
            &self.site_view(&other_site, &applied.state, now()),
        ) {
            return Err(RenewRefused::NotReady);
        }
        Ok(renewal)
    }

    /// Sends one renewal to the leader. The lease thread has already recorded the send time.
    async fn renew_once(&self, order: RenewOrder, limit: Duration) -> RenewOutcome {
        if self.store.role().borrow().is_leader {
            return match self
                .confirm_renewal(&self.me, order.epoch, order.incarnation)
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
            Ok(RenewAnswer::Refused {
                code: RefusalCode::Revoked,
                ..
            }) => {
                tracing::warn!(epoch = %order.epoch, "lease renewal refused by the Raft leader");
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
