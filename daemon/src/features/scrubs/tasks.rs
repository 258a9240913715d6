//! Runs this member's scrubs and keeps its integrity report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_core::PostgresStatus;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::planned_work::leader::schedules::started;
use cluster_core::features::scrubs;
use cluster_core::features::scrubs::state::{IntegrityReport, Reference, Scrub};
use cluster_host::clock::now_unix_ms;
use cluster_host::error_chain;
use cluster_postgres::{OtherMembers, ScrubControl, ScrubError};
use tokio::sync::watch;

use crate::fencing::host_clock::now;
use crate::peer::client::{Peers, Target};
use crate::reconcile::background::BackgroundTasks;
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::timers::interval;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Before PostgreSQL 15, each read of the statistics makes the collector write a file.
const STATISTICS_INTERVAL: Duration = Duration::from_secs(10);
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(3600);

/// The task that runs scrubs.
pub struct Scrubber {
    tasks: BackgroundTasks,
    durable: DurableRecord,
    report: watch::Sender<IntegrityReport>,
}

impl Scrubber {
    /// Loads the stored report, so that the member's first report already shows known corruption.
    pub fn new(tasks: BackgroundTasks, durable: DurableRecord) -> Self {
        let report = watch::Sender::new(tasks.postgres.state_dir().load_integrity());
        let scrubber = Self {
            tasks,
            durable,
            report,
        };
        scrubber.update(|_| {});
        scrubber
    }

    /// Runs until the runtime ends. Scrubs start once the applied cluster state is current.
    pub async fn run(self, mut is_current: watch::Receiver<bool>) {
        if is_current.wait_for(|is_current| *is_current).await.is_err() {
            return;
        }
        // A state directory can outlive its Raft log, and then its index means nothing.
        let applied = self.tasks.state.borrow().index;
        self.update(|report| drop(report.last_scrub.take_if(|last| last.index > applied)));
        tokio::join!(
            self.scrub_when_due(),
            self.watch_checksum_failures(),
            self.serve_checkpoint_requests(),
            self.store_changes(),
        );
    }

    fn update(&self, change: impl FnOnce(&mut IntegrityReport)) {
        let mut report = self.report.borrow().clone();
        change(&mut report);
        report.set_incarnation(self.durable.get().incarnation);
        let check = report.last_scrub.as_ref().map(|last| match &last.error {
            Some(error) => CheckResult::failed(
                format!("the scrub could not finish: {error}"),
                "fix the cause; the scrub is repeated, or run `clusterctl scrub`",
            ),
            None => CheckResult::Passed,
        });
        self.tasks.findings.set_check(Code::Scrub, check);
        self.tasks.findings.set_integrity(report.clone());
        if *self.report.borrow() != report {
            self.report.send_replace(report);
        }
    }

    fn suspect(&self, detail: &str) {
        if self.report.borrow().damage.is_none() {
            tracing::warn!(detail, "data corruption is suspected");
        }
        self.update(|report| report.suspect(detail));
    }

    fn is_server_running(&self) -> bool {
        started(&self.tasks.postgres_status.borrow()).is_some()
    }

