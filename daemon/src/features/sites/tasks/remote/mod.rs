//! Probes another cluster's PostgreSQL servers: the source of a standby cluster, or the target of a
//! demotion. The result goes into the member's report.

mod tracker;

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::features::sites::state::RemoteProbe;
use cluster_core::{ClusterState, Lsn, MemberName, PostgresStatus};
use cluster_host::clock::now_unix_ms;
use cluster_host::error_chain;
use cluster_postgres::{Error, Lineage, Postgres, RemoteSession, RemoteStatus};
use futures_util::future::join_all;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::raft::AppliedState;
use crate::reconcile::background::BackgroundTasks;
use tracker::{Answer, Tracker};

/// The interval between two queries of a source.
const SOURCE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while a demotion waits for its target to catch up.
const PREPARING_INTERVAL: Duration = Duration::from_millis(200);
/// The interval while a demotion has stopped writes.
const STOPPED_INTERVAL: Duration = Duration::from_millis(50);
/// After failures the interval grows up to this factor, because the server may log each attempt.
const MAX_BACKOFF: u32 = 5;
/// The timeout for reading the local position.
const LOCAL_LIMIT: Duration = Duration::from_millis(500);

/// The longest time until a source that has gone silent is reported as lost: its last answer
/// expires, and the next evaluation notices that.
pub const SOURCE_LOSS_DETECTION: Duration = tracker::MAX_AGE.saturating_add(SOURCE_INTERVAL);

/// The servers that this member must probe, if any.
fn target<'a>(me: &MemberName, state: &'a ClusterState) -> Option<&'a RemotePrimary> {
    if let Some(source) = &state.settings.standby_cluster {
        return (state.standby_leader.as_ref() == Some(me)).then_some(source);
    }
    let demotion = state.site.open_demotion()?;
    let is_holder = state.latest_epoch.as_ref()?.holder == *me;
    (is_holder && state.site.pairing.is_none()).then_some(&demotion.to)
}

fn query_interval(state: &ClusterState) -> Duration {
    if state.settings.standby_cluster.is_some() {
        SOURCE_INTERVAL
    } else if state.site.stops_primary() {
        STOPPED_INTERVAL
    } else {
        PREPARING_INTERVAL
    }
}

/// Waits until `is_over` holds for the cluster state. Returns false if the daemon is stopping.
async fn wait_for_state(
    state: &mut watch::Receiver<Arc<AppliedState>>,
    is_over: impl Fn(&ClusterState) -> bool,
) -> bool {
    let waited = state.wait_for(|applied| is_over(&applied.state)).await;
    waited.is_ok()
}

fn answer(host: &str, result: Result<RemoteStatus, Error>) -> Answer {
    Answer {
        host: host.to_owned(),
        at: Instant::now(),
        at_unix_ms: now_unix_ms(),
        result: result.map_err(|error| match error {
            Error::SourceUnreachable { why } => why,
            error => error_chain(&error),
        }),
    }
}

/// The history of an active cluster. A demotion compares only timelines, also while the server is
/// stopped.
async fn active_lineage(postgres: &Postgres, state: &ClusterState) -> Option<Lineage> {
    let (database, timeline) = (
        state.system_identifier?,
        state.latest_epoch.as_ref()?.timeline,
    );
    let lineage = postgres.wal().local_lineage(database, timeline, Lsn::ZERO);
    lineage.await.ok()
}

/// Queries each server of `target` once, as a demotion to it would.
pub(crate) async fn probe_once(
    postgres: &Postgres,
    state: &ClusterState,
    target: &RemotePrimary,
) -> RemoteProbe {
    let results = join_all(target.hosts.iter().map(|host| async move {
        let mut session = postgres.remote().open_session(host, target.port)?;
        session.status().await
    }));
    let results: Vec<Result<RemoteStatus, Error>> = results.await;
    let own = active_lineage(postgres, state).await;
    let mut tracker = Tracker::new(target.to_string());
    for (host, result) in target.hosts.iter().zip(results) {
        tracker.record(answer(host, result));
    }
    tracker.probe(state.system_identifier, own.as_ref(), Instant::now())
}

