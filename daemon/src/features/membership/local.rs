//! Operations on this member only: leave before a shutdown, change the log level, collect
//! diagnostics.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_core::features::endpoint::state::setting::AddressKind;
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::features::settings::secrets::is_secret_at;
use cluster_core::{
    ClusterState, Command, MemberName, PostgresStatus, RequestId, RequestKind, RequestOutcome,
};
use cluster_host::error_chain;
use cluster_postgres::{BusySessions, LogTail, Postgres};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::local_control::{Diagnostics, LocalControl, UNKNOWN_UNLOGGED, no_postgres};
use crate::api::error::OpError;
use crate::config::masked::MaskedConfig;
use crate::features::notifications::callbacks::Callbacks;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::{LocalStatus, Propose};
use crate::sys::limits;
use crate::sys::reexec::Reexec;
use crate::sys::secret::Redactor;
use crate::sys::telemetry::Telemetry;

/// Time allowed for stopping a standby, or a former primary after its switchover.
const STOP_BUDGET: Duration = Duration::from_secs(30);
/// How long a stopping standby waits to be removed from the sync quorum. Enough for the five steps
/// of a quorum change, and short enough that a stalled cluster does not block a host shutdown.
const LEAVE_QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the new primary may take to admit clients after the switchover has ended.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a former primary may take for crash recovery. A longer one resumes at the next start.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the endpoint's services may take to stop.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(8);
/// A shorter value that is only suspected to be a secret, such as `app.port`, is masked under its
/// key but not elsewhere, where it would match unrelated words and numbers.
const MIN_SUSPECTED_LEN: usize = 8;

/// A failed step that is reported in the operation's result instead of failing the operation.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Postgres(#[from] cluster_postgres::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("{0} did not finish within {1:?}")]
    TimedOut(&'static str, Duration),
    /// The reason recorded in the cluster state.
    #[error("{0}")]
    SwitchoverFailed(String),
    #[error("the switchover request no longer exists")]
    RequestGone,
    #[error("clusterd is shutting down")]
    ShuttingDown,
    #[error("the log buffer is busy")]
    LogBusy,
}

/// Implements the operations that affect only this member.
pub struct LocalOperations {
    /// This member's name.
    pub me: MemberName,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// Proposes commands to the leader.
    pub propose: Arc<dyn Propose>,
    /// The local PostgreSQL; `None` on a witness.
    pub postgres: Option<Postgres>,
    /// The runtime for work that touches PostgreSQL or its files.
    pub io_runtime: Handle,
    /// Set to stop the member loop from starting PostgreSQL again.
    pub leaving: watch::Sender<bool>,
    /// The configured callbacks.
    pub callbacks: Callbacks,
    /// Instructs the poolers.
    pub coordinator: crate::features::endpoint::pgbouncer::Coordinator,
    /// Logging control.
    pub telemetry: Telemetry,
    /// The effective configuration, with secrets masked.
    pub config: MaskedConfig,
    /// Reloads the daemon.
    pub reexec: Reexec,
    /// Finds this member's weak security settings.
    pub advisor: crate::features::security::ops::advisories::Advisor,
}

fn is_primary(state: &ClusterState, me: &MemberName) -> bool {
    state
        .granted()
        .is_some_and(|epoch_state| epoch_state.holder == *me)
}

impl LocalOperations {
    /// Covers this member's files, and the current and earlier cluster settings.
    fn redactor(&self) -> Redactor {
        let state = Arc::clone(&self.status.borrow().state);
        let earlier = state.settings_log.iter().map(|revision| &revision.settings);
        let rows = earlier
            .chain([&state.settings])
            .flat_map(|settings| settings.rows());
        let suspected = rows
            .filter(|(key, value)| is_secret_at(key, value))
            .map(|(_, value)| value)
            .chain(self.config.suspected.clone())
            .filter(|value| value.len() >= MIN_SUSPECTED_LEN);
        Redactor::new(
            suspected
                .chain(self.config.secrets.clone())
                .chain(self.config.shared.values())
                .collect(),
        )
    }

