//! The only place that builds parts and starts tasks. Read it from top to bottom: the order is
//! disk, listeners, Raft, PostgreSQL, loops; shutdown is the reverse, and never touches PostgreSQL.

mod boarder;
mod loops;
mod parts;
mod signals;

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::anew::Anew;
use crate::api::{self, Listeners};
use crate::backup;
use crate::config::Config;
use crate::late::LateBackend;
use crate::lease::now;
use crate::local::Local;
use crate::poolers::Poolers;
use crate::raft::{self, Inbox};
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::foresight::BoardForesight;
use crate::secret::{AdminToken, ClusterSecret, Masks};
use crate::snapshot;
use crate::startup::{self, Prepared};
use crate::takeover::{Place, TakeOver};
use crate::telemetry::Telemetry;

use boarder::{first_board, first_report};
use loops::{Built, start_loops};
use parts::{
    backup_programs, backup_recipients, data_dir_word, open_postgres, raft_options, read_options,
    reads_repository, start_callbacks,
};
use signals::Signals;

/// What a run begins with.
pub struct Given {
    /// The config file, checked.
    pub config: Config,
    /// What needed root.
    pub prepared: Prepared,
    /// The log.
    pub telemetry: Telemetry,
    /// A server that runs already, and becomes the cluster's.
    pub take_over: Option<TakeOver>,
    /// How this process begins anew when its files have changed.
    pub anew: Anew,
}

