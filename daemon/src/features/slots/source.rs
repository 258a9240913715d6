//! Where a standby learns of the primary's slots: from its reports, or at a paired site by asking it.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::cluster::feature_version::PLAIN_DEFAULTS;
use cluster_core::{ClusterState, Incarnation, MemberName, PostgresStatus, ReceivedReport};
use cluster_postgres::Upstream;

use super::primary_slots::PrimarySlots;
use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

const REMOTE_INTERVAL: Duration = Duration::from_secs(2);

/// The primary's server, also for a standby that streams from elsewhere. Of other clusters, only a paired
/// site is known to admit this member.
pub(super) fn primary_server(state: &ClusterState) -> Option<Upstream> {
    let (member, host, port) = if let Some(remote) = &state.settings.standby_cluster {
        state.site.pairing.as_ref()?;
        (RemotePrimary::name(), remote.hosts.join(","), remote.port)
    } else {
        let holder = &state.granted()?.holder;
        let address: Address = state.members.get(holder)?.addresses.postgres.parse().ok()?;
        (holder.clone(), address.host().to_owned(), address.port())
    };
    Some(Upstream {
        member,
        host,
        port,
        epoch: state.epoch(),
        incarnation: Incarnation(0),
        slot: None,
        is_forward: false,
        only_named: false,
    })
}

/// The logical slots that the other members report as the primary.
pub(super) fn listed_slots(
    me: &MemberName,
    reports: &BTreeMap<MemberName, ReceivedReport>,
) -> Vec<String> {
    let others = reports.iter().filter(|(name, _)| *name != me);
    let health = others.map(|(_, seen)| &seen.report.health);
    let of_primaries = health.filter(|health| health.slots.status.listing.is_some());
    let slots = of_primaries.flat_map(|health| &health.slots.observed);
    let logical = slots.filter(|slot| slot.is_logical());
    logical.map(|slot| slot.name.clone()).collect()
}

impl BackgroundTasks {
    /// Lists the slots of the active site while this member streams its WAL.
    pub(crate) async fn list_remote_slots(self) {
        let mut tick = interval(REMOTE_INTERVAL);
        loop {
            tick.tick().await;
            let state = std::sync::Arc::clone(&self.state.borrow().state);
            let is_wanted = state.settings.standby_cluster.is_some()
                && self.postgres.config().has_logical_wal();
            let Some(source) = primary_server(&state).filter(|_| is_wanted) else {
                self.findings.lock().remote_slots = PrimarySlots::default();
                continue;
            };
            let status = self.postgres_status.borrow().clone();
            if !matches!(status, PostgresStatus::Standby(standby) if standby.is_streaming()) {
                self.findings.lock().remote_slots.is_current = false;
                continue;
            }
            let listed = self.postgres.remote().slots(&source).await;
            let remote = &mut self.findings.lock().remote_slots;
            remote.is_current = listed.is_ok();
            match listed {
                Ok(slots) => remote.slots = slots,
                Err(error) => tracing::debug!(%error, "could not list the active site's slots"),
            }
        }
    }

    pub(super) fn slots_of_primary(&self, state: &ClusterState) -> PrimarySlots {
        if state.settings.standby_cluster.is_some() {
            return self.findings.lock().remote_slots.clone();
        }
        let merged = self.merged.borrow();
        let holder = state.granted().map(|epoch_state| &epoch_state.holder);
        let report = holder
            .filter(|holder| **holder != self.me)
            .and_then(|holder| merged.get(holder))
            .map(|seen| &*seen.report);
        let report = report.filter(|report| matches!(report.postgres, PostgresStatus::Primary(_)));
        let listed = report.map(|report| &report.health).and_then(|health| {
            let is_current = health.slots.status.is_listed_in(state.epoch());
            // Until its first check, a new primary still reports what it had as a standby.
            (is_current || health.membership.feature_version < Some(PLAIN_DEFAULTS)).then(|| {
                PrimarySlots {
                    slots: health.slots.observed.clone(),
                    is_current,
                }
            })
        });
        listed.unwrap_or_default()
    }
}
