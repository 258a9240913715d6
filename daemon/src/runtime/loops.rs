//! Starts the control loops and background tasks once the Raft group has formed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_core::model::cluster::member::ArchiveReport;
use cluster_core::model::cluster::view::ReceivedReport;
use cluster_core::model::{MemberKind, MemberName, NodeId, PostgresStatus};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::backup;
use crate::backup::snapshot;
use crate::config::Config;
use crate::fencing::guard_client::Guard;
use crate::fencing::lease::now;
use crate::notify::callbacks::Callbacks;
use crate::notify::pgbouncer::PgBouncers;
use crate::notify::webhooks;
use crate::peer::client::Peers;
use crate::postgres::{GuardSupervisor, Postgres};
use crate::raft::{ClusterStore, Reserve};
use crate::reconcile::actions::{ActionExecutor, Repository};
use crate::reconcile::backend::{Backend, LeaderStatus, Reporter};
use crate::reconcile::background::readiness;
use crate::reconcile::background::scrubber::Scrubber;
use crate::reconcile::background::sync_quorum::{QuorumApplier, QuorumStatus};
use crate::reconcile::background::{BackgroundTasks, Findings};
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::leader::reports::Reports;
use crate::reconcile::leader::{InitialCluster, LeaderLoop};
use crate::reconcile::member::flush_marks::FlushMarkStore;
use crate::reconcile::member::{LoopOutputs, LoopStatus, MemberIdentity, MemberLoop};
use crate::runtime::deferred::DeferredBackend;
use crate::runtime::startup::Prepared;
use crate::status::model::{LocalStatus, Propose};
use crate::sys::reexec::Reexec;
use crate::sys::secret::ClusterSecret;
use crate::sys::telemetry::Telemetry;
use crate::sys::tls::Tls;
use crate::takeover::RuntimeHold;

use super::from_config::{
    backs_up_primary_only, backup_programs, copies_of, followed_programs, reads_repository,
};
use super::publisher::StatusPublisher;

/// The components that `start_loops` connects.
pub(super) struct Components<'a> {
    pub(super) config: &'a Config,
    pub(super) prepared: Prepared,
    pub(super) store: ClusterStore,
    pub(super) server: Option<(Postgres, Arc<GuardSupervisor>, Guard)>,
    pub(super) durable: DurableRecord,
    pub(super) secret: ClusterSecret,
    pub(super) tls: Option<Tls>,
    pub(super) deferred: DeferredBackend,
    pub(super) status: watch::Sender<Arc<LocalStatus>>,
    pub(super) leaving: watch::Sender<bool>,
    pub(super) daemon_start: String,
    pub(super) shutdown: watch::Receiver<bool>,
    pub(super) telemetry: Telemetry,
    pub(super) io_runtime: &'a Handle,
    pub(super) archive: Option<watch::Receiver<Option<ArchiveReport>>>,
    pub(super) backup_lock: Arc<tokio::sync::Mutex<()>>,
    pub(super) backups: Option<backup::Backups>,
    pub(super) planner: Option<backup::RestorePlanner>,
    pub(super) callbacks: Callbacks,
    pub(super) poolers: PgBouncers,
    pub(super) reexec: Reexec,
    pub(super) reserve: Reserve,
}

/// Handles to the running components.
pub(super) struct Running {
    pub(super) lease: crate::fencing::lease::LeaseKeeper,
    pub(super) guard: Option<Guard>,
    pub(super) cgroup: Option<std::path::PathBuf>,
}

