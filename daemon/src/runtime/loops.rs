//! Starts the control loops and background tasks once the Raft group has formed.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::PostgresStatus;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::components::Components;
use super::from_config::{backs_up_primary_only, reads_repository};
use super::hold::run_when_released;
use super::subsystems::Subsystems;
use crate::features::adoption::RuntimeHold;
use crate::features::backups::inheritance::Inheritance;
use crate::features::endpoint::tasks::EndpointTasks;
use crate::features::replication::tasks::sync_quorum::QuorumStatus;
use crate::features::snapshots;
use crate::fencing::guard_client::Guard;
use crate::peer::client::Peers;
use crate::raft::ClusterStore;
use crate::reconcile::backend::{Backend, LeaderStatus, Reports};
use crate::reconcile::background::Findings;
use crate::reconcile::loop_status::LoopStatus;
use crate::sys::secret::ClusterSecret;
use crate::sys::tasks::{auxiliary, essential};

/// Handles to the running components.
pub(super) struct Running {
    pub(super) lease: crate::fencing::lease::LeaseKeeper,
    pub(super) guard: Option<Guard>,
    pub(super) cgroup: Option<std::path::PathBuf>,
}

impl Running {
    /// Whether the guard was connected and no longer is.
    pub(super) fn has_lost_guard(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| {
            let state = guard.state();
            let state = state.borrow();
            state.hello.is_some() && !state.is_connected
        })
    }

    /// Resolves with an error message if the guard dies, which this process cannot repair. Kills
    /// the guard's remaining processes first; the next daemon start spawns a new guard.
    pub(super) async fn failed(&self) -> String {
        let Some(guard) = &self.guard else {
            return std::future::pending().await;
        };
        let mut state = guard.state();
        // Wait for the first connection, then for an outage that outlasts a reconnect.
        let _ = state.wait_for(|state| state.is_connected).await;
        loop {
            if state.wait_for(|state| !state.is_connected).await.is_err() {
                return std::future::pending().await;
            }
            let reconnected = state.wait_for(|state| state.is_connected);
            if tokio::time::timeout(Duration::from_millis(500), reconnected)
                .await
                .is_err()
            {
                break;
            }
        }
        if let Some(group) = self.cgroup.clone() {
            let killed = tokio::task::spawn_blocking(move || {
                crate::fencing::guard_client::kill_cgroup(&group, Duration::from_secs(5))
            });
            let outcome = match killed.await {
                Ok(Ok(true)) => "killed PostgreSQL".to_owned(),
                Ok(Ok(false)) => "some PostgreSQL processes have not exited yet".to_owned(),
                Ok(Err(error)) => format!("could not kill PostgreSQL: {error}"),
                Err(error) => format!("could not kill PostgreSQL: {error}"),
            };
            tracing::error!("the guard has died; {outcome}");
        } else {
            tracing::error!("the guard has died; the kernel will stop PostgreSQL");
        }
        "the guard has died; clusterd is exiting so that its next start spawns a new one".to_owned()
    }
}