    /// Requests a switchover, waits for it to finish and returns its result message.
    async fn switch_over(&self, by: &str, limit: Duration) -> Result<String, StepError> {
        let id = RequestId(format!("leave-{:016x}", rand::random::<u64>()));
        let kind = RequestKind::Switchover { to: None };
        let command = Command::Ask {
            id: id.clone(),
            kind,
            by: by.to_owned(),
        };
        self.propose.propose(command).await?;
        let mut status = self.status.clone();
        let ended = status.wait_for(|status| {
            status
                .state
                .requests
                .get(&id)
                .is_some_and(|request| !request.is_open())
        });
        let status = tokio::time::timeout(limit, ended)
            .await
            .map_err(|_elapsed| StepError::TimedOut("the switchover", limit))?
            .map_err(|_closed| StepError::ShuttingDown)?;
        match status.state.requests.get(&id).map(|request| &request.step) {
            Some(Step::Ended(RequestOutcome::Done { text })) => Ok(text.clone()),
            Some(Step::Ended(RequestOutcome::Failed { why })) => {
                Err(StepError::SwitchoverFailed(why.clone()))
            }
            Some(_) | None => Err(StepError::RequestGone),
        }
    }

    /// Runs `work` on the runtime for I/O, and waits a limited time for it.
    async fn bounded<T: Send + 'static>(
        &self,
        what: &'static str,
        work: impl Future<Output = Result<T, cluster_postgres::Error>> + Send + 'static,
    ) -> Result<T, StepError> {
        let finished = tokio::time::timeout(limits::LOCAL, self.io_runtime.spawn(work)).await;
        let joined = finished.map_err(|_elapsed| StepError::TimedOut(what, limits::LOCAL))?;
        Ok(joined??)
    }
}

#[async_trait]
impl LocalControl for LocalOperations {
    fn security_advice(&self) -> Option<cluster_proto::v1::SecurityAdvice> {
        let state = Arc::clone(&self.status.borrow().state);
        Some(self.advisor.advice(&state, self.postgres.as_ref()))
    }

    async fn server_log(&self) -> Result<LogTail, OpError> {
        let postgres = self.postgres.clone().ok_or_else(no_postgres)?;
        let read = Box::pin(async move { postgres.log().recent().await });
        let result = self.bounded("reading the log", read).await;
        let mut tail = result.map_err(|error| OpError::Refused(error_chain(&error)))?;
        tail.text = self.redactor().redact(&tail.text);
        Ok(tail)
    }

    async fn busy_sessions(&self, limit: u32) -> Result<BusySessions, OpError> {
        let postgres = self.postgres.clone().ok_or_else(no_postgres)?;
        let read = Box::pin(async move { postgres.sessions().busy(limit).await });
        let mut busy = self.bounded("the query", read).await.map_err(|error| {
            OpError::Refused(format!(
                "could not list the sessions: {}",
                error_chain(&error)
            ))
        })?;
        let redactor = self.redactor();
        for session in &mut busy.sessions {
            session.statement = redactor.redact(&session.statement);
        }
        Ok(busy)
    }

    async fn unlogged_note(&self) -> Option<String> {
        let names = async {
            let postgres = self.postgres.clone()?;
            let task = self
                .io_runtime
                .spawn(async move { postgres.unlogged_names().await });
            tokio::time::timeout(limits::LOCAL, task)
                .await
                .ok()?
                .ok()?
                .ok()
        };
        match names.await {
            Some(names) => cluster_postgres::listing("unlogged tables are emptied", &names),
            None => Some(UNKNOWN_UNLOGGED.to_owned()),
        }
    }

    async fn reload_witness(
        &self,
        member: &MemberName,
        id: &str,
        dry_run: bool,
    ) -> Option<Result<String, String>> {
        if *member != self.me || self.postgres.is_some() {
            return None;
        }
        if dry_run {
            return Some(Ok(String::new()));
        }
        // The client's text goes into the environment, where a NUL byte would make `exec` fail.
        let id = crc32fast::hash(id.as_bytes()).to_string();
        Some(match self.reexec.reload(&id).await {
            Ok(outcome) => outcome.describe(member.as_str()),
            Err(error) => Err(error.to_string()),
        })
    }

