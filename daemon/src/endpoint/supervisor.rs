//! Starts and stops the endpoint's units on this host, and checks that they work.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::model::cluster::check::CheckResult;
use cluster_core::model::cluster::endpoint::{ENDPOINT, EndpointReport};
use cluster_core::model::settings::endpoint::Endpoint;
use cluster_pooler::config::{AUTH_DATABASE, AUTH_QUERY, MAIN_FILE, PoolerConfig};
use cluster_pooler::console::Console;
use cluster_pooler::driver::{Driver, DriverState, Files};
use cluster_pooler::publish;
use cluster_pooler::route::{Plan, Route};
use cluster_pooler::services::{self, DIRECTORY, Request, VIP_PID_FILE};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::inputs::uncovered_names;
use super::{EndpointTasks, is_isolated};

const TICK: Duration = Duration::from_secs(1);
/// The interval between test queries, and between requests while a service is down.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often a passive site checks that it could run the services.
const STANDBY_INTERVAL: Duration = Duration::from_secs(20);
/// A fault is reported once it has lasted this long, which a restart of a service does not.
const GRACE: Duration = Duration::from_secs(3);
const REMEDY: &str = "see `journalctl -u clusterd-pooler -u clusterd-vip` on this host; clusterd starts them by itself, but a PgBouncer that hangs needs `systemctl restart clusterd-pooler`";

/// The last request for the units.
#[derive(Default)]
struct Services {
    sent: Option<(Request, Instant)>,
    failure: Option<String>,
}

impl Services {
    /// Sends a request that is new, or that is older than `repeat_after` or has failed.
    async fn request(&mut self, request: Request, repeat_after: Option<Duration>) {
        let repeat_after = self
            .failure
            .as_ref()
            .map(|_| CHECK_INTERVAL)
            .or(repeat_after);
        let is_due = |at: &Instant| repeat_after.is_some_and(|delay| at.elapsed() > delay);
        if self
            .sent
            .as_ref()
            .is_none_or(|(sent, at)| *sent != request || is_due(at))
        {
            self.failure = request.send().await.err();
            self.sent = Some((request, Instant::now()));
        }
    }

    /// Stops the units unless their files show that they are stopped.
    async fn stop(&mut self) {
        if is_started() {
            self.request(Request::Stop, Some(TICK)).await;
        }
    }
}

/// These files are in memory, so the test does not block.
fn is_started() -> bool {
    has_pooler() || Path::new(VIP_PID_FILE).exists()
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
}

impl EndpointTasks {
    /// Follows the setting `endpoint` until the status is no longer published.
    pub(super) async fn supervise(self: Arc<Self>) {
        let (mut updates, mut services) = (self.status.clone(), Services::default());
        let mut is_clean = false;
        while updates.changed().await.is_ok() {
            let status = Arc::clone(&updates.borrow_and_update());
            // A state that is still being replayed may lack the setting.
            if !*self.is_current.borrow() && !is_isolated(&status, self.lease.now()) {
                continue;
            }
            if let Some(port) = self.setting().map(|endpoint| endpoint.port) {
                self.findings.require_check(ENDPOINT, TICK);
                if !Box::pin(self.run_pooler(port, &mut services)).await {
                    return;
                }
                is_clean = false;
            }
            if !is_clean {
                services.stop().await;
                is_clean = !is_started();
            }
            if is_clean {
                self.findings.withdraw_check(ENDPOINT);
                self.findings.set_endpoint(None);
            }
        }
    }

