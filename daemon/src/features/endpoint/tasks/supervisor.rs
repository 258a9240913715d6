//! Starts and stops the pooler's units on this host, and checks that they work.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::endpoint::state::EndpointReport;
use cluster_core::features::endpoint::state::setting::{AddressKind, Endpoint};
use cluster_pooler::config::{AUTH_DATABASE, AUTH_QUERY, MAIN_FILE, PASSIVE_FILE, PoolerConfig};
use cluster_pooler::console::Console;
use cluster_pooler::driver::{Driver, DriverState, Files, write_passive_files};
use cluster_pooler::publish;
use cluster_pooler::route::{Plan, Route};
use cluster_pooler::services::{DIRECTORY, Request, runs_keepalived};
use nix::unistd::{AccessFlags, access};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::EndpointTasks;
use super::addresses::held;
use super::services::Services;
use crate::features::endpoint::status::is_other_pooler_ready;
use crate::reconcile::local_status::LocalStatus;

const TICK: Duration = Duration::from_secs(1);
/// The interval between test queries. They keep the pool for password lookups from closing.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_LIMIT: Duration = Duration::from_secs(5);
/// A pooler is not ready once logins have failed for this long, which exceeds a blip.
const LOGIN_GRACE: Duration = Duration::from_secs(10);
/// A pooler that is not ready is restarted after this time.
const RESTART_AFTER: Duration = Duration::from_secs(25);
/// A fault is reported once it has lasted this long, which a restart of a service does not.
const GRACE: Duration = Duration::from_secs(3);
const REMEDY: &str = "see `journalctl -u clusterd-pooler -u clusterd-vip` on this host, or without systemd the log of clusterd; clusterd restarts them by itself";

impl Services {
    /// Stops the units unless their files show that they are stopped. `port` is the pooler's, if known.
    async fn stop(&mut self, port: Option<u16>) {
        if let Some(port) = port.filter(|_| has_pooler()) {
            // If this fails, idle clients delay the stop until the unit's timeout.
            let _ = Console::over_socket(Path::new(DIRECTORY), port)
                .run(TICK / 2, async |session| session.prepare_shutdown().await)
                .await;
        }
        if is_started() {
            self.request(Request::Stop, Some(TICK)).await;
        }
    }
}

/// These files are in memory, so the test does not block.
fn is_started() -> bool {
    has_pooler() || is_passive() || runs_keepalived(AddressKind::Pooler)
}

fn is_passive() -> bool {
    Path::new(DIRECTORY).join(PASSIVE_FILE).exists()
}

fn has_pooler() -> bool {
    Path::new(DIRECTORY).join(MAIN_FILE).exists()
}

/// Stops PgBouncer without systemd, which takes no request while the host shuts down. Its clients
/// must be disconnected before the address moves. The unit does not restart without the file.
async fn shut_down_pooler(port: u16) {
    let console = Console::over_socket(Path::new(DIRECTORY), port);
    let _ = std::fs::remove_file(Path::new(DIRECTORY).join(MAIN_FILE));
    // PgBouncer exits without a reply.
    let _ = console
        .run(TICK, async |session| session.rows("SHUTDOWN").await)
        .await;
}

/// The channels between the tasks of one pooler.
#[derive(Default)]
struct Channels {
    config: watch::Sender<Option<PoolerConfig>>,
    plans: watch::Sender<Plan>,
    states: watch::Sender<DriverState>,
    /// The result of the last test query.
    probe: watch::Sender<Option<Result<(), String>>>,
    /// Whether those have failed for [`LOGIN_GRACE`].
    logins_fail: watch::Sender<bool>,
}

impl EndpointTasks {
    /// Follows the setting `endpoint` until the status is no longer published.
    pub(super) async fn supervise(self: Arc<Self>) {
        let (mut updates, mut services) = (self.status.clone(), Services::default());
        let (mut is_clean, mut last_port) = (false, None);
        while updates.changed().await.is_ok() {
            let status = Arc::clone(&updates.borrow_and_update());
            if !self.knows_setting(&status) {
                continue;
            }
            if let Some(port) = self
                .setting()
                .filter(|it| it.has_pooler)
                .map(|endpoint| endpoint.port)
            {
                self.findings.require_check(Code::Endpoint, TICK);
                if !Box::pin(self.run_pooler(port, &mut services)).await {
                    return;
                }
                (is_clean, last_port) = (false, Some(port));
            }
            if !is_clean {
                services.stop(last_port).await;
                is_clean = !is_started();
            }
            if is_clean {
                self.findings.withdraw_check(Code::Endpoint);
                self.findings.set_endpoint(None);
            }
        }
    }

