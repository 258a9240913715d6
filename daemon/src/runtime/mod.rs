//! Builds the daemon's components and starts its tasks.
//!
//! The startup order is disk, listeners, Raft, PostgreSQL, control loops. Shutdown runs in reverse
//! and leaves PostgreSQL running, except in a container.

mod backup_tasks;
pub mod client_file;
mod components;
mod config_check;
mod container;
pub mod deferred;
pub mod forget;
mod from_config;
pub mod guard_unit;
mod hold;
mod host;
mod listeners;
mod loops;
pub mod own_address;
pub mod pid1;
mod publisher;
mod quorum_recovery;
pub mod signals;
pub mod startup;
mod subsystems;
mod switches;

use std::sync::Arc;

use anyhow::Context;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::config::Config;
use crate::config::load_record::LoadRecord;
use crate::features::adoption::{TakeOver, TakeoverContext};
use crate::features::snapshots;
use crate::raft::{self, Inbox};
use crate::reconcile::durable::DurableRecord;
use crate::runtime::startup::Prepared;
use crate::sys::reexec::Reexec;
use crate::sys::tasks;
use crate::sys::telemetry::Telemetry;
use components::Components;
use from_config::{classify_data_dir, open_postgres, raft_options};
use loops::start_loops;
use publisher::initial_report;
use signals::{ReloadRequests, Signals};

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
    /// Stored once the daemon listens and can be reloaded again.
    pub loaded: LoadRecord,
    /// What startup has found out about this host's address.
    pub own_address: own_address::OwnAddress,
}

/// Runs this member until it is signalled to stop. With `take_over`, the control loops start only
/// after the existing server has been stopped. Work that touches PostgreSQL or its files runs on
/// `io_runtime`, so that a stalled disk cannot delay a lease renewal.
///
/// # Errors
/// Startup failed, or an essential component has failed.
pub async fn run(
    mut inputs: Inputs,
    requests: ReloadRequests,
    io_runtime: Handle,
) -> anyhow::Result<()> {
    let take_over = inputs.take_over.take();
    let loaded = std::mem::take(&mut inputs.loaded);
    let config = inputs.config.clone();
    // Disk. (`startup` has already checked the ports.)
    let (reserve, durable) = open_state(&config)?;
    let (stop, shutdown) = watch::channel(false);

    // The PostgreSQL handle; the server is not started yet.
    let server = match &config.postgres {
        Some(_) => Some(io_runtime.spawn(open_postgres(config.clone())).await??),
        None => None,
    };
    let facade = server.as_ref().map(|server| server.0.clone());
    for (name, addresses) in facade.iter().flat_map(|it| it.config().resolved()) {
        crate::sys::resolver::remember(name, addresses);
    }
    if quorum_recovery::stop_if_superseded(&config, facade.clone(), &io_runtime).await? {
        // Exiting would only make the service manager restart the daemon.
        let mut signals = Signals::new(inputs.reexec, requests)?;
        loaded.store(&config.state_dir);
        signals.stop_or_reload().await;
        return Ok(());
    }
    let data_dir = match &take_over {
        Some(take_over) => take_over.data_dir(),
        None => classify_data_dir(facade.as_ref(), &durable).await?,
    };

    let components = Components::new(
        inputs,
        &io_runtime,
        server,
        durable.clone(),
        reserve,
        shutdown.clone(),
    )?;

    // Listeners, which are needed to form the Raft group.
    let inbox = Inbox::new(components.secret.clone());
    let apis = listeners::start(&components, &inbox).await?;
    tokio::spawn(log_group_status(inbox.clone()));
    let mut signals = Signals::new(components.reexec.clone(), requests)?;
    loaded.store(&config.state_dir);

    // Raft: wait until the group has formed or this member has been admitted.
    let raft_options = raft_options(&config, data_dir, &components.tls);
    let store = tokio::select! {
        started = raft::start(raft_options, inbox) => started?,
        () = signals.stop_or_reload() => return Ok(()),
    };
    quorum_recovery::start(&config, &apis.recoverer, &store);

    // Control loops.
    let first = initial_report(&config, &durable);
    let callbacks = components.callbacks.clone();
    let reexec = components.reexec.clone();
    // The poolers read what clients send, so they share no thread with the lease or the member loop.
    let (pooler_runtime, _keep_alive) = tasks::spawn_runtime("clusterd-pool")?;
    let (mut running, hold, snapshots) = start_loops(components, store.clone(), &pooler_runtime);
    snapshots::tasks::start(snapshots, shutdown.clone())?;
    tracing::info!(node = %store.identity().node_id, "clusterd is ready");
    let state = Arc::clone(&store.state().state);
    if state.open_recovery().is_some() {
        let preparing = quorum_recovery::prepare_survivor(apis.recoverer, state);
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
            durable: &durable,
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
    let ends_container = pid1::ends_container();
    let stopped = async {
        signals.stop_or_reload().await;
        if ends_container {
            Box::pin(apis.departure.run()).await;
        }
    };
    let ended = tokio::select! {
        () = stopped => Ok(()),
        served = apis.serving => match served {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(error.into()),
            Err(error) => Err(error.into()),
        },
        why = running.failed() => Err(anyhow::anyhow!(why)),
        why = tasks::fatal() => Err(anyhow::anyhow!(why)),
    };
    // The leader waits longer for a daemon that announces a restart. That helps only if PostgreSQL
    // is running, and PostgreSQL does not outlive its guard.
    let has_lost_guard = running.has_lost_guard();
    if !has_lost_guard {
        reexec.announce().await;
    }
    if ends_container || has_lost_guard {
        tracing::info!("clusterd is stopping");
    } else {
        // The guard and PostgreSQL keep running under the last lease deadline.
        tracing::info!("clusterd is stopping; PostgreSQL keeps running under the guard");
    }
    let _ = stop.send(true);
    running.lease.stop();
    tokio::join!(store.shutdown(), callbacks.join(), apis.audit_log.close());
    ended
}

/// Opens the state directory.
fn open_state(config: &Config) -> anyhow::Result<(raft::Reserve, DurableRecord)> {
    let activated = quorum_recovery::raft_directory(config).activate();
    activated.context("could not switch to the Raft store of a quorum recovery")?;
    let reserve = raft::Reserve::in_directory(&config.state_dir.join("raft"));
    reserve.release_for_state_files();
    let durable = DurableRecord::open(&config.state_dir)?;
    Ok((reserve, durable))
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