impl Running {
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
) -> (Running, RuntimeHold, snapshot::SnapshotContext) {
    let Components {
        config,
        prepared,
        store,
        server,
        durable,
        secret,
        tls,
        deferred,
        ..
    } = components;
    let lease = prepared.lease.clone();
    let backend = Arc::new(Backend {
        me: config.name.clone(),
        daemon_start: components.daemon_start.clone(),
        store: store.clone(),
        peers: Peers::new(config.name.clone(), secret, tls.as_ref().map(Tls::client)),
        reports: Arc::new(Reports::default()),
        leader_status: Mutex::new(LeaderStatus::default()),
        renewals_refused: std::sync::atomic::AtomicU64::default(),
        postgres: server
            .as_ref()
            .map(|(postgres, _, _)| (postgres.clone(), components.io_runtime.clone())),
    });
    deferred.set(Arc::clone(&backend));

    let times = store.timers();
    let (renew_limit, renew_limits) = watch::channel(times.renew * 2);
    tokio::spawn(Arc::clone(&backend).send_renewals(lease.clone(), prepared.orders, renew_limits));
    tokio::spawn(follow_times(store.clone(), lease.clone(), renew_limit));

    let merged = watch::Sender::new(Arc::new(BTreeMap::<MemberName, ReceivedReport>::new()));
    let view = watch::Sender::new(None);
    let is_current = watch::Sender::new(false);
    let report = watch::Sender::new(None);
    let seen = watch::Sender::new(PostgresStatus::Unknown {
        why: "not checked yet".into(),
    });
    let loop_status = watch::Sender::new(LoopStatus::default());
    let audited = watch::Sender::new(None);
    let restoring = watch::Sender::new(None);
    let copied = watch::Sender::new(Vec::new());
    let copies = copied.subscribe();
    let archiver = config.postgres.as_ref().map(|postgres| &postgres.archiver);
    let has_archive_command = archiver.is_some_and(|archiver| archiver.archive_command.is_some());
    if has_archive_command {
        let socket = backup::archiving::external::socket(&config.state_dir);
        components
            .io_runtime
            .spawn(backup::archiving::external::check_epochs(
                socket,
                durable.clone(),
                components.status.subscribe(),
            ));
    }
    let findings = Arc::new(Findings::with_archive(
        components.archive,
        audited.subscribe(),
        restoring.subscribe(),
        (reads_repository(config), backs_up_primary_only(config)),
        archiver.is_some_and(|archiver| archiver.restore_command.is_some()),
    ));
    components.io_runtime.spawn(readiness::watch_state_volume(
        config.state_dir.clone(),
        components.reserve,
        Arc::clone(&findings),
    ));
    tokio::spawn(readiness::watch_raft_timers(
        store.clone(),
        Arc::clone(&findings),
    ));
    let hold = RuntimeHold {
        release: watch::Sender::new(false),
        report: report.clone(),
        postgres_status: seen.subscribe(),
        leader_view: view.subscribe(),
    };
    let quorum_status = watch::Sender::new(QuorumStatus::default());
    let high_water = FlushMarkStore::open(&config.state_dir);
    let actor = server.as_ref().map(|(postgres, guard, _)| ActionExecutor {
        me: config.name.clone(),
        postgres: postgres.clone(),
        guard: Arc::clone(guard),
        durable: durable.clone(),
        lease: lease.clone(),
        proposer: Arc::clone(&backend) as Arc<dyn Propose>,
        merged: merged.subscribe(),
        applied: store.watch(),
        callbacks: components.callbacks.clone(),
        poolers: components.poolers.clone(),
        repository: (components.planner.clone())
            .map(|planner| Arc::new(planner) as Arc<dyn Repository>),
        upstream_repository: followed_programs(config)
            .map(|programs| Arc::new(backup::UpstreamRepository(programs)) as Arc<dyn Repository>),
        prefers_repository: config
            .postgres
            .as_ref()
            .is_some_and(|postgres| postgres.clone_from_backup),
        reexec: components.reexec.clone(),
    });
    components.poolers.start(components.status.subscribe(), now);
    let webhooks_started = webhooks::start(&config.webhooks, &components.status.subscribe());
    if let Err(error) = webhooks_started {
        tracing::error!(%error, "could not start webhook delivery");
    }
    if let Some((postgres, _, _)) = &server {
        let tasks = BackgroundTasks {
            me: config.name.clone(),
            postgres: postgres.clone(),
            postgres_status: seen.subscribe(),
            state: store.watch(),
            merged: merged.subscribe(),
            findings: Arc::clone(&findings),
        };
        let keeper = QuorumApplier {
            postgres: postgres.clone(),
            durable: durable.clone(),
            lease: lease.clone(),
            store: store.clone(),
            report: report.subscribe(),
            findings: Arc::clone(&findings),
            status: quorum_status.clone(),
        };
        let scrubs =
            Box::pin(Scrubber::new(tasks.clone(), durable.clone()).run(is_current.subscribe()));
        let shutdown = components.shutdown.clone();
        let start = run_when_released(hold.release.subscribe(), async move {
            tasks.start();
            tokio::spawn(scrubs);
            if has_archive_command {
                tokio::spawn(tasks.watch_archive_command());
            }
            keeper.run(shutdown).await;
        });
        components.io_runtime.spawn(start);
    }
    let node = NodeId(store.identity().node_id);
    let reporter = Reporter {
        backend: Arc::clone(&backend),
        own: report.subscribe(),
        loop_status: loop_status.subscribe(),
        stalled_after: times.lease * 3,
        merged: merged.clone(),
        view: view.clone(),
        is_current: is_current.clone(),
        limit: (times.renew * 2).max(Duration::from_millis(300)),
    };
    let snapshots = snapshot::SnapshotContext {
        me: config.name.clone(),
        postgres: server.as_ref().map(|(postgres, _, _)| postgres.clone()),
        directory: snapshot::directory(&config.state_dir),
        repository: config
            .backup
            .as_ref()
            .map(|backup| backup.repository.clone()),
        status: components.status.subscribe(),
        is_current: is_current.subscribe(),
        propose: Arc::clone(&backend) as Arc<dyn Propose>,
        backup_lock: components.backup_lock,
    };
    if let (Some(backups), Some(programs)) = (components.backups, backup_programs(config)) {
        backups
            .runtime
            .spawn(Arc::clone(&backups.verifier).monitor(Arc::clone(&findings)));
        let interval = config.backup.as_ref().map(|backup| backup.audit_interval);
        if let Some(interval) = interval.filter(|interval| !interval.is_zero()) {
            let auditor = backup::Auditor {
                me: config.name.clone(),
                cli: programs.clone(),
                status: components.status.subscribe(),
                clock: now,
                interval,
                result: audited,
                catalog_updates: Arc::clone(&backups.catalog_updates),
            };
            let backup_runtime = backups.runtime.clone();
            backup_runtime.spawn(auditor.run(components.shutdown.clone()));
        }
        if let Some(copies) = copies_of(config) {
            let copier = backup::MirrorTask {
                me: config.name.clone(),
                cli: programs.clone(),
                copies,
                status: components.status.subscribe(),
                clock: now,
                results: copied,
            };
            let backup_runtime = backups.runtime.clone();
            backup_runtime.spawn(copier.run(components.shutdown.clone()));
        }
        if let Some(planner) = components.planner {
            let rebuilder = backup::RestoreRunner {
                me: config.name.clone(),
                planner,
                is_current: is_current.subscribe(),
                propose: Arc::clone(&backend) as Arc<dyn Propose>,
                progress: restoring,
            };
            let backup_runtime = backups.runtime.clone();
            backup_runtime.spawn(rebuilder.run(components.shutdown.clone()));
        }
        let cataloguer = backup::CatalogUpdater {
            updates: Arc::clone(&backups.catalog_updates),
            status: components.status.subscribe(),
            propose: Arc::clone(&backend) as Arc<dyn Propose>,
        };
        let backup_runtime = backups.runtime.clone();
        backup_runtime.spawn(cataloguer.run(components.shutdown.clone()));
        let keeper = backup::ScheduleRunner {
            me: config.name.clone(),
            daemon_start: components.daemon_start.clone(),
            cli: programs,
            backups,
            status: components.status.subscribe(),
            is_current: is_current.subscribe(),
            propose: Arc::clone(&backend) as Arc<dyn Propose>,
        };
        keeper.start(components.shutdown.clone());
    }
    let publisher = StatusPublisher {
        store: store.clone(),
        backend: Arc::clone(&backend),
        report: report.subscribe(),
        loop_status: loop_status.subscribe(),
        view: view.subscribe(),
        not_granted: prepared.not_granted,
        callbacks: components.callbacks.clone(),
        copies,
        status: components.status,
        telemetry: components.telemetry,
    };
    let member_loop = MemberLoop {
        identity: MemberIdentity {
            me: config.name.clone(),
            node,
            daemon_start: components.daemon_start,
            addresses: config.advertise.clone(),
            tags: config.tags.clone(),
            server_version: server
                .as_ref()
                .map(|(postgres, _, _)| postgres.major().0 * 10_000),
            is_witness: config.kind == MemberKind::Witness,
        },
        executor: actor,
        guard: server.as_ref().map(|(_, _, guard)| guard.clone()),
        store: store.clone(),
        lease: lease.clone(),
        findings,
        flush_marks: high_water,
        quorum_status: quorum_status.subscribe(),
        merged: merged.subscribe(),
        is_current: is_current.subscribe(),
        clones_in_place: config
            .postgres
            .as_ref()
            .is_some_and(|postgres| postgres.clone_in_place),
        leaving: components.leaving.subscribe(),
        callbacks: components.callbacks,
        outputs: LoopOutputs {
            report,
            postgres: seen,
            loop_status,
        },
    };
    let founding = InitialCluster {
        cluster: config.cluster.clone(),
        settings: config.settings.clone(),
        members: config
            .members
            .iter()
            .map(|member| (member.name.clone(), member.kind, member.peer.clone()))
            .collect(),
    };
    let cluster_loop = LeaderLoop {
        me: node,
        store,
        backend,
        initial_cluster: founding,
    };
    let loop_runs = member_loop.run(components.shutdown.clone());
    components
        .io_runtime
        .spawn(run_when_released(hold.release.subscribe(), loop_runs));
    tokio::spawn(reporter.run(components.shutdown.clone()));
    tokio::spawn(cluster_loop.run(components.shutdown.clone()));
    tokio::spawn(publisher.run(components.shutdown));
    let running = Running {
        lease,
        guard: server.map(|(_, _, guard)| guard),
        cgroup: prepared.guard.and_then(|hello| hello.cgroup_path),
    };
    (running, hold, snapshots)
}

/// Runs `task` once the hold is released, or never if the hold is dropped first.
async fn run_when_released(mut release: watch::Receiver<bool>, task: impl Future<Output = ()>) {
    if release.wait_for(|go| *go).await.is_ok() {
        task.await;
    }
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
            limit.send_replace(times.renew * 2);
            current = Some(preset);
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}