    /// Runs until the endpoint is disabled or gets another port. Returns false if the daemon exits
    /// instead, which the units outlive.
    async fn run_pooler(&self, port: u16, services: &mut Services) -> bool {
        let channels = Channels::default();
        let console = Console::over_socket(Path::new(DIRECTORY), port);
        let files = Files::Generated(DIRECTORY.into(), channels.config.subscribe());
        let driver = Driver::new(console.clone(), files);
        let follow = self.follow(
            driver,
            true,
            channels.plans.clone(),
            channels.states.clone(),
        );
        let maintain = async {
            let (mut plans, mut states) = (channels.plans.subscribe(), channels.states.subscribe());
            let (mut probe, mut failing_since) = (channels.probe.subscribe(), None);
            let (mut worked_at, mut was_off) = (Instant::now(), false);
            while let Some(endpoint) = self.setting().filter(|it| it.has_pooler && it.port == port)
            {
                let route = plans.borrow_and_update().route.clone();
                let state = channels.states.borrow().clone();
                let is_broken = state.usage.is_none() || *channels.logins_fail.borrow();
                if !(is_broken && state.is_configured && matches!(route, Route::Serve(_))) {
                    worked_at = Instant::now();
                } else if worked_at.elapsed() > RESTART_AFTER {
                    self.stop_broken_pooler(port, services).await;
                    worked_at = Instant::now();
                }
                // Stopping the units takes seconds, in which the last report would no longer be true.
                if !std::mem::replace(&mut was_off, route == Route::Off) && was_off {
                    self.report(&endpoint, &channels, Ok(false), &mut None);
                }
                let began = Instant::now();
                let result = Box::pin(self.maintain(&endpoint, &route, &channels, services)).await;
                if services.outcome().is_ok() {
                    // A busy host takes long to start the units, which is no fault.
                    failing_since = failing_since.map(|since| since + began.elapsed());
                }
                self.report(&endpoint, &channels, result, &mut failing_since);
                tokio::select! {
                    _ = plans.wait_for(|plan| plan.route == Route::Off), if route != Route::Off => {}
                    _ = states.changed() => {}
                    _ = probe.changed() => {}
                    () = sleep(TICK) => {}
                }
            }
        };
        tokio::select! {
            () = Box::pin(maintain) => true,
            () = Box::pin(follow) => false,
            () = Box::pin(self.probe(console, &channels)) => false,
        }
    }

    /// A restart repairs any state of PgBouncer, but ends its sessions, so the fault must be its own.
    async fn stop_broken_pooler(&self, port: u16, services: &mut Services) {
        let console = Console::over_socket(Path::new(DIRECTORY), port);
        let responds = console.run(PROBE_LIMIT, async |_| Ok(())).await.is_ok();
        if !responds || is_other_pooler_ready(&self.latest(), self.lease.now()) {
            tracing::warn!("restarting PgBouncer, because it accepts no logins");
            services.stop(Some(port)).await;
        }
    }

    /// Updates the configuration and the units. Returns whether the pooler is known to work.
    async fn maintain(
        &self,
        endpoint: &Endpoint,
        route: &Route,
        channels: &Channels,
        services: &mut Services,
    ) -> Result<bool, String> {
        let (status, port, is_leaving) = (self.latest(), endpoint.port, *self.leaving.borrow());
        let stands_by =
            *route == Route::Off && status.state.settings.standby_cluster.is_some() && !is_leaving;
        let is_off = *route == Route::Off && !stands_by;
        // PgBouncer cannot change its listen address while it runs.
        if is_off || *route != Route::Unchanged && stands_by != is_passive() {
            services.stop(Some(port)).await;
            if has_pooler() && *route == Route::Off {
                shut_down_pooler(port).await;
            }
        }
        match (is_off, is_leaving || status.state.is_stopped()) {
            (true, true) => return Ok(false),
            (true, false) => return Err("PgBouncer is stopped, because this member cannot reach the Raft leader or the primary".to_owned()),
            (false, _) => {}
        }
        // The request creates the directory, or restores its owner and mode.
        if access(DIRECTORY, AccessFlags::W_OK | AccessFlags::X_OK).is_err() {
            let vip = endpoint.pooler_vip();
            services
                .request(Request::Check { port, vip }, Some(TICK))
                .await;
            services.outcome()?;
        }
        let names = self.check_names(&status, endpoint).await;
        let config = self.pooler_config(&status, endpoint).await?;
        if stands_by {
            let server = status
                .own
                .addresses
                .postgres
                .parse()
                .map_err(|_| "this member has no PostgreSQL address")?;
            write_passive_files(&config, Path::new(DIRECTORY), &server).await?;
        }
        publish(&channels.config, Some(config));
        let state = channels.states.borrow().clone();
        if (state.is_configured || stands_by) && has_pooler() {
            self.start_units(&status, endpoint, &state, services)
                .await?;
        }
        let probe = channels.probe.borrow().clone();
        let has_mode = state.pool_mode == Some(endpoint.pool_mode.effective());
        match (state.failure, probe) {
            // Without a primary, a pooler is not started.
            (Some(_), _) if !state.is_configured && *route == Route::Hold => Ok(false),
            (Some(failure), _) => Err(failure),
            (None, _) if stands_by => Ok(state.usage.is_some()),
            (None, Some(Err(error))) => Err(format!("a query through PgBouncer failed: {error}")),
            (None, probe) => names.map(|_| probe.is_some() && has_mode),
        }
    }

