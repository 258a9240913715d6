//! On the primary: maintains the roles that poolers log in with, and publishes the access rules and
//! limits that they are configured from.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::endpoint::pooler_hba::REMEDY;
use cluster_pooler::config::AUTH_POOL_SIZE;
use cluster_proto::v1::PoolerProfile;
use tokio::time::{Instant, timeout};

use super::EndpointTasks;
use crate::reconcile::local_status::LocalStatus;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Transaction pooling leaves this share of the connections to direct clients.
const DIRECT_SHARE: u32 = 5;
/// The daemon's sessions count against the connections of ordinary roles.
const DAEMON_CONNECTIONS: u32 = 4;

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
                    self.coordinator.set_attached_profile(None);
                    self.findings.set_check(Code::EndpointAccess, None);
                }
                continue;
            }
            let stale_plans = self.findings.stale_plans.load(Ordering::Relaxed);
            let has_poolers = state.settings.pooler().is_some() || self.coordinator.has_attached();
            let inputs = (state.settings_revision(), stale_plans, has_poolers);
            let key = Some((state.epoch(), inputs));
            let is_moving = state.is_draining();
            let is_new = handled.map(|(epoch, _)| epoch) != Some(state.epoch());
            if handled == key && due.is_none_or(|due| Instant::now() < due) || is_moving && !is_new
            {
                continue;
            }
            let result = Box::pin(self.publish_profile(&status, stale_plans)).await;
            let delay = match &result {
                Ok(true) => has_poolers.then_some(CHECK_INTERVAL),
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
            let prepared = self.postgres.roles().maintain_endpoint(&[]).await?;
            if let Some((_, connections)) = prepared
                .as_ref()
                .filter(|_| self.coordinator.has_attached())
            {
                self.publish_server(*connections, stale_plans).await?;
            }
            return Ok(prepared.is_some());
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
        let poolers = u32::try_from(status.state.databases().count()).unwrap_or(0);
        let for_applications = connections.saturating_sub(poolers * AUTH_POOL_SIZE);
        let server = self.publish_server(for_applications, stale_plans).await?;
        self.coordinator.set_profile(Some(PoolerProfile {
            hba: rules.lines,
            connections: connections - connections / DIRECT_SHARE,
            auth_database,
            ..server
        }));
        self.findings.set_check(
            Code::EndpointAccess,
            Some(CheckResult::of(&rules.problems, REMEDY)),
        );
        self.coordinator.set_notes(rules.notes);
        Ok(true)
    }

    /// Publishes and returns the part of the profile that application hosts get too.
    async fn publish_server(
        &self,
        connections: u32,
        stale_plans: u64,
    ) -> Result<PoolerProfile, cluster_postgres::Error> {
        // Transaction pooling shares a prepared statement among clients, so it fails even for new ones
        // until the server connection is replaced. Any change of the hash causes that.
        let defaults_hash = self.postgres.sessions().defaults_hash().await?;
        let profile = PoolerProfile {
            defaults_hash: defaults_hash.wrapping_add(stale_plans as i32),
            sessions: connections.saturating_sub(DAEMON_CONNECTIONS).max(1),
            ..PoolerProfile::default()
        };
        self.coordinator.set_attached_profile(Some(profile.clone()));
        Ok(profile)
    }
}