impl BackgroundTasks {
    /// Runs until the runtime ends.
    pub(crate) async fn probe_remote(self) {
        let mut state = self.state.clone();
        loop {
            let probed = target(&self.me, &state.borrow().state).cloned();
            let has_changed = |state: &ClusterState| target(&self.me, state) != probed.as_ref();
            let is_running = tokio::select! {
                is_running = wait_for_state(&mut state, has_changed) => is_running,
                () = self.probe_target(probed.as_ref()) => false,
            };
            self.findings.set_remote(None);
            if !is_running {
                return;
            }
        }
    }

    /// Never returns. Dropping the future closes the connections.
    async fn probe_target(&self, target: Option<&RemotePrimary>) {
        let Some(target) = target else {
            return std::future::pending().await;
        };
        let (sender, mut answers) = mpsc::channel(target.hosts.len().max(1));
        let mut tasks = JoinSet::new();
        for host in &target.hosts {
            let probing = self
                .clone()
                .probe_host(host.clone(), target.port, sender.clone());
            tasks.spawn(probing);
        }
        let mut tracker = Tracker::new(target.to_string());
        loop {
            // Without an answer, the earlier ones still have to expire.
            if let Ok(Some(answer)) = timeout(SOURCE_INTERVAL / 2, answers.recv()).await {
                tracker.record(answer);
            }
            while let Ok(answer) = answers.try_recv() {
                tracker.record(answer);
            }
            let state = Arc::clone(&self.state.borrow().state);
            let own = timeout(LOCAL_LIMIT, self.own_lineage(&state)).await;
            let mut probe = tracker.probe(
                state.system_identifier,
                own.ok().flatten().as_ref(),
                Instant::now(),
            );
            // Only a standby leader has a lag.
            probe.lag = probe
                .lag
                .filter(|_| state.settings.standby_cluster.is_some());
            self.findings.set_remote(Some(probe));
        }
    }

    /// The local WAL, or `None` if it is unknown.
    async fn own_lineage(&self, state: &ClusterState) -> Option<Lineage> {
        if state.settings.standby_cluster.is_none() {
            return active_lineage(&self.postgres, state).await;
        }
        let (timeline, observed) = match &*self.postgres_status.borrow() {
            PostgresStatus::Standby(standby) => (standby.timeline, standby.end_of_wal()),
            _ => return None,
        };
        // The last observation is older than the answers, and would overstate the lag.
        let current = match self.postgres.sql_refusal() {
            None => self.postgres.sessions().received_position().await.ok(),
            Some(_) => None,
        };
        let end = current.unwrap_or(observed);
        let lineage = self
            .postgres
            .wal()
            .local_lineage(state.system_identifier?, timeline, end);
        lineage.await.ok()
    }

    async fn probe_host(mut self, host: String, port: u16, answers: mpsc::Sender<Answer>) {
        let mut session = None;
        let mut failures = 0;
        loop {
            let result = self.query_host(&mut session, &host, port).await;
            failures = match result {
                Ok(_) => 0,
                Err(_) => MAX_BACKOFF.min(failures + 1),
            };
            if answers.send(answer(&host, result)).await.is_err() {
                return;
            }
            let interval = query_interval(&self.state.borrow().state);
            let has_changed = |state: &ClusterState| query_interval(state) != interval;
            tokio::select! {
                () = sleep(interval * failures.max(1)) => {}
                true = wait_for_state(&mut self.state, has_changed) => {}
            }
        }
    }

    /// Connects if there is no session, and keeps the session only if it works.
    async fn query_host(
        &self,
        kept: &mut Option<RemoteSession>,
        host: &str,
        port: u16,
    ) -> Result<RemoteStatus, Error> {
        kept.take_if(|session| !self.postgres.remote().is_current(session));
        let mut session = match kept.take() {
            Some(session) => session,
            None => self.postgres.remote().open_session(host, port)?,
        };
        let status = session.status().await?;
        *kept = Some(session);
        Ok(status)
    }
}