/// Runs this member until it is told to stop. With `take_over`, its loops begin only after the server
/// that runs in its data directory has been stopped. Whatever touches PostgreSQL or its files runs
/// in the runtime `beside` this one: a disk that stands still must not hold up a renewal.
///
/// # Errors
/// It could not start, or a part that cannot be done without has failed.
pub async fn run(given: Given, beside: Handle) -> anyhow::Result<()> {
    let Given {
        config,
        prepared,
        telemetry,
        take_over,
        anew,
    } = given;
    // Disk. (The ports were tried before anything was made: see startup.)
    let reserve = raft::Reserve::in_directory(&config.state_dir.join("raft"));
    reserve.release_for_state_files();
    let durable = DurableRecord::open(&config.state_dir)?;
    let (stop, shutdown) = watch::channel(false);
    let daemon_start = format!("{:016x}", rand::random::<u64>());

    // PostgreSQL, as a façade: nothing is started yet.
    let server = match &config.postgres {
        Some(_) => Some(beside.spawn(open_postgres(config.clone())).await??),
        None => None,
    };
    let data_dir = match &take_over {
        Some(take_over) => take_over.data_dir(),
        None => data_dir_word(server.as_ref().map(|server| &server.0), &durable).await?,
    };

    let callbacks = start_callbacks(&config, &shutdown)?;
    let poolers = Poolers::open(config.pgbouncer.as_ref(), &config.state_dir)?;

    // Listeners: forming goes over them.
    let secret = ClusterSecret::new(config.security.cluster_secret.expose().trim().as_bytes());
    let tls = config.security.tls.clone();
    let late = LateBackend::default();
    let inbox = Inbox::new(secret.clone());
    let board = watch::Sender::new(Arc::new(first_board(&config, &durable, &prepared)));
    let leaving = watch::Sender::new(false);
    let turn = Arc::new(tokio::sync::Mutex::new(()));
    let backups = match (&config.backup, &server) {
        (Some(backup), Some((postgres, _, _))) => {
            let place = backup::Place {
                me: config.name.clone(),
                repository: backup.repository.clone(),
                options: backup.options.clone(),
                read_options: read_options(backup),
                stream_interval: backup.stream_interval,
                state_dir: config.state_dir.clone(),
                postgres: postgres.clone(),
                durable: durable.clone(),
                board: board.subscribe(),
                clock: now,
                turn: Arc::clone(&turn),
            };
            Some(backup::start(place, shutdown.clone())?)
        }
        (Some(_) | None, _) => None,
    };
    let planner = match (backup_programs(&config), &server) {
        (Some(programs), Some((postgres, _, _))) if reads_repository(&config) => {
            Some(backup::Planner {
                programs,
                postgres: postgres.clone(),
                board: board.subscribe(),
            })
        }
        (Some(_) | None, _) => None,
    };
    let (backups, archive) = backups.map(|it| (it.backups, it.archive)).unzip();
    let options = api::Options {
        http: config.listen.http.to_string(),
        grpc: config.listen.grpc.to_string(),
        headers: config.http_headers.clone(),
        tls: tls.clone(),
        token: config
            .security
            .admin_token
            .as_ref()
            .map(|token| AdminToken::new(token.expose()))
            .map(|token| token.only_from(config.security.write_allowlist.clone())),
        secret: secret.clone(),
    };
    let mut listeners = Listeners::open(&options).await?;
    listeners.open_local(&config.state_dir);
    let parts = api::Parts {
        board: board.subscribe(),
        lease: Arc::new(prepared.lease.clone()),
        propose: Arc::new(late.clone()),
        peer: Arc::new(late.clone()),
        try_settings: Arc::new(late.clone()),
        local: Arc::new(Local {
            me: config.name.clone(),
            board: board.subscribe(),
            propose: Arc::new(late.clone()),
            postgres: server.as_ref().map(|server| server.0.clone()),
            beside: beside.clone(),
            leaving: leaving.clone(),
            callbacks: callbacks.clone(),
            telemetry: telemetry.clone(),
            config: config.dump(),
            masks: Masks::new(config.secrets()),
        }),
        foresight: Arc::new(BoardForesight),
        backups: backups
            .clone()
            .map(|it| Arc::new(it) as Arc<dyn api::BackupControl>),
        restores: planner
            .clone()
            .map(|it| Arc::new(it) as Arc<dyn api::RestoreControl>),
        snapshots: api::snapshots::Shelf {
            folder: snapshot::folder(&config.state_dir),
            recipients: backup_recipients(&config),
        },
        extend: {
            let inbox = inbox.clone();
            Box::new(move |routes| {
                routes.add_service(api::raft::service(inbox));
            })
        },
    };
    let serving = tokio::spawn(listeners.serve(options, parts, shutdown.clone()));
    tokio::spawn(say_what_forming_waits_for(inbox.clone()));
    let mut signals = Signals::new(anew.clone())?;

    // Raft: waits until the group has formed or this member is let in.
    let raft_options = raft_options(&config, data_dir, tls.as_ref());
    let store = tokio::select! {
        started = raft::start_with_timers(raft_options, inbox, config.raft_preset) => started?,
        () = signals.any() => return Ok(()),
    };

    // Loops.
    let facade = server.as_ref().map(|server| server.0.clone());
    let first = first_report(&config, &durable);
    let record = durable.clone();
    let (mut running, hold, snapshots) = start_loops(Built {
        config: &config,
        prepared,
        store: store.clone(),
        server,
        durable,
        secret,
        tls,
        late,
        board,
        leaving,
        daemon_start,
        shutdown: shutdown.clone(),
        telemetry,
        beside: &beside,
        archive,
        turn,
        backups,
        planner,
        callbacks: callbacks.clone(),
        poolers,
        anew,
        reserve,
    });
    snapshot::start(snapshots, shutdown.clone())?;
    tracing::info!(node = %store.identity().node_id, "serves");
    if let Some((take_over, postgres)) = take_over.zip(facade) {
        let place = Place {
            config: &config,
            store: &store,
            postgres: &postgres,
            hold: &hold,
            durable: &record,
        };
        let handed_over = tokio::select! {
            handed_over = take_over.hand_over(&place, first) => handed_over?,
            () = signals.end() => {
                take_over.tell_interrupted();
                return Ok(());
            }
        };
        running.cgroup = late_guard(&config).await?;
        let seen = hold.seen.clone();
        tokio::spawn(async move { take_over.tell(handed_over, seen).await });
    }
    hold.release.send_replace(true);

    // Until told to stop, or a part has failed.
    let ended = tokio::select! {
        () = signals.any() => Ok(()),
        served = serving => match served {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(error.into()),
            Err(error) => Err(error.into()),
        },
        why = running.failed() => Err(anyhow::anyhow!(why)),
    };
    // The guard and PostgreSQL go on under the last deadline.
    tracing::info!("stops; PostgreSQL goes on under its guard");
    let _ = stop.send(true);
    running.lease.stop();
    tokio::join!(store.shutdown(), callbacks.ended());
    ended
}

/// The guard of a member whose old server has just been stopped; its control group.
async fn late_guard(config: &Config) -> anyhow::Result<Option<std::path::PathBuf>> {
    let hello = startup::reach_guard(config).await?;
    for wish in startup::missing(&hello) {
        tracing::warn!("{wish}");
    }
    Ok(hello.cgroup_path)
}

async fn say_what_forming_waits_for(inbox: Inbox) {
    let mut status = inbox.status();
    let mut said = None;
    loop {
        let now = status.borrow_and_update().clone();
        if said.as_ref() != Some(&now) {
            tracing::info!(group = ?now, "group");
        }
        said = Some(now);
        if status.changed().await.is_err() {
            return;
        }
    }
}
