//! Builds the daemon's components and starts its tasks.
//!
//! The startup order is disk, listeners, Raft, PostgreSQL, control loops. Shutdown runs in reverse
//! and leaves PostgreSQL running.

mod client_file;
pub mod deferred;
pub mod forget;
mod from_config;
mod loops;
pub mod pid1;
mod publisher;
mod quorum_recovery;
mod signals;
pub mod startup;
mod subsystems;

use std::sync::Arc;

use anyhow::Context;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::api::{self, Listeners};
use crate::audit::{self, AuditLog};
use crate::backup;
use crate::backup::control::{BackupControl, RestoreControl};
use crate::backup::snapshot;
use crate::config::Config;
use crate::fencing::lease::now;
use crate::notify::pgbouncer::PgBouncers;
use crate::ops::local::LocalOperations;
use crate::raft::{self, Inbox};
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::leader::forecast::DecisionForecast;
use crate::runtime::deferred::DeferredBackend;
use crate::runtime::startup::Prepared;
use crate::sys::reexec::Reexec;
use crate::sys::secret::{AdminToken, ClusterSecret, Redactor};
use crate::sys::telemetry::Telemetry;
use crate::takeover::{TakeOver, TakeoverContext};

use from_config::{
    backup_programs, backup_recipients, classify_data_dir, open_postgres, raft_options,
    read_options, reads_repository, start_callbacks,
};
use loops::{Components, start_loops};
use publisher::{initial_report, initial_status};
use signals::Signals;

/// The inputs to `run`.
pub struct Inputs {
    /// The validated configuration.
    pub config: Config,
    /// The result of privileged startup.
    pub prepared: Prepared,
    /// Logging control.
    pub telemetry: Telemetry,
    /// A running server to be taken over by the cluster.
    pub take_over: Option<TakeOver>,
    /// Re-executes the daemon when its configuration files change.
    pub reexec: Reexec,
}