    async fn leave(&self, by: &str, limit: Duration) -> Result<String, OpError> {
        let state = Arc::clone(&self.status.borrow().state);
        if state.system_identifier.is_none() {
            // A server running here is not managed yet: it may be waiting to be taken over.
            return Ok("the cluster has not been bootstrapped yet".to_owned());
        }
        let summary = if !is_primary(&state, &self.me) {
            "not the primary".to_owned()
        } else if *self.leaving.borrow() {
            // The member loop would not recover the server that a switchover kills.
            "no switchover was attempted".to_owned()
        } else {
            // A failed switchover must not block the host's shutdown. The stop below releases the
            // epoch, and the remaining members fail over.
            self.coordinator
                .set_deadline(Some(tokio::time::Instant::now() + limit / 2));
            let switched = self.switch_over(by, limit).await;
            self.coordinator.set_deadline(None);
            let mut status = self.status.clone();
            if switched.is_ok() {
                // This host's poolers pass their held transactions to the new primary first.
                let is_open = status.wait_for(|it| it.has_open_primary(it.refreshed_at));
                let _ = tokio::time::timeout(OPEN_TIMEOUT, is_open).await;
            }
            // Even a failed switchover may have killed the server, and only a running one shuts down
            // cleanly.
            let is_recovered = status.wait_for(|it| match it.own.postgres {
                PostgresStatus::Standby(_) => it.own.busy.is_none(),
                PostgresStatus::Primary(_) => is_primary(&it.state, &self.me),
                _ => false,
            });
            let _ = tokio::time::timeout(RECOVERY_TIMEOUT, is_recovered).await;
            match switched {
                Ok(text) => text,
                Err(why) => format!("switchover failed ({why})"),
            }
        };
        self.leaving.send_replace(true);
        let Some(postgres) = self.postgres.clone() else {
            return Ok(summary);
        };
        let mut status = self.status.clone();
        let left_quorum = status.wait_for(|status| status.state.can_stop_standby(&self.me));
        // Otherwise commits would wait until the leader notices that this standby is gone.
        let _ = tokio::time::timeout(LEAVE_QUORUM_TIMEOUT, left_quorum).await;
        self.callbacks.before_stop().await;
        let stopping = async move { postgres.stop_permanently(STOP_BUDGET).await };
        let stopped = self.io_runtime.spawn(stopping).await;
        let is_closed = status.wait_for(|it| {
            it.own
                .health
                .endpoint
                .pooler
                .as_ref()
                .is_none_or(|it| !it.is_started)
                && !AddressKind::DIRECT
                    .iter()
                    .any(|kind| it.own.health.holds(*kind))
        });
        let _ = tokio::time::timeout(ENDPOINT_TIMEOUT, is_closed).await;
        match stopped.map_err(|error| OpError::Refused(error.to_string()))? {
            Ok(_) => Ok(format!(
                "{summary}; PostgreSQL is stopped until clusterd starts again"
            )),
            Err(error) => Err(OpError::Refused(format!(
                "{summary}; could not stop PostgreSQL: {error}"
            ))),
        }
    }

    fn set_log_level(&self, level: &str) -> Result<(), OpError> {
        self.telemetry
            .set_level(level)
            .map_err(|error| OpError::invalid(error.to_string()))
    }

    async fn collect(&self, extra_files: Vec<(String, String)>) -> Diagnostics {
        let mut collected = Diagnostics {
            files: extra_files,
            problems: Vec::new(),
        };
        let mut add = |name: &str, text: Result<String, StepError>| match text {
            Ok(text) => collected.files.push((name.to_owned(), text)),
            Err(error) => collected
                .problems
                .push(format!("{name}: {}", error_chain(&error))),
        };
        add("config.toml", Ok(self.config.text.clone()));
        add(
            "clusterd.log",
            self.telemetry.recent().ok_or(StepError::LogBusy),
        );
        if let Some(postgres) = self.postgres.clone() {
            let read = Box::pin(async move { postgres.control().text().await });
            add(
                "pg_controldata.txt",
                self.bounded("pg_controldata", read).await,
            );
        }
        let redactor = self.redactor();
        let texts = collected.files.iter_mut().map(|(_, text)| text);
        for text in texts.chain(&mut collected.problems) {
            *text = redactor.redact(text);
        }
        collected
    }
}
