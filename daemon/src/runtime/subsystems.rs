//! Starts each subsystem from the handles and channels that the subsystems share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::backups::state::job::JobKind;
use cluster_core::{
    ArchiveAudit, MemberKind, MemberName, MemberReport, NodeId, PostgresStatus, ReceivedReport,
};
use cluster_postgres::Postgres;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::from_config::followed_programs;
use super::hold::run_when_released;
use super::own_address::OwnAddress;
use super::publisher::StatusPublisher;
use crate::api::handle::ClusterHandle;
use crate::config::{Config, GuardStarter};
use crate::features::adoption::RuntimeHold;
use crate::features::backups::jobs::base_backup;
use crate::features::endpoint::pgbouncer::{Coordinator, ListedPoolers};
use crate::features::failover::flush_marks::FlushMarkStore;
use crate::features::notifications::callbacks::Callbacks;
use crate::features::notifications::problems::ProblemRecorder;
use crate::features::notifications::webhooks;
use crate::features::replication::tasks::sync_quorum::{QuorumApplier, QuorumStatus};
use crate::features::restore::runner;
use crate::features::scrubs::tasks::{ComparedMembers, Scrubber};
use crate::features::status::tasks::{links, readiness};
use crate::features::upgrade::ops::runner::UpgradeRunner;
use crate::fencing::guard_client::Guard;
use crate::fencing::host_clock::now;
use crate::fencing::lease::LeaseKeeper;
use crate::fencing::supervisor::GuardSupervisor;
use crate::peer::messages::MergedView;
use crate::raft::{ClusterStore, Reserve};
use crate::reconcile::actions::{ActionExecutor, Repository};
use crate::reconcile::backend::{Backend, Reporter};
use crate::reconcile::background::{BackgroundTasks, Findings};
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::leader::{InitialCluster, LeaderLoop};
use crate::reconcile::local_status::{LocalStatus, Propose, WebhookStats};
use crate::reconcile::loop_status::LoopStatus;
use crate::reconcile::member::{LoopOutputs, MemberIdentity, MemberLoop};
use crate::sys::reexec::Reexec;
use crate::sys::tasks::{auxiliary, essential};
use crate::sys::telemetry::Telemetry;

/// What the subsystems share. It is dropped once they have started, which closes every channel that
/// no task writes to.
pub(super) struct Subsystems<'a> {
    pub(super) config: &'a Config,
    pub(super) io_runtime: &'a Handle,
    pub(super) daemon_start: String,
    pub(super) store: ClusterStore,
    pub(super) server: Option<(Postgres, Arc<GuardSupervisor>, Guard)>,
    pub(super) durable: DurableRecord,
    pub(super) lease: LeaseKeeper,
    pub(super) backend: Arc<Backend>,
    pub(super) findings: Arc<Findings>,
    pub(super) planner: Option<runner::RestorePlanner>,
    pub(super) callbacks: Callbacks,
    pub(super) poolers: ListedPoolers,
    pub(super) coordinator: Coordinator,
    pub(super) reexec: Reexec,
    pub(super) shutdown: watch::Receiver<bool>,
    pub(super) status: watch::Sender<Arc<LocalStatus>>,
    pub(super) merged: watch::Sender<Arc<BTreeMap<MemberName, ReceivedReport>>>,
    pub(super) view: watch::Sender<Option<Arc<MergedView>>>,
    pub(super) is_current: watch::Sender<bool>,
    pub(super) report: watch::Sender<Option<MemberReport>>,
    pub(super) seen: watch::Sender<PostgresStatus>,
    pub(super) loop_status: watch::Sender<LoopStatus>,
    pub(super) quorum_status: watch::Sender<QuorumStatus>,
    pub(super) audited: watch::Sender<Option<ArchiveAudit>>,
    pub(super) restoring: watch::Sender<Option<String>>,
    pub(super) webhook_stats: watch::Sender<Vec<WebhookStats>>,
}