/// Runs this member until it is signalled to stop. With `take_over`, the control loops start only
/// after the existing server has been stopped. Work that touches PostgreSQL or its files runs on
/// `io_runtime`, so that a stalled disk cannot delay a lease renewal.
///
/// # Errors
/// Startup failed, or an essential component has failed.
pub async fn run(inputs: Inputs, io_runtime: Handle) -> anyhow::Result<()> {
    let Inputs {
        config,
        prepared,
        telemetry,
        take_over,
        reexec,
    } = inputs;
    // Disk. (`startup` has already checked the ports.)
    let activated = quorum_recovery::raft_directory(&config).activate();
    activated.context("could not switch to the Raft store of a quorum recovery")?;
    let reserve = raft::Reserve::in_directory(&config.state_dir.join("raft"));
    reserve.release_for_state_files();
    let durable = DurableRecord::open(&config.state_dir)?;
    let (stop, shutdown) = watch::channel(false);
    let daemon_start = format!("{:016x}", rand::random::<u64>());

    // The PostgreSQL handle; the server is not started yet.
    let server = match &config.postgres {
        Some(_) => Some(io_runtime.spawn(open_postgres(config.clone())).await??),
        None => None,
    };
    let facade = server.as_ref().map(|server| server.0.clone());
    if quorum_recovery::stop_if_superseded(&config, facade.clone(), &io_runtime).await? {
        // Exiting would only make the service manager restart the daemon.
        Signals::new(reexec)?.stop_or_reload().await;
        return Ok(());
    }
    let data_dir = match &take_over {
        Some(take_over) => take_over.data_dir(),
        None => classify_data_dir(server.as_ref().map(|server| &server.0), &durable).await?,
    };

    let callbacks = start_callbacks(&config, &shutdown)?;
    let poolers = PgBouncers::open(config.pgbouncer.as_ref(), &config.state_dir)?;

    // Listeners, which are needed to form the Raft group.
    let alternate = config.security.alternate_cluster_secret.as_ref();
    let secret = ClusterSecret::new(config.security.cluster_secret.expose().trim().as_bytes())
        .with_alternate(alternate.map(|secret| secret.expose().trim().as_bytes()));
    let tls = config.security.tls.clone().unwrap_or_default();
    let tls = tls.for_member(config.name.as_str(), &secret, config.security.builtin_tls)?;
    let deferred = DeferredBackend::default();
    let inbox = Inbox::new(secret.clone());
    let status = watch::Sender::new(Arc::new(initial_status(&config, &durable, &prepared)));
    let leaving = watch::Sender::new(false);
    let backup_lock = Arc::new(tokio::sync::Mutex::new(()));
    let backups = match (&config.backup, &server) {
        (Some(backup), Some((postgres, _, _))) => {
            let context = backup::BackupContext {
                me: config.name.clone(),
                repository: backup.repository.clone(),
                options: backup.options.clone(),
                read_options: read_options(backup),
                stream_interval: backup.stream_interval,
                state_dir: config.state_dir.clone(),
                postgres: postgres.clone(),
                durable: durable.clone(),
                status: status.subscribe(),
                clock: now,
                backup_lock: Arc::clone(&backup_lock),
            };
            Some(backup::start(context, shutdown.clone())?)
        }
        (Some(_) | None, _) => None,
    };
    let planner = match (backup_programs(&config), &server) {
        (Some(programs), Some((postgres, _, _))) if reads_repository(&config) => {
            Some(backup::RestorePlanner {
                cli: programs,
                postgres: postgres.clone(),
                status: status.subscribe(),
            })
        }
        (Some(_) | None, _) => None,
    };
    let (backups, archive) = backups
        .map(|started| (started.backups, started.archive))
        .unzip();
    let options = api::Options {
        http: config.listen.http.to_string(),
        grpc: config.listen.grpc.to_string(),
        headers: config.http_headers.clone(),
        tls: tls.clone(),
        token: config
            .security
            .admin_token
            .as_ref()
            .map(|token| AdminToken::new(token.expose())),
        access: api::access::Policy {
            alternate_token: config
                .security
                .alternate_admin_token
                .as_ref()
                .map(|token| AdminToken::new(token.expose())),
            require_viewer: config.security.require_viewer,
            write_allowlist: config.security.write_allowlist.clone(),
            enrollment: crate::ops::enrollment::Enrollment::from_config(&config),
        },
        secret: secret.clone(),
    };
    crate::certificates::load_saved(&config.state_dir, &tls);
    let mut listeners = Listeners::open(&options).await?;
    listeners.open_local(&config.state_dir);
    let recoverer = quorum_recovery::recoverer(
        &config,
        status.subscribe(),
        &durable,
        &reexec,
        facade.clone(),
        &io_runtime,
    );
    let recovery_service = api::grpc::recovery::RecoveryService {
        recoverer: Arc::clone(&recoverer),
        secret: secret.clone(),
    };
    let audit_log = AuditLog::new(&config.state_dir);
    let proposer = Arc::new(deferred.clone());
    audit::start(&audit_log, status.subscribe(), proposer, &io_runtime);
    if let Some(backups) = &backups {
        let copying = audit::copy_to_repository(audit_log.clone(), backups.clone());
        backups.runtime.spawn(copying);
    }
    let parts = api::Dependencies {
        local_status: status.subscribe(),
        lease: Arc::new(prepared.lease.clone()),
        propose: Arc::new(deferred.clone()),
        peer: Arc::new(deferred.clone()),
        validator: Arc::new(deferred.clone()),
        local: Arc::new(LocalOperations {
            me: config.name.clone(),
            status: status.subscribe(),
            propose: Arc::new(deferred.clone()),
            postgres: server.as_ref().map(|server| server.0.clone()),
            io_runtime: io_runtime.clone(),
            leaving: leaving.clone(),
            callbacks: callbacks.clone(),
            telemetry: telemetry.clone(),
            config: config.dump(),
            masks: Redactor::new(config.secrets()),
            advisor: crate::ops::advisories::Advisor::new(&config, tls.clone()),
        }),
        replication_roles: config.postgres.as_ref().map(|postgres| {
            crate::ops::sites::ReplicationRoles {
                replication: postgres.replication.name.clone(),
                rewind: postgres.rewind.name.clone(),
            }
        }),
        forecast: Arc::new(DecisionForecast),
        backups: backups
            .clone()
            .map(|backups| Arc::new(backups) as Arc<dyn BackupControl>),
        restores: planner
            .clone()
            .map(|planner| Arc::new(planner) as Arc<dyn RestoreControl>),
        upstream: from_config::followed_programs(&config),
        snapshots: crate::ops::snapshots::SnapshotStore {
            directory: snapshot::directory(&config.state_dir),
            recipients: backup_recipients(&config),
        },
        audit: audit_log.clone(),
        extend: {
            let inbox = inbox.clone();
            Box::new(move |routes| {
                routes.add_service(api::grpc::raft::service(inbox));
                recovery_service.add_to(routes);
            })
        },
    };
    let serving = tokio::spawn(listeners.serve(options, parts, shutdown.clone()));
    tokio::spawn(log_group_status(inbox.clone()));
    let mut signals = Signals::new(reexec.clone())?;

    // Raft: wait until the group has formed or this member has been admitted.
    let raft_options = raft_options(&config, data_dir, &tls);
    let store = tokio::select! {
        started = raft::start(raft_options, inbox) => started?,
        () = signals.stop_or_reload() => return Ok(()),
    };
    quorum_recovery::start(&config, &recoverer, &store);

    // Control loops.
    let first = initial_report(&config, &durable);
    let record = durable.clone();
    let (mut running, hold, snapshots) = start_loops(Components {
        config: &config,
        prepared,
        store: store.clone(),
        server,
        durable,
        secret,
        tls,
        deferred,
        status,
        leaving,
        daemon_start,
        shutdown: shutdown.clone(),
        telemetry,
        io_runtime: &io_runtime,
        archive,
        backup_lock,
        backups,
        planner,
        callbacks: callbacks.clone(),
        poolers,
        reexec,
        reserve,
    });
    snapshot::start(snapshots, shutdown.clone())?;
    tracing::info!(node = %store.identity().node_id, "clusterd is ready");
    let state = Arc::clone(&store.state().state);
    if state.open_recovery().is_some() {
        let preparing = quorum_recovery::prepare_survivor(recoverer, state);
        tokio::select! {
            prepared = io_runtime.spawn(preparing) => prepared?,
            () = signals.stop() => return Ok(()),
        }
    }
    if let Some((take_over, postgres)) = take_over.zip(facade) {
        let context = TakeoverContext {
            config: &config,
            store: &store,
            postgres: &postgres,
            hold: &hold,
            durable: &record,
        };
        let handed_over = tokio::select! {
            handed_over = take_over.hand_over(&context, first) => handed_over?,
            () = signals.stop() => {
                take_over.report_interruption();
                return Ok(());
            }
        };
        running.cgroup = start_guard_after_takeover(&config).await?;
        let seen = hold.postgres_status.clone();
        tokio::spawn(async move { take_over.report_completion(handed_over, seen).await });
    }
    hold.release.send_replace(true);

    // Run until a stop signal arrives or a component fails.
    let ended = tokio::select! {
        () = signals.stop_or_reload() => Ok(()),
        served = serving => match served {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(error.into()),
            Err(error) => Err(error.into()),
        },
        why = running.failed() => Err(anyhow::anyhow!(why)),
    };
    // The guard and PostgreSQL keep running under the last lease deadline.
    tracing::info!("clusterd is stopping; PostgreSQL keeps running under the guard");
    let _ = stop.send(true);
    running.lease.stop();
    tokio::join!(store.shutdown(), callbacks.join(), audit_log.close());
    ended
}

/// Starts the guard after a takeover has stopped the old server, and returns its cgroup.
async fn start_guard_after_takeover(config: &Config) -> anyhow::Result<Option<std::path::PathBuf>> {
    let hello = startup::connect_guard(config).await?;
    for message in startup::denied_resources(&hello) {
        tracing::warn!("{message}");
    }
    Ok(hello.cgroup_path)
}

async fn log_group_status(inbox: Inbox) {
    let mut status = inbox.status();
    let mut logged = None;
    loop {
        let current = status.borrow_and_update().clone();
        if logged.as_ref() != Some(&current) {
            match &current {
                raft::GroupStatus::Starting => tracing::info!("opening the Raft store"),
                raft::GroupStatus::Waiting(reason) => {
                    tracing::info!(reason = reason.as_str(), "waiting to join the Raft group");
                }
                raft::GroupStatus::Member(identity) => tracing::info!(
                    cluster_id = identity.cluster_id.as_str(),
                    generation = identity.generation,
                    node = identity.node_id,
                    "joined the Raft group"
                ),
            }
        }
        logged = Some(current);
        if status.changed().await.is_err() {
            return;
        }
    }
}
