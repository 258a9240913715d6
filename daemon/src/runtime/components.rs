//! The components that exist before the Raft group has formed.

use std::sync::Arc;

use cluster_core::features::backups::state::archive_report::ArchiveReport;
use cluster_postgres::Postgres;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::Inputs;
use super::from_config::{backup_programs, read_options, reads_repository, start_callbacks};
use super::publisher::initial_status;
use crate::config::Config;
use crate::features::backups;
use crate::features::backups::jobs::base_backup;
use crate::features::endpoint::pgbouncer::{Coordinator, ListedPoolers};
use crate::features::notifications::callbacks::Callbacks;
use crate::features::restore::runner;
use crate::fencing::guard_client::Guard;
use crate::fencing::host_clock::now;
use crate::fencing::supervisor::GuardSupervisor;
use crate::raft::Reserve;
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::local_status::LocalStatus;
use crate::runtime::deferred::DeferredBackend;
use crate::runtime::own_address::OwnAddress;
use crate::runtime::startup::Prepared;
use crate::sys::reexec::Reexec;
use crate::sys::secret::ClusterSecret;
use crate::sys::telemetry::Telemetry;
use crate::sys::tls::Tls;

/// The components that `start_loops` connects.
pub(super) struct Components<'a> {
    pub(super) config: Config,
    pub(super) prepared: Prepared,
    pub(super) server: Option<(Postgres, Arc<GuardSupervisor>, Guard)>,
    pub(super) durable: DurableRecord,
    pub(super) secret: ClusterSecret,
    pub(super) tls: Tls,
    pub(super) deferred: DeferredBackend,
    pub(super) status: watch::Sender<Arc<LocalStatus>>,
    pub(super) leaving: watch::Sender<bool>,
    pub(super) daemon_start: String,
    pub(super) shutdown: watch::Receiver<bool>,
    pub(super) telemetry: Telemetry,
    pub(super) io_runtime: &'a Handle,
    pub(super) archive: Option<watch::Receiver<Option<ArchiveReport>>>,
    pub(super) backup_lock: Arc<tokio::sync::Mutex<()>>,
    pub(super) backups: Option<base_backup::Backups>,
    pub(super) planner: Option<runner::RestorePlanner>,
    pub(super) callbacks: Callbacks,
    pub(super) poolers: ListedPoolers,
    pub(super) coordinator: Coordinator,
    pub(super) reexec: Reexec,
    pub(super) reserve: Reserve,
    pub(super) own_address: OwnAddress,
}

impl<'a> Components<'a> {
    /// Also starts the callbacks and WAL archiving.
    pub(super) fn new(
        inputs: Inputs,
        io_runtime: &'a Handle,
        server: Option<(Postgres, Arc<GuardSupervisor>, Guard)>,
        durable: DurableRecord,
        reserve: Reserve,
        shutdown: watch::Receiver<bool>,
    ) -> anyhow::Result<Self> {
        let (config, prepared) = (inputs.config, inputs.prepared);
        let callbacks = start_callbacks(&config, &shutdown)?;
        let poolers = ListedPoolers::open(config.pgbouncer.as_ref(), &config.state_dir)?;

        let alternate = config.security.alternate_cluster_secret.as_ref();
        let secret = ClusterSecret::new(config.security.cluster_secret.expose().trim().as_bytes())
            .with_alternate(alternate.map(|secret| secret.expose().trim().as_bytes()));
        let tls = config.security.tls.clone().unwrap_or_default();
        let tls = tls.with_source_cas(config.security.source_cas.clone());
        let tls = tls.for_member(
            config.name.as_str(),
            &secret,
            config.security.wants_builtin_tls(),
        )?;
        tls.set_switches(super::switches::saved(&config.state_dir));
        let status = watch::Sender::new(Arc::new(initial_status(&config, &durable, &prepared)));
        let backup_lock = Arc::new(tokio::sync::Mutex::new(()));
        let backups = match (&config.backup, &server) {
            (Some(backup), Some((postgres, _, _))) => {
                let context = backups::tasks::BackupContext {
                    me: config.name.clone(),
                    repository: backup.repository.clone(),
                    options: backup.options.clone(),
                    read_options: read_options(backup),
                    upstream: config
                        .upstream_repository
                        .as_ref()
                        .map(|it| it.repository.clone()),
                    binary: config.backup_binary.clone(),
                    stream_interval: backup.stream_interval,
                    state_dir: config.state_dir.clone(),
                    postgres: postgres.clone(),
                    durable: durable.clone(),
                    status: status.subscribe(),
                    clock: now,
                    backup_lock: Arc::clone(&backup_lock),
                };
                Some(backups::tasks::start(context, shutdown.clone())?)
            }
            (Some(_) | None, _) => None,
        };
        let planner = match (backup_programs(&config), &server) {
            (Some(programs), Some((postgres, _, _))) if reads_repository(&config) => {
                Some(runner::RestorePlanner {
                    cli: programs,
                    sandboxes: Default::default(),
                    postgres: postgres.clone(),
                    status: status.subscribe(),
                })
            }
            (Some(_) | None, _) => None,
        };
        let (backups, archive) = backups
            .map(|started| (started.backups, started.archive))
            .unzip();
        Ok(Components {
            config,
            prepared,
            server,
            durable,
            secret,
            tls,
            deferred: DeferredBackend::default(),
            status,
            leaving: watch::Sender::new(false),
            daemon_start: format!("{:016x}", rand::random::<u64>()),
            shutdown,
            telemetry: inputs.telemetry,
            io_runtime,
            archive,
            backup_lock,
            backups,
            planner,
            callbacks,
            poolers,
            coordinator: Coordinator::default(),
            reexec: inputs.reexec,
            own_address: inputs.own_address,
            reserve,
        })
    }
}