    async fn start_units(
        &self,
        status: &LocalStatus,
        endpoint: &Endpoint,
        state: &DriverState,
        services: &mut Services,
    ) -> Result<(), String> {
        let vip = match endpoint.pooler_vip() {
            Some(address) => Some(self.vip(status, address).await?),
            None => None,
        };
        let lacks_vip = || endpoint.pooler_vip().is_some() && !runs_keepalived(AddressKind::Pooler);
        let (port, is_down) = (endpoint.port, state.usage.is_none() || lacks_vip());
        services
            .request(Request::Run { port, vip }, is_down.then_some(GRACE))
            .await;
        services.outcome()?;
        if lacks_vip() {
            return Err("keepalived is not running".to_owned());
        }
        Ok(())
    }

    fn report(
        &self,
        endpoint: &Endpoint,
        channels: &Channels,
        result: Result<bool, String>,
        failing_since: &mut Option<Instant>,
    ) {
        *failing_since = result
            .is_err()
            .then(|| failing_since.unwrap_or_else(Instant::now));
        match &result {
            Ok(true) => self
                .findings
                .set_check(Code::Endpoint, Some(CheckResult::Passed)),
            Err(text) if failing_since.is_some_and(|since| since.elapsed() > GRACE) => {
                self.findings
                    .set_check(Code::Endpoint, Some(CheckResult::failed(text, REMEDY)));
            }
            Ok(false) | Err(_) => {}
        }
        let is_off = channels.plans.borrow().route == Route::Off || is_passive();
        let usage = channels.states.borrow().usage.filter(|_| !is_off);
        let logins_fail = usage.is_some() && *channels.logins_fail.borrow();
        self.findings.set_endpoint(Some(EndpointReport {
            verified: (result == Ok(true)).then(|| endpoint.to_string()),
            // When the host shuts down, keepalived stops after the daemon.
            is_started: has_pooler() || is_started() && !*self.leaving.borrow(),
            is_ready: usage.is_some() && !logins_fail,
            holds_vip: held(endpoint).is_ok_and(|it| it.contains(&AddressKind::Pooler)),
            clients: usage.map_or(0, |it| it.active_clients.saturating_add(it.waiting_clients)),
            notes: Vec::new(),
            logins_fail,
            usage,
        }));
    }

    /// Runs the query of a login through the pooler, which tests its route, TLS and credentials.
    async fn probe(&self, console: Console, channels: &Channels) {
        let login = console.with_login(&self.logins()[0].name, AUTH_DATABASE);
        let query = AUTH_QUERY.replace("$1", "''");
        let (mut plans, mut failing_since) = (channels.plans.subscribe(), None);
        loop {
            let attempt = async {
                channels.states.borrow().usage?;
                Some(
                    login
                        .run(PROBE_LIMIT, async |session| session.rows(&query).await)
                        .await,
                )
            };
            // A query that a pause has held up shows nothing, even if the pause is over by now.
            let result = tokio::select! {
                biased;
                _ = plans.wait_for(|plan| !matches!(plan.route, Route::Serve(_))) => None,
                result = attempt => result,
            };
            let Some(result) = result else {
                failing_since = None;
                sleep(TICK / 5).await;
                continue;
            };
            let has_failed = result.is_err();
            failing_since = has_failed.then(|| failing_since.unwrap_or_else(Instant::now));
            if failing_since.is_none_or(|since| since.elapsed() > LOGIN_GRACE) {
                publish(&channels.logins_fail, has_failed);
            }
            publish(
                &channels.probe,
                Some(result.map(drop).map_err(|error| error.to_string())),
            );
            sleep(if has_failed { TICK / 2 } else { PROBE_INTERVAL }).await;
        }
    }
}
