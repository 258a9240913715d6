//! Applies the cluster settings to PostgreSQL (parameters and access rules) and tracks pending
//! restarts.

mod checks;
mod effect;
mod host_names;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::settings::pending::ParameterRefusal;
use cluster_core::features::settings::role::Role;
use cluster_core::{ClusterState, MemberName, PostgresStatus, RequestKind, Settings};
use cluster_postgres::{AccessLines, ConfigInputs, Postgres};
use tokio::time::{sleep, timeout};

use crate::reconcile::background::BackgroundTasks;
use crate::reconcile::other_members::{member_addresses, pooler_hosts};

/// Delay before retrying after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Interval for querying pending restarts; a newly started postmaster is queried immediately.
const PENDING_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Delay between writing a change and querying pending restarts.
const SETTLE_DELAY: Duration = Duration::from_millis(200);

/// The part of a server's configuration that comes from the cluster settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerSettings {
    parameters: BTreeMap<String, String>,
    member_parameters: BTreeMap<String, String>,
    access: AccessLines,
    keeps_sessions: bool,
    permanent_slots: Vec<String>,
}

/// The configuration that the settings give member `me` in `role`.
pub fn for_member(me: &MemberName, settings: &Settings, role: Role) -> ServerSettings {
    ServerSettings {
        parameters: settings.parameters_of(role),
        member_parameters: settings.parameters_of_member(me),
        access: AccessLines {
            hba: settings.access_of(role, true),
            ident: settings.access_of(role, false),
        },
        keeps_sessions: settings.keep_standby_sessions,
        permanent_slots: settings.slots.keys().cloned().collect(),
    }
}

/// The networks and host names from which the paired site's servers connect.
fn paired_networks(state: &ClusterState) -> &[String] {
    match &state.site.pairing {
        Some(pairing) => &pairing.other_networks,
        None => &[],
    }
}

/// The configuration that every server starts with: no upstream, no clients.
pub fn start_inputs(me: &MemberName, state: &ClusterState) -> ConfigInputs {
    let mut inputs = ConfigInputs {
        members: member_addresses(me, state),
        paired_networks: paired_networks(state).to_vec(),
        pooler_hosts: pooler_hosts(state),
        cluster_id: state.identity.as_ref().map(|own| own.id.to_string()),
        holds_jobs: state.holds_jobs(),
        ..ConfigInputs::default()
    };
    for_member(me, &state.settings, Role::Standby).apply_to(&mut inputs);
    inputs
}

impl ServerSettings {
    /// Copies these values into the inputs of the configuration files.
    pub fn apply_to(&self, inputs: &mut ConfigInputs) {
        inputs.parameters = self.parameters.clone();
        inputs.member_parameters = self.member_parameters.clone();
        inputs.access = self.access.clone();
        inputs.keeps_sessions = self.keeps_sessions;
        inputs.permanent_slots = self.permanent_slots.clone();
    }

    fn is_applied(&self, inputs: &ConfigInputs) -> bool {
        inputs.parameters == self.parameters
            && inputs.member_parameters == self.member_parameters
            && inputs.access == self.access
            && inputs.keeps_sessions == self.keeps_sessions
            && inputs.permanent_slots == self.permanent_slots
    }
}

/// The server's role and start time; `None` unless it is a primary or a standby.
pub(crate) fn role(status: &PostgresStatus) -> Option<(Role, u64)> {
    match status {
        PostgresStatus::Primary(primary) => Some((Role::Primary, primary.started_unix_ms)),
        PostgresStatus::Standby(standby) => Some((Role::Standby, standby.started_unix_ms)),
        _ => None,
    }
}

/// What the server has rejected. Role-specific parameters are left out: they never need a restart, so
/// they cannot have prevented a start.
pub(crate) fn refusal(
    postgres: &Postgres,
    me: &MemberName,
    settings: &Settings,
) -> Option<ParameterRefusal> {
    let mut start = postgres.config().inputs();
    for_member(me, settings, Role::Standby).apply_to(&mut start);
    let mut refusal = postgres.config().refusal(&start)?;
    let of_roles = [&settings.primary_parameters, &settings.standby_parameters];
    let is_of_role = |name: &String| of_roles.iter().any(|map| map.contains_key(name));
    refusal
        .parameters
        .retain(|parameter| !is_of_role(&parameter.name));
    (!refusal.parameters.is_empty()).then_some(refusal)
}

/// Whether a rolling restart was requested after `index`. It waits for a new check of every member.
fn has_rolling_restart(state: &ClusterState, index: u64) -> bool {
    let mut requests = state.requests.values();
    requests.any(|it| it.kind == RequestKind::RestartPending && it.is_open() && it.index > index)
}

impl BackgroundTasks {
    pub(crate) fn start_parameter_checks(&self) {
        self.spawn("follow host names", Self::follow_host_names);
        self.spawn("check startable", Self::check_startable);
        self.spawn("check data directory", Self::check_data_directory);
    }

