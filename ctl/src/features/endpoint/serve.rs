//! `endpoint serve`: runs an application host's PgBouncer, and keeps it pointed at the primary.

use std::path::Path;
use std::time::Duration;

use cluster_core::features::endpoint::state::pool_mode::PoolMode;
use cluster_pooler::config::{MAIN_FILE, PoolerConfig};
use cluster_pooler::console::Console;
use cluster_pooler::driver::{Driver, DriverState, Files};
use cluster_pooler::publish;
use cluster_pooler::route::{self, Plan, Route, Source};
use cluster_proto::v1::PollPrimaryRequest;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::attachment::{self, CLUSTER_FILE, KnownCluster, OPTIONS_FILE, PoolerOptions, RUN_DIR};
use super::discovery::Views;
use crate::exit::{CliError, ExitKind};
use crate::host::{process, refused};

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stop waits for running transactions. Shorter than the unit's `TimeoutStopSec`.
const STOP_LIMIT: Duration = Duration::from_millis(2500);

/// Runs until SIGINT or SIGTERM. After an error, its supervisor starts it again.
pub(super) async fn run() -> Result<(), CliError> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_target(false)
        .without_time()
        .init();
    let missing = || refused("this host is not attached (see `clusterctl endpoint attach`)");
    let mut options: PoolerOptions = attachment::load(OPTIONS_FILE)?.ok_or_else(missing)?;
    let known =
        watch::Sender::new(attachment::load::<KnownCluster>(CLUSTER_FILE)?.ok_or_else(missing)?);
    let (port, token, views) = (options.port, options.token.clone(), Views::default());
    let (config, sources, answers) = (
        watch::Sender::<Option<PoolerConfig>>::default(),
        watch::Sender::default(),
        watch::Sender::default(),
    );
    let (plans, states) = (watch::Sender::default(), watch::Sender::default());

    let console = Console::over_socket(Path::new(RUN_DIR), port);
    let driver = Driver::new(
        console.clone(),
        Files::Generated(RUN_DIR.into(), config.subscribe()),
    );
    // Hosts that were cloned from one image can have the same name.
    let pooler = format!(
        "{} #{:04x}",
        cluster_host::system::host_name(),
        rand::random::<u16>()
    );
    let poll = |holder, request| {
        let (pooler, is_awaited) = (pooler.clone(), true);
        let is_confirmed = |it: &PoolerConfig| it.pool_mode != PoolMode::Unconfirmed;
        let has_confirmed_mode = config.borrow().as_ref().is_none_or(is_confirmed);
        views.poll(
            holder,
            PollPrimaryRequest {
                pooler,
                is_awaited,
                has_confirmed_mode,
                ..request
            },
        )
    };
    let configure = async {
        loop {
            publish(&config, Some(options.pooler_config(port, &known.borrow())));
            sleep(RELOAD_INTERVAL).await;
            match attachment::load(OPTIONS_FILE) {
                Ok(Some(current)) => options = current,
                Ok(None) => {}
                Err(error) => tracing::warn!(error = error.message, "could not reread the options"),
            }
        }
    };
    let (answered, planned, driven) = (answers.subscribe(), plans.subscribe(), states.subscribe());
    let mut terminate = signal(SignalKind::terminate()).map_err(CliError::unexpected)?;
    let mut pgbouncer = Box::pin(run_unless_stopped(
        driven.clone(),
        sources.subscribe(),
        plans.subscribe(),
    ));
    let failure = tokio::select! {
        // With the unit of an earlier release, PgBouncer gets the signal too.
        biased;
        Ok(()) = tokio::signal::ctrl_c() => None,
        _ = terminate.recv() => None,
        exit = &mut pgbouncer => Some(exit),
        () = Box::pin(configure) => unreachable!("the loop does not end"),
        () = Box::pin(views.follow(&known, &token)) => Some("the members are no longer watched".to_owned()),
        () = views.derive(&sources) => Some("the members are no longer watched".to_owned()),
        () = Box::pin(route::follow(sources.subscribe(), answered, plans, poll)) => Some("the primary is no longer polled".to_owned()),
        () = Box::pin(driver.run(planned, answers, states)) => Some("the primary is no longer polled".to_owned()),
    };
    if let Some(text) = failure {
        return Err(CliError::new(ExitKind::Failed, text));
    }
    if driven.borrow().is_configured {
        let stop = console.run(STOP_LIMIT, async |session| {
            session.prepare_shutdown().await?;
            session.rows("SHUTDOWN WAIT_FOR_SERVERS").await
        });
        // PgBouncer is killed if it outlasts the limit.
        let _ = timeout(STOP_LIMIT, async { tokio::join!(stop, pgbouncer) }).await;
    }
    Ok(())
}

/// Runs PgBouncer except while the cluster is stopped, so that clients are refused instead of held.
async fn run_unless_stopped(
    states: watch::Receiver<DriverState>,
    mut sources: watch::Receiver<Source>,
    mut plans: watch::Receiver<Plan>,
) -> String {
    loop {
        let is_stopped = async { sources.wait_for(|it| *it == Source::Off).await.is_ok() };
        tokio::select! {
            exit = run_pgbouncer(states.clone()) => return exit,
            true = is_stopped => tracing::info!("stopped PgBouncer, because the cluster is stopped"),
        }
        // Hosts that are powered off no longer report the stop, so only a primary ends it.
        let _ = sources
            .wait_for(|it| matches!(it, Source::Granted { .. }))
            .await
            .map(drop);
        let _ = plans
            .wait_for(|it| matches!(it.route, Route::Serve(_)))
            .await
            .map(drop);
    }
}

/// Starts PgBouncer once it has its files, and describes how it ended.
async fn run_pgbouncer(mut states: watch::Receiver<DriverState>) -> String {
    let _ = states.wait_for(|state| state.is_configured).await.map(drop);
    let mut command = tokio::process::Command::from(process::command("pgbouncer"));
    match command
        .arg(Path::new(RUN_DIR).join(MAIN_FILE))
        .kill_on_drop(true)
        .status()
        .await
    {
        Ok(status) => format!("PgBouncer has exited ({status})"),
        Err(error) => format!("could not run PgBouncer: {error}"),
    }
}
