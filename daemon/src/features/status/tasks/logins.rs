//! Tests what a new client would get. The daemon's own sessions stay open, so they do not notice
//! that new ones fail.

use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::failover::state::health::LoginFailure;
use cluster_host::clock::millis;
use cluster_postgres::Login;
use tokio::time::{Instant, timeout};

use crate::reconcile::background::{BackgroundTasks, PROBE_INTERVAL};
use crate::sys::timers::interval;

/// Each login forks a process, and `log_connections` logs it.
pub(super) const LOGIN_INTERVAL: Duration = Duration::from_secs(2);
const CONNECTIONS_INTERVAL: Duration = Duration::from_secs(5);

/// The failures since the last successful login.
#[derive(Default)]
struct Failures(Option<(LoginFailure, Instant)>);

impl Failures {
    fn add(&mut self, started_unix_ms: Option<u64>) -> LoginFailure {
        let survived_restart = self.0.is_some();
        self.0.take_if(|(it, _)| !it.is_of(started_unix_ms));
        let first = LoginFailure {
            started_unix_ms,
            for_ms: 0,
            survived_restart,
        };
        let (failure, since) = self.0.get_or_insert((first, Instant::now()));
        failure.for_ms = millis(since.elapsed());
        *failure
    }
}

impl BackgroundTasks {
    pub(crate) async fn probe_logins(mut self) {
        self.findings.require_check(Code::Logins, LOGIN_INTERVAL);
        let (mut failures, mut was_in_order) = (Failures::default(), true);
        loop {
            let status = self.postgres_status.borrow().clone();
            let started = status.started_unix_ms();
            if started.is_none() && !matches!(status, PostgresStatus::Starting { .. }) {
                // An unresponsive server would only accumulate backends.
                if !status.is_running() {
                    self.findings.forget_check(Code::Logins);
                }
            } else if !self.is_primary_moving() {
                let login = self.postgres.probe_login().await;
                if login == Login::Works {
                    failures = Failures::default();
                }
                let failure = matches!(login, Login::Fails(_)).then(|| failures.add(started));
                self.findings.lock().health.failover.login_failure = failure;
                let result = self.judge(login, started.is_some());
                let is_in_order = result.as_ref().and_then(CheckResult::problem).is_none();
                // A single terminated session is not a problem.
                if !std::mem::replace(&mut was_in_order, is_in_order) || is_in_order {
                    match result {
                        Some(result) => self.findings.set_check(Code::Logins, Some(result)),
                        None => self.findings.forget_check(Code::Logins),
                    }
                }
            }
            let pause = if was_in_order {
                LOGIN_INTERVAL
            } else {
                PROBE_INTERVAL
            };
            let restarted = self
                .postgres_status
                .wait_for(|it| it.started_unix_ms().is_some_and(|it| Some(it) != started));
            if matches!(timeout(pause, restarted).await, Ok(Err(_))) {
                return;
            }
        }
    }

    /// `None` if the result is unknown.
    fn judge(&self, login: Login, is_up: bool) -> Option<CheckResult> {
        let me = &self.me;
        Some(match login {
            Login::Works => CheckResult::Passed,
            Login::Fails(error) => CheckResult::failed(
                format!("every new session fails: {error}"),
                format!("repair the host, and run `clusterctl restart {me}` if logins still fail"),
            ),
            Login::Slow => return None,
            Login::Refused(_) if !is_up => return None,
            // `sql-access` reports it.
            Login::Refused(_) if self.postgres.sql_refusal().is_some() => CheckResult::Passed,
            Login::Refused(error) => CheckResult::failed(
                format!("clusterd cannot open a session: {error}"),
                format!(
                    "remove the cause in PostgreSQL; if its socket was deleted, run `clusterctl restart {me}`"
                ),
            ),
        })
    }

    pub(crate) async fn check_connection_slots(self) {
        let mut tick = interval(CONNECTIONS_INTERVAL);
        loop {
            tick.tick().await;
            if !self.can_run_sql() {
                self.findings.forget_check(Code::ConnectionSlots);
                continue;
            }
            let pooler = self.findings.health().endpoint.pooler;
            if pooler.and_then(|it| it.usage).is_some_and(|it| it.is_full) {
                let result = CheckResult::failed(
                    "the pooler admits no more clients to a database",
                    "end idle sessions, use transaction pooling, or raise `parameters.max_connections` or the pool size",
                );
                self.findings.set_check(Code::ConnectionSlots, Some(result));
                continue;
            }
            // `sql-access` reports an error.
            if let Ok(used) = self.postgres.sessions().exhausting_connections().await {
                let result = used.map(|used| {
                    CheckResult::failed(
                        format!("{used} connections leave no slot for an ordinary role"),
                        "end idle sessions, use the endpoint, or raise `parameters.max_connections`",
                    )
                });
                self.findings.set_check(Code::ConnectionSlots, result);
            }
        }
    }
}
