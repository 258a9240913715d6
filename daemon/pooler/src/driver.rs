//! Makes a PgBouncer follow a plan: writes its files, and reloads, pauses and resumes it.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::features::endpoint::state::PoolUsage;
use cluster_core::features::endpoint::state::pool_mode::PoolMode;
use cluster_host::atomic_file::{self, Options};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::config::{PoolerConfig, ROUTE_FILE, route_file};
use crate::console::{self, Console, Session};
use crate::logins::{self, LoginWait, Stalled};
use crate::pools::{Backends, Overflow};
use crate::publish;
use crate::resolver::Resolver;
use crate::route::{Answer, Plan, Route};

/// An operator's PgBouncer is resumed after this time in any case, because it may serve other clusters
/// too. Longer than a switchover, but shorter than its default `query_wait_timeout`.
pub const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The default of `probe_limit`: a PgBouncer that answers later counts as hung.
const STEP_LIMIT: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The interval at which transactions are listed while clients are held.
const DRAIN_INTERVAL: Duration = Duration::from_millis(4);
/// How long PAUSE waits for server logins. The primary expects the answer to a round within 2.7 s.
const PAUSE_PATIENCE: Duration = Duration::from_secs(1);
/// The same for RELOAD and RECONNECT, while the primary stays the same.
const REFRESH_PATIENCE: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("could not write {}: {cause}", file.display())]
    Write { file: PathBuf, cause: io::Error },
    #[error("PgBouncer does not respond: {0}")]
    Console(#[from] console::Error),
    #[error("the primary has not supplied its access rules yet")]
    NoProfile,
    #[error("PgBouncer is restarting to change its pool mode")]
    Restarting,
}

/// Who configures the pooler.
pub enum Files {
    /// An operator, whose configuration includes this file.
    Included(PathBuf),
    /// This driver, in this directory, once the channel has a value.
    Generated(PathBuf, watch::Receiver<Option<PoolerConfig>>),
}

/// The result of the driver's latest step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DriverState {
    /// Whether the files have been written, so that PgBouncer can be started.
    pub is_configured: bool,
    /// `None` unless PgBouncer responds and follows the plan.
    pub usage: Option<PoolUsage>,
    /// The mode in which a PgBouncer with generated files was last seen to run.
    pub pool_mode: Option<PoolMode>,
    /// Why the step failed.
    pub failure: Option<String>,
}

/// Drives one PgBouncer.
pub struct Driver {
    console: Console,
    files: Files,
    session: Option<Session>,
    /// `None` in a new session.
    is_paused: Option<bool>,
    held_since: Option<Instant>,
    is_configured: bool,
    needs_reload: bool,
    has_moved: bool,
    /// That of the profile with which the pools were filled.
    defaults_hash: Option<i32>,
    /// The mode of the generated files, once this driver has written them.
    written_mode: Option<PoolMode>,
    /// The mode of the PgBouncer that runs from such files.
    running_mode: Option<PoolMode>,
    logins: LoginWait,
    overflow: Overflow,
    resolver: Resolver,
}

impl Driver {
    /// Creates a driver without connecting.
    pub fn new(console: Console, files: Files) -> Driver {
        Driver {
            console,
            files,
            session: None,
            is_paused: None,
            held_since: None,
            is_configured: false,
            needs_reload: false,
            has_moved: false,
            defaults_hash: None,
            written_mode: None,
            running_mode: None,
            logins: LoginWait::default(),
            overflow: Overflow::default(),
            resolver: Resolver::default(),
        }
    }

    /// Follows `plans` until that channel is closed.
    pub async fn run(
        mut self,
        mut plans: watch::Receiver<Plan>,
        answers: watch::Sender<Answer>,
        states: watch::Sender<DriverState>,
    ) {
        let mut failures = 0;
        loop {
            let plan = plans.borrow_and_update().clone();
            let result = timeout(STEP_LIMIT, Box::pin(self.step(&plan))).await;
            let result = result.unwrap_or(Err(console::Error::TimedOut(STEP_LIMIT).into()));
            let failure = result.as_ref().err().map(ToString::to_string);
            failures = if failure.is_some() { failures + 1 } else { 0 };
            if let (Some(error), Files::Included(_), 1) = (&failure, &self.files, failures) {
                tracing::warn!(error, "could not update the local PgBouncer; retrying");
            }
            // A pooler that cannot be reached must not block a switchover.
            let (usage, backends) = result
                .map(|(usage, pids)| (Some(usage), pids))
                .unwrap_or_default();
            let is_postponed = self.logins.end_step();
            let delay = match failures {
                0 if is_postponed => DRAIN_INTERVAL,
                0 if plan.route == Route::Hold && !backends.transactions.is_empty() => {
                    DRAIN_INTERVAL
                }
                1..=50 => RETRY_DELAY,
                _ => CHECK_INTERVAL,
            };
            let (round, is_configured) = (plan.round, self.is_configured);
            // The answer to a hold says that the pause is in effect.
            if !(is_postponed && plan.route == Route::Hold) {
                publish(&answers, Answer { round, backends });
            }
            publish(
                &states,
                DriverState {
                    is_configured,
                    usage,
                    pool_mode: self.running_mode.clone(),
                    failure,
                },
            );
            tokio::select! {
                changed = plans.changed() => if changed.is_err() { return },
                () = self.interrupted() => {}
                () = sleep(delay) => {}
            }
        }
    }