impl Subsystems<'_> {
    /// Loads the records of jobs, and starts merging and storing them.
    pub(super) fn start_job_store(&self) {
        let (jobs, status) = (&self.findings.job_store, self.status.subscribe());
        self.io_runtime
            .spawn(jobs.open(&self.config.state_dir, status));
    }

    /// Starts the checks of the state volume, of Raft, of the address and of the links to the others.
    pub(super) fn start_readiness_checks(&self, reserve: Reserve, own_address: OwnAddress) {
        self.io_runtime.spawn(auxiliary(
            "state volume",
            (
                self.config.state_dir.clone(),
                reserve,
                Arc::clone(&self.findings),
            ),
            |(directory, reserve, findings)| {
                readiness::watch_state_volume(directory, reserve, findings)
            },
        ));
        tokio::spawn(auxiliary(
            "Raft checks",
            (self.store.clone(), Arc::clone(&self.findings)),
            |(store, findings)| readiness::watch_raft(store, findings),
        ));
        tokio::spawn(auxiliary(
            "own address",
            (own_address, self.store.clone(), Arc::clone(&self.findings)),
            |(own_address, store, findings)| own_address.watch(store, findings),
        ));
        self.io_runtime.spawn(auxiliary(
            "member links",
            (self.status.subscribe(), Arc::clone(&self.findings)),
            |(status, findings)| links::watch_links(status, findings),
        ));
    }

    /// Starts PgBouncer control and webhook delivery.
    pub(super) fn start_notifications(&self) {
        self.poolers.start(self.status.subscribe(), now);
        let recorder = ProblemRecorder {
            status: self.status.subscribe(),
            lease: Arc::new(self.lease.clone()),
            proposer: self.proposer(),
        };
        self.io_runtime.spawn(auxiliary(
            "lasting problems",
            recorder,
            ProblemRecorder::run,
        ));
        webhooks::start(
            &self.config.webhooks,
            &self.config.shared,
            &self.config.state_dir,
            &self.status.subscribe(),
            self.proposer(),
            &self.webhook_stats,
            &self.findings.job_store,
        );
    }

    /// Starts the tasks that monitor and configure the local PostgreSQL server.
    pub(super) fn start_postgres_tasks(
        &self,
        hold: &RuntimeHold,
        backups: Option<base_backup::Backups>,
    ) {
        if let Some((postgres, _, _)) = &self.server {
            let declare = || self.findings.job_store.declare(JobKind::ArchiveCommand, "");
            let archive_command = self.config.has_external_archiver.then(declare);
            let tasks = BackgroundTasks {
                secrets: self.config.shared.clone(),
                durable: self.durable.clone(),
                me: self.config.name.clone(),
                postgres: postgres.clone(),
                postgres_status: self.seen.subscribe(),
                state: self.store.watch(),
                merged: self.merged.subscribe(),
                findings: Arc::clone(&self.findings),
            };
            tasks.load_collations_of_primary();
            let analyze_delay = self.config.reconcile.analyze_delay;
            let applier = QuorumApplier {
                postgres: postgres.clone(),
                durable: self.durable.clone(),
                lease: self.lease.clone(),
                store: self.store.clone(),
                report: self.report.subscribe(),
                findings: Arc::clone(&self.findings),
                status: self.quorum_status.clone(),
            };
            postgres.scrubber().compare_with(Arc::new(ComparedMembers {
                peers: self.backend.peers.for_bulk_calls(),
                status: self.status.subscribe(),
            }));
            let scrubs = auxiliary(
                "scrubber",
                (tasks.clone(), self.is_current.subscribe()),
                |(tasks, is_current)| Scrubber::new(tasks.clone(), tasks.durable).run(is_current),
            );
            let upgrades = UpgradeRunner {
                cluster: ClusterHandle::new(self.status.subscribe(), self.proposer()),
                postgres: postgres.clone(),
                is_current: self.is_current.subscribe(),
            };
            let shutdown = self.shutdown.clone();
            let prewarm = self.config.reconcile.prewarm;
            let start = run_when_released(hold.release.subscribe(), async move {
                tasks.start();
                if let Some(config) = prewarm {
                    tasks.spawn("prewarm", move |it| it.prewarm(config));
                }
                tokio::spawn(scrubs);
                tokio::spawn(auxiliary("upgrades", upgrades, UpgradeRunner::run));
                if let Some(delay) = analyze_delay {
                    tasks.spawn("analyze", move |it| it.analyze_after_promotion(delay));
                }
                tasks.spawn("stranded WAL", move |it| {
                    it.deliver_stranded_wal(backups.clone())
                });
                tasks.spawn("archive command", move |it| {
                    it.watch_archiver(archive_command.clone())
                });
                auxiliary("sync quorum", (applier, shutdown), |(it, stop)| {
                    it.run(stop)
                })
                .await;
            });
            self.io_runtime.spawn(start);
        }
    }

    /// Starts the tasks that verify certificates, and that install and renew those of the built-in CA.
    pub(super) fn start_certificates(
        &self,
        hold: &RuntimeHold,
        secret: crate::sys::secret::ClusterSecret,
        tls: crate::sys::tls::Tls,
    ) {
        self.io_runtime.spawn(auxiliary(
            "certificate checks",
            (
                Arc::new(self.config.clone()),
                tls.clone(),
                self.store.clone(),
                Arc::clone(&self.findings),
            ),
            |(config, tls, store, findings)| {
                crate::features::security::certificates::checks::watch(config, tls, store, findings)
            },
        ));
        self.io_runtime.spawn(auxiliary(
            "site certificates",
            (
                self.config.postgres.clone(),
                tls.clone(),
                self.status.subscribe(),
                Arc::clone(&self.findings),
            ),
            |(postgres, tls, status, findings)| {
                crate::features::security::certificates::site_link::watch(
                    postgres, tls, status, findings,
                )
            },
        ));
        let server = self.server.as_ref();
        let installer = crate::features::security::certificates::CertificateInstaller {
            me: self.config.name.clone(),
            node: self.node(),
            addresses: self.config.advertise.clone(),
            state_dir: self.config.state_dir.clone(),
            secret: secret.clone(),
            tls,
            is_configured: self.config.security.builtin_tls == Some(true),
            postgres: server.map(|(postgres, _, _)| postgres.clone()),
            state: self.store.watch(),
            is_current: self.is_current.subscribe(),
            propose: self.proposer(),
        };
        let task = auxiliary("certificates", installer, |it| it.run());
        self.io_runtime
            .spawn(run_when_released(hold.release.subscribe(), task));
        self.io_runtime.spawn(auxiliary(
            "client file",
            (
                self.config.name.clone(),
                self.config.state_dir.clone(),
                secret,
                self.store.watch(),
                self.is_current.subscribe(),
            ),
            |(name, directory, secret, state, is_current)| {
                super::client_file::run(name, directory, secret, state, is_current)
            },
        ));
    }

    /// Starts the member loop.
    pub(super) fn start_member_loop(&self, hold: &RuntimeHold, leaving: watch::Receiver<bool>) {
        let member_loop = MemberLoop {
            identity: MemberIdentity {
                me: self.config.name.clone(),
                node: self.node(),
                daemon_start: self.daemon_start.clone(),
                boot_id: clusterd_guard::clock::boot_id().ok(),
                addresses: self.config.advertise.clone(),
                tags: self.config.tags.clone(),
                is_witness: self.config.kind == MemberKind::Witness,
            },
            executor: self.executor(),
            guard: self.server.as_ref().map(|(_, _, guard)| guard.clone()),
            store: self.store.clone(),
            lease: self.lease.clone(),
            findings: Arc::clone(&self.findings),
            flush_marks: FlushMarkStore::open(&self.config.state_dir),
            quorum_status: self.quorum_status.subscribe(),
            merged: self.merged.subscribe(),
            is_current: self.is_current.subscribe(),
            clones_in_place: self.config.reconcile.clone_in_place,
            leaving,
            status: self.status.subscribe(),
            callbacks: self.callbacks.clone(),
            outputs: LoopOutputs {
                report: self.report.clone(),
                postgres: self.seen.clone(),
                loop_status: self.loop_status.clone(),
            },
        };
        let task = essential("member loop", member_loop.run(self.shutdown.clone()));
        self.io_runtime
            .spawn(run_when_released(hold.release.subscribe(), task));
    }

    /// Starts sending this member's reports to the leader.
    pub(super) fn start_reporter(&self) {
        let times = self.store.timers();
        let reporter = Reporter {
            backend: Arc::clone(&self.backend),
            own: self.report.subscribe(),
            loop_status: self.loop_status.subscribe(),
            stalled_after: times.lease * 3,
            merged: self.merged.clone(),
            view: self.view.clone(),
            is_current: self.is_current.clone(),
            limit: (times.renew * 2).max(Duration::from_millis(300)),
            is_supervised: self.config.guard.started_by == GuardStarter::Service,
        };
        tokio::spawn(essential(
            "reporter",
            reporter.run(self.shutdown.clone(), self.reexec.restarting()),
        ));
    }

    /// Starts the leader loop.
    pub(super) fn start_leader_loop(&self) {
        let initial_cluster = InitialCluster {
            cluster: self.config.cluster.clone(),
            settings: self.config.settings.clone(),
            requires_tls: self.config.security.wants_builtin_tls(),
            members: self
                .config
                .members
                .iter()
                .map(|member| (member.name.clone(), member.kind, member.address.clone()))
                .collect(),
        };
        let leader_loop = LeaderLoop {
            me: self.node(),
            store: self.store.clone(),
            backend: Arc::clone(&self.backend),
            initial_cluster,
        };
        tokio::spawn(essential(
            "leader loop",
            leader_loop.run(self.shutdown.clone()),
        ));
    }

    /// Returns the hold that delays every task that touches PostgreSQL.
    pub(super) fn hold(&self) -> RuntimeHold {
        RuntimeHold {
            release: watch::Sender::new(false),
            report: self.report.clone(),
            postgres_status: self.seen.subscribe(),
            leader_view: self.view.subscribe(),
        }
    }

    /// Returns the task that publishes the local status.
    pub(super) fn publisher(
        &self,
        not_granted: Vec<String>,
        telemetry: Telemetry,
    ) -> StatusPublisher {
        StatusPublisher {
            store: self.store.clone(),
            backend: Arc::clone(&self.backend),
            report: self.report.subscribe(),
            loop_status: self.loop_status.subscribe(),
            view: self.view.subscribe(),
            not_granted,
            callbacks: self.callbacks.clone(),
            webhooks: self.webhook_stats.subscribe(),
            status: self.status.clone(),
            telemetry,
        }
    }

    /// Returns `None` on a witness.
    fn executor(&self) -> Option<ActionExecutor> {
        let source = |cli, is_upstream| {
            Arc::new(runner::StandbySource {
                cli,
                is_upstream,
                status: self.status.subscribe(),
            }) as Arc<dyn Repository>
        };
        self.server
            .as_ref()
            .map(|(postgres, guard, _)| ActionExecutor {
                me: self.config.name.clone(),
                postgres: postgres.clone(),
                guard: Arc::clone(guard),
                durable: self.durable.clone(),
                lease: self.lease.clone(),
                wal_source: Arc::clone(&self.backend),
                proposer: self.proposer(),
                merged: self.merged.subscribe(),
                applied: self.store.watch(),
                callbacks: self.callbacks.clone(),
                poolers: self.poolers.clone(),
                coordinator: self.coordinator.clone(),
                repository: self
                    .planner
                    .clone()
                    .map(|planner| source(planner.cli, false)),
                upstream_repository: followed_programs(self.config).map(|cli| source(cli, true)),
                archive: super::quorum_recovery::own_archive(self.config),
                prefers_repository: self.config.reconcile.clone_from_backup,
                reexec: self.reexec.clone(),
            })
    }

    fn node(&self) -> NodeId {
        NodeId(self.store.identity().node_id)
    }

    pub(super) fn proposer(&self) -> Arc<dyn Propose> {
        Arc::clone(&self.backend) as Arc<dyn Propose>
    }
}