    /// A member that was removed has no endpoint.
    fn setting(&self) -> Option<Endpoint> {
        let status = self.latest();
        let is_member = status.state.members.contains_key(&status.me);
        status.state.settings.endpoint.clone().filter(|_| is_member)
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
            while let Some(endpoint) = self.setting().filter(|it| it.port == port) {
                let route = plans.borrow_and_update().route.clone();
                let began = Instant::now();
                let result = Box::pin(self.maintain(&endpoint, &route, &channels, services)).await;
                if services.failure.is_none() {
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

    /// Updates the configuration and the units. Returns whether the endpoint is known to work.
    async fn maintain(
        &self,
        endpoint: &Endpoint,
        route: &Route,
        channels: &Channels,
        services: &mut Services,
    ) -> Result<bool, String> {
        let (status, port) = (self.latest(), endpoint.port);
        let check = Request::Check {
            port,
            vip: endpoint.vip,
        };
        let outcome = |services: &Services| services.failure.clone().map_or(Ok(()), Err);
        if *route == Route::Off {
            services.stop().await;
            if has_pooler() {
                shut_down_pooler(port).await;
            }
            if *self.leaving.borrow() {
                return Ok(false);
            }
            if status.state.settings.standby_cluster.is_none() {
                return Err("PgBouncer is stopped, because this member cannot reach the Raft leader or the primary".to_owned());
            }
            services.request(check, Some(STANDBY_INTERVAL)).await;
            return outcome(services).map(|()| true);
        }
        if !Path::new(DIRECTORY).is_dir() {
            services.request(check, Some(TICK)).await;
            outcome(services)?;
        }
        let config = self.pooler_config(&status, endpoint).await?;
        let awaits_names = status.state.security.tls.signing.is_some()
            && !status.state.security.tls.has_own_ssl()
            && !uncovered_names(&config, endpoint).is_empty();
        publish(&channels.config, Some(config));
        let state = channels.states.borrow().clone();
        if state.is_configured && has_pooler() {
            let vip = match endpoint.vip {
                Some(address) => Some(self.vip(&status, address).await?),
                None => None,
            };
            let lacks_vip = || endpoint.vip.is_some() && !Path::new(VIP_PID_FILE).exists();
            let is_down = state.clients.is_none() || lacks_vip();
            services
                .request(Request::Run { port, vip }, is_down.then_some(GRACE))
                .await;
            outcome(services)?;
            if lacks_vip() {
                return Err("keepalived is not running".to_owned());
            }
        }
        let probe = channels.probe.borrow().clone();
        match (state.failure, probe) {
            // Without a primary, a pooler is not started.
            (Some(_), _) if !state.is_configured && *route == Route::Hold => Ok(false),
            (Some(failure), _) => Err(failure),
            (None, Some(Err(error))) => Err(format!("a query through PgBouncer failed: {error}")),
            (None, _) if awaits_names => {
                Err("the certificate does not have the endpoint's names yet".to_owned())
            }
            (None, probe) => Ok(probe.is_some()),
        }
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
            Ok(true) => self.findings.set_check(ENDPOINT, Some(CheckResult::Passed)),
            Err(text) if failing_since.is_some_and(|since| since.elapsed() > GRACE) => {
                self.findings
                    .set_check(ENDPOINT, Some(CheckResult::failed(text, REMEDY)));
            }
            Ok(false) | Err(_) => {}
        }
        let interfaces = endpoint
            .vip
            .and_then(|_| services::interfaces().ok())
            .unwrap_or_default();
        let uncovered = channels
            .config
            .borrow()
            .as_ref()
            .map(|it| uncovered_names(it, endpoint));
        let note = uncovered.filter(|names| !names.is_empty()).map(|names| {
            format!(
                "sslmode=verify-full fails, because no certificate names {}",
                names.join(", ")
            )
        });
        let is_off = channels.plans.borrow().route == Route::Off;
        let clients = channels.states.borrow().clients.filter(|_| !is_off);
        self.findings.set_endpoint(Some(EndpointReport {
            verified: (result == Ok(true)).then(|| endpoint.to_string()),
            // When the host shuts down, keepalived stops after the daemon.
            is_started: has_pooler() || is_started() && !*self.leaving.borrow(),
            is_ready: clients.is_some(),
            holds_vip: interfaces
                .iter()
                .any(|(_, network)| Some(network.addr()) == endpoint.vip),
            clients: clients.unwrap_or(0),
            notes: note.into_iter().collect(),
        }));
    }

    /// Runs the query of a login through the pooler, which tests its route, TLS and credentials.
    async fn probe(&self, console: Console, channels: &Channels) {
        let login = console.with_login(&self.logins()[0].name, AUTH_DATABASE);
        let query = AUTH_QUERY.replace("$1", "''");
        let is_serving = || matches!(channels.plans.borrow().route, Route::Serve(_));
        loop {
            if is_serving() && channels.states.borrow().clients.is_some() {
                let result = login
                    .run(CHECK_INTERVAL, async |session| session.rows(&query).await)
                    .await;
                // A pause may have begun meanwhile.
                if is_serving() {
                    let result = result.map(drop).map_err(|error| error.to_string());
                    let delay = if result.is_ok() {
                        CHECK_INTERVAL
                    } else {
                        TICK / 2
                    };
                    publish(&channels.probe, Some(result));
                    sleep(delay).await;
                }
            }
            sleep(TICK / 5).await;
        }
    }
}