    /// Completes when PgBouncer has exited, or the configuration has changed.
    async fn interrupted(&mut self) {
        let closed = async {
            self.session.as_mut()?.closed().await;
            // The next step may fail before it takes the session, and must not be repeated at once.
            self.session = None;
            Some(())
        };
        let changed = async {
            match &mut self.files {
                Files::Generated(_, config) => config.changed().await.ok(),
                Files::Included(_) => None,
            }
        };
        tokio::select! {
            Some(()) = closed => {}
            Some(()) = changed => {}
            else => std::future::pending().await,
        }
    }

    /// Returns the usage, and the backends in use if the plan has a round.
    async fn step(&mut self, plan: &Plan) -> Result<(PoolUsage, Backends), Error> {
        if let Route::Serve(primary) = &plan.route {
            self.write_files(primary, plan).await?;
        }
        let is_generated = matches!(self.files, Files::Generated(..));
        // A failed or abandoned step leaves no session, so the next one assumes nothing.
        let session = match self.session.take() {
            Some(session) => session,
            None => {
                (self.is_paused, self.needs_reload) = (None, true);
                let session = self.console.connect().await?;
                if is_generated {
                    self.running_mode = Some(session.pool_mode().await?);
                }
                session
            }
        };
        if is_generated {
            self.is_paused = Some(session.is_paused().await?);
        }
        self.held_since = match plan.route {
            Route::Hold | Route::Off => self.held_since.or(Some(Instant::now())),
            Route::Unchanged | Route::Serve(_) => None,
        };
        let is_overdue = self
            .held_since
            .is_some_and(|since| since.elapsed() > MAX_PAUSE);
        match &plan.route {
            Route::Unchanged => {}
            Route::Serve(primary) => {
                self.follow_pool_mode(&session).await?;
                self.reload(&session).await?;
                if is_generated && plan.round == 0 {
                    self.follow_defaults(&session, plan).await?;
                }
                self.resume(&session).await?;
                self.finish_move(&session, primary).await?;
                if is_generated && plan.round == 0 {
                    session.reopen_databases().await?;
                }
            }
            Route::Hold | Route::Off if is_generated => {
                self.pause(&session, plan).await?;
                // A postponed reload may have the timeouts for this stop.
                if self.is_paused == Some(true) && self.is_configured && plan.route == Route::Hold {
                    self.reload(&session).await?;
                }
            }
            Route::Hold if !is_overdue => self.pause(&session, plan).await?,
            Route::Hold | Route::Off => self.resume(&session).await?,
        }
        let backends = match plan.round {
            0 => Backends::default(),
            _ => session.backends().await?,
        };
        let usage = session.usage().await?;
        if is_generated && matches!(plan.route, Route::Serve(_)) && usage.waiting_clients > 0 {
            self.overflow.refuse(&session).await?;
        } else {
            self.overflow = Overflow::default();
        }
        self.session = Some(session);
        Ok((usage, backends))
    }

    async fn write_files(&mut self, primary: &Address, plan: &Plan) -> Result<(), Error> {
        let mut pool_mode = None;
        let (route, others, mode) = match &self.files {
            Files::Included(file) => (file.clone(), Vec::new(), 0o666),
            Files::Generated(directory, config) => {
                let addresses = self.resolver.resolve(primary).await;
                let config = config.borrow();
                pool_mode = config.as_ref().map(|it| it.pool_mode.effective());
                let files = config.as_ref();
                let files = files.and_then(|it| {
                    it.files(
                        directory,
                        (primary, &addresses),
                        plan.profile.as_ref(),
                        plan.hold_seconds,
                    )
                });
                // The files of the previous process work until the primary answers. They are in memory.
                let is_routed = || {
                    std::fs::read_to_string(directory.join(ROUTE_FILE))
                        .is_ok_and(|it| it == route_file(primary))
                };
                if files.is_none() && is_routed() {
                    return Ok(());
                }
                let files = files.ok_or(Error::NoProfile)?.into_iter();
                let files = files.map(|(name, text)| (directory.join(name), text));
                (directory.join(ROUTE_FILE), files.collect(), 0o600)
            }
        };
        self.has_moved |= update(vec![(route, route_file(primary))], mode).await?;
        // If only some files are written, the next attempt must still reload.
        let had_to_reload = std::mem::replace(&mut self.needs_reload, true);
        self.written_mode = None;
        self.needs_reload = update(others, mode).await? || had_to_reload || self.has_moved;
        (self.is_configured, self.written_mode) = (true, pool_mode);
        Ok(())
    }

