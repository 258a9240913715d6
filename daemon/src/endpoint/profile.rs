//! On the primary: maintains the roles that poolers log in with, and publishes the access rules and
//! limits that they are configured from.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_core::model::PostgresStatus;
use cluster_core::model::cluster::check::CheckResult;
use cluster_core::model::cluster::finding::Code;
use cluster_core::model::settings::pooler_hba::REMEDY;
use cluster_proto::v1::PoolerProfile;
use tokio::time::{Instant, timeout};

use super::EndpointTasks;
use crate::status::model::LocalStatus;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The poolers leave this share of the connections to direct clients.
const DIRECT_SHARE: u32 = 5;

impl EndpointTasks {
    pub(super) async fn maintain_profile(self: Arc<Self>) {
        let mut updates = self.status.clone();
        // The epoch and the inputs that were last handled, and when to repeat that.
        let (mut handled, mut due, mut has_failed) = (None, None::<Instant>, false);
        while !matches!(timeout(CHECK_INTERVAL, updates.changed()).await, Ok(Err(_))) {
            let status = Arc::clone(&updates.borrow_and_update());
            let state = &status.state;
            let is_primary = matches!(status.own.postgres, PostgresStatus::Primary(_))
                && state
                    .granted()
                    .is_some_and(|it| it.holder == status.me && it.fork.is_some());
            if !is_primary {
                if handled.take().is_some() {
                    self.coordinator.set_profile(None);
                    self.findings.set_check(Code::EndpointAccess, None);
                }
                continue;
            }
            let stale_plans = self.findings.stale_plans.load(Ordering::Relaxed);
            let key = Some((state.epoch(), (state.settings_revision(), stale_plans)));
            let is_moving = state.is_draining();
            let is_new = handled.map(|(epoch, _)| epoch) != Some(state.epoch());
            if handled == key && due.is_none_or(|due| Instant::now() < due) || is_moving && !is_new
            {
                continue;
            }
            let result = Box::pin(self.publish_profile(&status, stale_plans)).await;
            let delay = match &result {
                Ok(true) => state.settings.pooler().is_some().then_some(CHECK_INTERVAL),
                Ok(false) => Some(RETRY_DELAY),
                Err(_) if has_failed => Some(CHECK_INTERVAL),
                Err(_) => Some(RETRY_DELAY),
            };
            if let (Err(error), true, true) =
                (&result, has_failed, state.settings.pooler().is_some())
            {
                let remedy = "see the server log; clusterd retries by itself";
                let text = format!(
                    "could not maintain the roles of the endpoint: {}",
                    cluster_host::error_chain(error)
                );
                self.findings.set_check(
                    Code::EndpointAccess,
                    Some(CheckResult::failed(text, remedy)),
                );
            }
            (handled, due, has_failed) = (
                key,
                delay.map(|delay| Instant::now() + delay),
                result.is_err(),
            );
        }
    }

    /// Returns false if the server is not ready for the poolers yet.
    async fn publish_profile(
        &self,
        status: &LocalStatus,
        stale_plans: u64,
    ) -> Result<bool, cluster_postgres::Error> {
        let settings = &status.state.settings;
        if settings.pooler().is_none() {
            self.coordinator.set_profile(None);
            self.findings.set_check(Code::EndpointAccess, None);
            return Ok(self
                .postgres
                .roles()
                .maintain_endpoint(&[])
                .await?
                .is_some());
        }
        let rules = self.postgres.config().pooler_rules(settings).await?;
        // A stricter rule must not wait for the database.
        self.coordinator.update_rules(&rules.lines);
        let prepared = self
            .postgres
            .roles()
            .maintain_endpoint(&self.logins())
            .await?;
        let admits_poolers = !self.postgres.config().inputs().pooler_hosts.is_empty();
        let Some((auth_database, connections)) = prepared.filter(|_| admits_poolers) else {
            return Ok(false);
        };
        // PgBouncer shares a prepared statement among its clients, so it fails even for new ones
        // until the server connection is replaced. Any change of the hash causes that.
        let defaults_hash = self.postgres.sessions().defaults_hash().await?;
        let defaults_hash = defaults_hash.wrapping_add(stale_plans as i32);
        self.coordinator.set_profile(Some(PoolerProfile {
            hba: rules.lines,
            connections: connections - connections / DIRECT_SHARE,
            auth_database,
            defaults_hash,
        }));
        self.findings.set_check(
            Code::EndpointAccess,
            Some(CheckResult::of(&rules.problems, REMEDY)),
        );
        self.coordinator.set_notes(rules.notes);
        Ok(true)
    }
}