    /// Applies the settings to the running server whenever they or its role change.
    pub(crate) async fn follow_settings(mut self) {
        // A reload also makes PostgreSQL reread its certificates and included files.
        let mut is_current = crate::sys::reexec::is_reexecuted().then_some(false);
        loop {
            self.state.borrow_and_update();
            let before = role(&self.postgres_status.borrow()).map(|(role, _)| role);
            let outcome = self.follow_once(&mut is_current).await;
            if let Err(error) = &outcome {
                tracing::warn!(%error, "could not apply the cluster settings to PostgreSQL");
                sleep(RETRY_DELAY).await;
                continue;
            }
            let is_closed = tokio::select! {
                changed = self.state.changed() => changed.is_err(),
                changed = self.postgres_status.wait_for(|seen| role(seen).map(|(role, _)| role) != before) => {
                    changed.is_err()
                }
            };
            if is_closed {
                return;
            }
        }
    }

    /// Applies the settings if they differ. `is_current` is whether the server has loaded the files
    /// as this process would write them; `None` until they have been compared.
    async fn follow_once(
        &self,
        is_current: &mut Option<bool>,
    ) -> Result<(), cluster_postgres::Error> {
        let Some((role, _)) = role(&self.postgres_status.borrow()) else {
            return Ok(());
        };
        let state = Arc::clone(&self.state.borrow().state);
        // A switchover must not wait for a reload.
        if state.identity.is_none() || state.moving_request().is_some() {
            return Ok(());
        }
        let wanted = for_member(&self.me, &state.settings, role);
        if is_current.is_none() {
            *is_current = Some(self.postgres.config().is_current().await);
        }
        let loaded = (state.settings_revision(), role);
        let (applied, networks) = (self.postgres.config().inputs(), paired_networks(&state));
        if *is_current == Some(true)
            && wanted.is_applied(&applied)
            && applied.holds_jobs == state.holds_jobs()
            && applied.paired_networks == networks
            && applied.pooler_hosts == pooler_hosts(&state)
        {
            if self.findings.lock().loaded_settings.replace(loaded) != Some(loaded) {
                self.findings.written.notify_one();
            }
            return Ok(());
        }
        for problem in state.settings.input_problems() {
            tracing::warn!(
                problem,
                "a stored setting is no longer supported; remove it"
            );
        }
        let edit = |inputs: &mut ConfigInputs| {
            wanted.apply_to(inputs);
            inputs.holds_jobs = state.holds_jobs();
            inputs.paired_networks = networks.to_vec();
            inputs.pooler_hosts = pooler_hosts(&state);
        };
        *is_current = Some(false);
        self.postgres.edit_config(edit).await?;
        *is_current = Some(true);
        self.findings.lock().loaded_settings = Some(loaded);
        tracing::info!("applied the cluster settings and the configuration file to PostgreSQL");
        self.findings.invalidate_pending();
        Ok(())
    }

    /// Queries the pending restarts and, if the server has loaded these settings, their effect.
    async fn inspect_parameters(
        &self,
        state: &ClusterState,
        index: u64,
    ) -> Result<(), cluster_postgres::Error> {
        let loaded = self.findings.lock().loaded_settings;
        let mut pending = self.postgres.pending_restart().await?;
        pending.after_index = Some(index);
        let mut open = state.open_requests().into_iter();
        if open.any(|request| request.kind == cluster_core::RequestKind::RestartPending) {
            pending.has_unlogged = self.postgres.has_unlogged().await?;
        }
        self.findings.set_pending(Some(pending));
        match loaded.filter(|(revision, _)| *revision == state.settings_revision()) {
            Some((_, role)) => self.report_effect(state, role).await,
            None => Ok(()),
        }
    }

    /// Tracks the parameters that are overridden or pending a restart, and those that prevented a start.
    pub(crate) async fn watch_pending(mut self) {
        loop {
            let invalidated = self.findings.pending_invalidated();
            let started = role(&self.postgres_status.borrow()).map(|(_, started)| started);
            let (state, index) = {
                let applied = self.state.borrow();
                (Arc::clone(&applied.state), applied.index)
            };
            self.findings
                .set_refusal(refusal(&self.postgres, &self.me, &state.settings));
            match started {
                None => {
                    self.findings.set_pending(None);
                    self.forget_effect();
                }
                Some(_) => {
                    if let Err(error) = self.inspect_parameters(&state, index).await {
                        tracing::debug!(%error, "could not query the parameters");
                    }
                }
            }
            let restarted = async {
                let is_other =
                    |seen: &PostgresStatus| role(seen).map(|(_, started_at)| started_at) != started;
                self.postgres_status.wait_for(is_other).await.map(drop)
            };
            let waited = tokio::select! {
                waited = timeout(PENDING_CHECK_INTERVAL, restarted) => waited,
                () = invalidated => Ok(Ok(())),
                Ok(_) = self.state.wait_for(|it| has_rolling_restart(&it.state, index)) => Ok(Ok(())),
            };
            match waited {
                Ok(Ok(())) => sleep(SETTLE_DELAY).await,
                Ok(Err(_)) => return,
                Err(_elapsed) => {}
            }
        }
    }
}