/// Starts all tasks. Those that touch PostgreSQL or its data directory wait until the returned hold
/// is released.
pub(super) fn start_loops(
    components: Components,
    store: ClusterStore,
    pooler_runtime: &Handle,
) -> (Running, RuntimeHold, snapshots::tasks::SnapshotContext) {
    let (config, prepared, server) = (&components.config, components.prepared, components.server);
    let backend = Arc::new(Backend {
        me: config.name.clone(),
        daemon_start: components.daemon_start.clone(),
        store: store.clone(),
        peers: Peers::new(
            config.name.clone(),
            components.secret.clone(),
            Some(components.tls.client()),
        ),
        other_site: watch::Sender::new(Arc::default()),
        primary_seen_at: watch::Sender::new(None),
        reports: Arc::new(Reports::default()),
        leader_status: Mutex::new(LeaderStatus::default()),
        renewals_refused: std::sync::atomic::AtomicU64::default(),
        postgres: server
            .as_ref()
            .map(|(postgres, _, _)| (postgres.clone(), components.io_runtime.clone())),
    });
    components.deferred.set(Arc::clone(&backend));
    let input = (Arc::clone(&backend), components.shutdown.clone());
    tokio::spawn(auxiliary("feature version", input.clone(), |(it, stop)| {
        it.record_feature_version(stop)
    }));
    tokio::spawn(auxiliary("paired site", input, |(it, stop)| {
        it.poll_other_site(stop)
    }));

    let lease = prepared.lease.clone();
    let (renew_limit, renew_limits) = watch::channel(store.timers().lease);
    let renewals = Arc::clone(&backend).send_renewals(lease.clone(), prepared.orders, renew_limits);
    tokio::spawn(essential("lease renewal", renewals));
    tokio::spawn(essential(
        "lease timing",
        follow_times(store.clone(), lease.clone(), renew_limit),
    ));

    let (audited, restoring) = (watch::Sender::new(None), watch::Sender::new(None));
    let options = config.postgres.as_ref();
    let findings = Arc::new(Findings::with_archive(
        components.archive,
        audited.subscribe(),
        restoring.subscribe(),
        (reads_repository(config), backs_up_primary_only(config)),
        options.is_some_and(|options| options.external_restore_command.is_some()),
    ));
    findings.lock().settings_effect.file = Some(config.file_values());
    findings.carry_over(&config.state_dir);
    let subsystems = Subsystems {
        config,
        io_runtime: components.io_runtime,
        daemon_start: components.daemon_start,
        store,
        server,
        durable: components.durable,
        lease,
        backend,
        findings,
        planner: components.planner,
        callbacks: components.callbacks,
        poolers: components.poolers,
        coordinator: components.coordinator,
        reexec: components.reexec,
        shutdown: components.shutdown,
        status: components.status,
        merged: watch::Sender::new(Arc::default()),
        view: watch::Sender::new(None),
        is_current: watch::Sender::new(false),
        report: watch::Sender::new(None),
        seen: watch::Sender::new(PostgresStatus::Unknown {
            why: "not checked yet".into(),
        }),
        loop_status: watch::Sender::new(LoopStatus::default()),
        quorum_status: watch::Sender::new(QuorumStatus::default()),
        audited,
        restoring,
        webhook_stats: watch::Sender::new(Vec::new()),
    };
    // These subscribe before any task runs, so that they see its first update.
    let hold = subsystems.hold();
    let publisher = subsystems.publisher(prepared.not_granted, components.telemetry);
    let snapshots = subsystems.snapshot_context(components.backup_lock);

    super::host::start(&subsystems, &components.secret);
    tokio::spawn(auxiliary(
        "security settings",
        (
            components.tls.clone(),
            config.state_dir.clone(),
            subsystems.store.watch(),
            subsystems.is_current.subscribe(),
        ),
        |(tls, directory, state, is_current)| {
            super::switches::follow(tls, directory, state, is_current)
        },
    ));
    subsystems.start_job_store();
    subsystems.start_archive_check();
    subsystems.start_readiness_checks(components.reserve, components.own_address);
    subsystems.start_notifications();
    subsystems.start_postgres_tasks(&hold, components.backups.clone());
    subsystems.start_handoff_steps(components.backups.clone());
    if let Some(backups) = components.backups {
        subsystems.start_backups(backups);
    }
    start_inheritance(&subsystems, &hold);
    start_endpoint(
        &subsystems,
        &components.secret,
        components.leaving.subscribe(),
        pooler_runtime,
    );
    subsystems.start_member_loop(&hold, components.leaving.subscribe());
    subsystems.start_certificates(&hold, components.secret, components.tls);
    let config_check = auxiliary(
        "configuration check",
        (subsystems.reexec.clone(), Arc::clone(&subsystems.findings)),
        |(reexec, findings)| super::config_check::run(reexec, findings),
    );
    subsystems.io_runtime.spawn(config_check);
    subsystems.start_drills();
    subsystems.start_reporter();
    subsystems.start_leader_loop();
    tokio::spawn(essential("status", publisher.run(subsystems.shutdown)));
    let running = Running {
        lease: subsystems.lease,
        guard: subsystems.server.map(|(_, _, guard)| guard),
        cgroup: prepared.guard.and_then(|hello| hello.cgroup_path),
    };
    (running, hold, snapshots)
}

/// Starts following the cluster's backup configuration, except on a witness.
fn start_inheritance(parts: &Subsystems, hold: &RuntimeHold) {
    if parts.server.is_none() {
        return;
    }
    let task = Inheritance {
        sources: (*parts.config.backup_sources).clone(),
        is_empty: parts.durable.get().incarnation.is_none(),

        status: parts.status.subscribe(),
        findings: Arc::clone(&parts.findings),
        reexec: parts.reexec.clone(),
    };
    parts.io_runtime.spawn(run_when_released(
        hold.release.subscribe(),
        auxiliary("backup configuration", task, Inheritance::run),
    ));
}

/// Starts the poolers' tasks, except on a witness.
fn start_endpoint(
    parts: &Subsystems,
    secret: &ClusterSecret,
    leaving: watch::Receiver<bool>,
    runtime: &Handle,
) {
    let Some((postgres, _, _)) = &parts.server else {
        return;
    };
    let tasks = EndpointTasks {
        postgres: postgres.clone(),
        status: parts.status.subscribe(),
        is_current: parts.is_current.subscribe(),
        leaving,
        lease: Arc::new(parts.lease.clone()),
        peers: parts.backend.peers.for_bulk_calls(),
        coordinator: parts.coordinator.clone(),
        secret: secret.clone(),
        http: parts.config.listen.http,
        findings: Arc::clone(&parts.findings),
    };
    tasks.start(parts.config.pgbouncer.as_ref(), runtime, parts.io_runtime);
}

/// Propagates a change of the timing preset to the lease thread and the renewal timeout.
async fn follow_times(
    store: ClusterStore,
    lease: crate::fencing::lease::LeaseKeeper,
    limit: watch::Sender<Duration>,
) {
    let mut applied = store.watch();
    let mut current = None;
    loop {
        let preset = {
            let state = applied.borrow_and_update();
            state
                .state
                .identity
                .as_ref()
                .map(|_| state.state.settings.preset)
        };
        if preset != current
            && let Some(preset) = preset
        {
            let times = preset.times();
            lease.set_times(times);
            limit.send_replace(times.lease);
            current = Some(preset);
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}