    async fn scrub_when_due(&self) {
        let (mut tick, mut state) = (interval(POLL_INTERVAL), self.tasks.state.clone());
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                Ok(()) = state.changed() => {}
            }
            self.collect_evidence();
            let applied = self.tasks.state.borrow().clone();
            let is_due = self.report.borrow().is_scrub_due(
                &self.tasks.me,
                &applied.state.integrity,
                &applied.state.settings.recovery.scrub_schedule,
                now_unix_ms(),
            );
            if is_due && self.is_server_running() {
                Box::pin(self.scrub(applied.index)).await;
            }
        }
    }

    fn collect_evidence(&self) {
        match self.tasks.postgres.scrubber().take_backup_read_error() {
            Some(error) => self.suspect(&error),
            None => self.update(|_| {}),
        }
    }

    async fn scrub(&self, index: u64) {
        self.update(IntegrityReport::begin_scrub);
        let mut scrub = Scrub {
            index,
            began_unix_ms: now_unix_ms(),
            ..Scrub::default()
        };
        tracing::info!("scrub started");
        let work = async {
            let result = self
                .tasks
                .postgres
                .scrubber()
                .scrub(self, &mut scrub.coverage)
                .await;
            if result.is_err() {
                // If the server is stopping, that is noticed meanwhile and the result is discarded.
                tokio::time::sleep(POLL_INTERVAL * 2).await;
            }
            result
        };
        let result = tokio::select! {
            biased;
            () = self.server_stopped() => {
                tracing::info!("scrub interrupted; it restarts when PostgreSQL is running");
                return self.update(IntegrityReport::stop_scrub);
            }
            result = work => result,
        };
        let mut found = None;
        match result {
            Ok(()) => tracing::info!(bytes = scrub.coverage.bytes, "scrub found no damage"),
            Err(ScrubError::Incomplete(error)) => scrub.error = Some(error),
            Err(ScrubError::Corrupt(detail)) => {
                tracing::warn!(detail, "scrub found data corruption");
                found = Some(detail);
            }
        }
        scrub.ended_unix_ms = now_unix_ms();
        self.update(|report| report.finish_scrub(scrub, found.as_deref()));
    }

    /// Resolves when the server stops, because its files may then be rewound or replaced.
    async fn server_stopped(&self) {
        let mut seen = self.tasks.postgres_status.clone();
        let incarnation = self.report.borrow().incarnation;
        loop {
            let is_running = !matches!(
                *seen.borrow_and_update(),
                PostgresStatus::Stopping
                    | PostgresStatus::Stopped(_)
                    | PostgresStatus::Starting { .. }
            );
            self.collect_evidence();
            if !is_running || self.report.borrow().incarnation != incarnation {
                return;
            }
            if let Ok(Err(_closed)) = tokio::time::timeout(POLL_INTERVAL, seen.changed()).await {
                return;
            }
        }
    }

    async fn watch_checksum_failures(&self) {
        let mut tick = interval(STATISTICS_INTERVAL);
        let mut reported_at = 0;
        loop {
            tick.tick().await;
            if !self.is_server_running() {
                continue;
            }
            let scrubbed_at = self
                .report
                .borrow()
                .last_scrub
                .as_ref()
                .filter(|last| last.error.is_none())
                .map(|last| last.began_unix_ms);
            match self
                .tasks
                .postgres
                .scrubber()
                .checksum_failure_after(scrubbed_at.unwrap_or(0).max(reported_at))
                .await
            {
                Ok(Some(detail)) => {
                    reported_at = now_unix_ms();
                    self.suspect(&detail);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%error, "could not read the checksum failure counters")
                }
            }
        }
    }

    /// On the primary: makes one checkpoint for each request of a standby.
    async fn serve_checkpoint_requests(&self) {
        let mut tick = interval(POLL_INTERVAL);
        let mut served = BTreeMap::new();
        loop {
            tick.tick().await;
            let reports = self.tasks.merged.borrow().clone();
            let mut requests = BTreeMap::new();
            for (name, seen) in reports.iter() {
                let request = seen
                    .report
                    .integrity()
                    .and_then(|report| report.checkpoint_request);
                if request.is_some() && served.get(name) != Some(&request) {
                    requests.insert(name.clone(), request);
                }
            }
            if requests.is_empty() || self.tasks.serving_epoch().is_none() {
                continue;
            }
            match self
                .tasks
                .postgres
                .sessions()
                .checkpoint(CHECKPOINT_LIMIT)
                .await
            {
                Ok(()) => served.extend(requests),
                Err(error) => tracing::debug!(%error, "checkpoint for a standby's scrub failed"),
            }
        }
    }

    async fn store_changes(&self) {
        let mut changes = self.report.subscribe();
        loop {
            let report = changes.borrow_and_update().clone();
            if let Err(error) = self
                .tasks
                .postgres
                .state_dir()
                .store_integrity(&report)
                .await
            {
                tracing::warn!(
                    error = error_chain(&error),
                    "could not store the scrub result"
                );
                tokio::time::sleep(STATISTICS_INTERVAL).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

impl ScrubControl for Scrubber {
    fn rate(&self) -> u64 {
        self.tasks.state.borrow().state.settings.recovery.scrub_rate
    }

    fn request_checkpoint(&self) {
        self.update(|report| report.checkpoint_request = Some(now_unix_ms()));
    }
}

/// Reaches the other members for a comparison of relation files.
pub(crate) struct ComparedMembers {
    pub peers: Peers,
    pub status: watch::Receiver<Arc<LocalStatus>>,
}

#[async_trait]
impl OtherMembers for ComparedMembers {
    fn references(&self) -> Vec<Reference> {
        let status = self.status.borrow();
        status.with_view(now(), |view| scrubs::leader::references(view, &status.me))
    }

    async fn ask(
        &self,
        other: &Reference,
        request: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, String> {
        let (state, name) = (Arc::clone(&self.status.borrow().state), &other.member);
        let found = state.identity.as_ref().zip(state.members.get(name));
        let (identity, member) = found.ok_or("it is not a member")?;
        let target = Target {
            identity,
            name,
            address: &member.addresses.peer,
        };
        let answer = self.peers.compare_files(target, request, limit).await;
        if !self.references().contains(other) {
            return Err("replication changed during the comparison".to_owned());
        }
        answer.map_err(|error| error_chain(&error))
    }
}