    /// A reload would change the mode under the connected clients, and so take their sessions from
    /// them without an error. PgBouncer's service starts it again.
    async fn follow_pool_mode(&self, session: &Session) -> Result<(), Error> {
        let Some(mode) = &self.written_mode else {
            return Ok(());
        };
        if self.running_mode.as_ref() == Some(mode) {
            return Ok(());
        }
        tracing::info!(%mode, "restarting PgBouncer to change its pool mode");
        // PgBouncer exits without a reply.
        let _ = session.rows("SHUTDOWN").await;
        Err(Error::Restarting)
    }

    async fn reload(&mut self, session: &Session) -> Result<(), Error> {
        // A login to the old primary may never finish.
        if self.needs_reload
            && self.written_mode == self.running_mode
            && (self.has_moved || self.logins.permits(session, REFRESH_PATIENCE).await?)
        {
            session.rows("RELOAD").await?;
            self.needs_reload = false;
        }
        Ok(())
    }

    /// Disconnects the clients that wait for the old primary. They reconnect at once, and PgBouncer
    /// would refuse them until a login to the new primary has succeeded.
    async fn finish_move(&mut self, session: &Session, primary: &Address) -> Result<(), Error> {
        if self.has_moved {
            sleep(DRAIN_INTERVAL).await;
            logins::finish(session).await?;
            let disconnected = session.kill_stranded_clients().await?;
            tracing::info!(%primary, disconnected, "PgBouncer now points to the primary");
            self.has_moved = false;
        }
        Ok(())
    }

    /// A pool gives every client the time zone and the date style of its first server connection, and
    /// with transaction pooling the statements that other clients have prepared. Sessions continue.
    async fn follow_defaults(&mut self, session: &Session, plan: &Plan) -> Result<(), Error> {
        let Some(profile) = &plan.profile else {
            return Ok(());
        };
        let is_changed = self
            .defaults_hash
            .is_some_and(|hash| hash != profile.defaults_hash);
        // A move replaces every connection in any case.
        if is_changed && !self.has_moved {
            if !self.logins.permits(session, REFRESH_PATIENCE).await? {
                return Ok(());
            }
            session.rows("RECONNECT").await?;
        }
        self.defaults_hash = Some(profile.defaults_hash);
        Ok(())
    }

    async fn pause(&mut self, session: &Session, plan: &Plan) -> Result<(), Error> {
        if self.is_paused == Some(true) {
            return Ok(());
        }
        let stalled = match (&plan.route, plan.round) {
            (Route::Hold, 0) => self.logins.follow_stalled(&session.servers().await?),
            _ => Stalled::Finished,
        };
        if stalled == Stalled::Waiting {
            return Ok(());
        }
        let sessions = tokio::try_join!(self.console.connect(), self.console.connect())?;
        if stalled == Stalled::Finished && !self.logins.permits(session, PAUSE_PATIENCE).await? {
            return Ok(());
        }
        Session::begin_pause(sessions.into()).await?;
        self.is_paused = Some(true);
        tracing::info!(
            is_planned = plan.round != 0,
            "PgBouncer holds new transactions"
        );
        Ok(())
    }

    async fn resume(&mut self, session: &Session) -> Result<(), Error> {
        if self.is_paused != Some(false) {
            session.resume().await?;
            if self.is_paused.replace(false) == Some(true) {
                tracing::info!("PgBouncer passes transactions again");
            }
        }
        Ok(())
    }
}

/// Writes the files of a passive site's pooler, which has no primary to follow.
///
/// # Errors
/// A file could not be written.
pub async fn write_passive_files(
    config: &PoolerConfig,
    directory: &Path,
    server: &Address,
) -> Result<(), String> {
    let files = config.passive_files(directory, server).into_iter();
    let files = files
        .map(|(name, text)| (directory.join(name), text))
        .collect();
    update(files, 0o600)
        .await
        .map(drop)
        .map_err(|error| error.to_string())
}

/// Writes the files whose content differs, and returns whether there were any.
async fn update(files: Vec<(PathBuf, String)>, mode: u32) -> Result<bool, Error> {
    let write = move || {
        let mut is_changed = false;
        for (file, text) in files {
            if std::fs::read(&file).is_ok_and(|old| old == text.as_bytes()) {
                continue;
            }
            let options = Options {
                mode,
                ..Options::unsynced()
            };
            atomic_file::replace(&file, text.as_bytes(), options)
                .map_err(|cause| Error::Write { file, cause })?;
            is_changed = true;
        }
        Ok(is_changed)
    };
    let written = tokio::task::spawn_blocking(write).await;
    written.map_err(|error| Error::Write {
        file: PathBuf::from(ROUTE_FILE),
        cause: io::Error::other(error),
    })?
}
