//! This member's records of jobs: written by its tasks, merged with those of the other members, and
//! stored in the state directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cluster_core::MemberName;
use cluster_core::features::backups::state::job::{
    JobFailure, JobId, JobKind, JobRecord, JobRecords,
};
use cluster_host::atomic_file::{self, Options};
use cluster_host::clock::now_unix_ms;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::reconcile::local_status::LocalStatus;
use crate::sys::tasks::auxiliary;
use crate::sys::timers::interval;

const FILE: &str = "jobs.json";
const MERGE_INTERVAL: Duration = Duration::from_secs(1);
/// The jobs whose records every member keeps, whatever its configuration.
const SHARED: [JobKind; 3] = [JobKind::Archive, JobKind::Verification, JobKind::Pruning];

#[derive(Default)]
struct Inner {
    stored: JobRecords,
    /// A job is configured for as long as its recorder exists.
    declared: BTreeMap<JobId, Weak<JobId>>,
}

/// The records. Clones share them.
#[derive(Clone, Default)]
pub struct JobStore(Arc<Mutex<Inner>>);

impl JobStore {
    /// Reports the job as configured on this member, until the recorder is dropped.
    pub fn declare(&self, kind: JobKind, target: &str) -> JobRecorder {
        let job = JobRecorder {
            store: self.clone(),
            id: Arc::new(kind.id(target)),
        };
        job.set_obstacle(None);
        self.0
            .lock()
            .declared
            .insert(kind.id(target), Arc::downgrade(&job.id));
        job
    }

    /// The records for this member's report.
    pub fn report(&self) -> JobRecords {
        let inner = self.0.lock();
        let reported = inner.stored.iter().filter(|(id, record)| {
            if SHARED.iter().any(|kind| id.target(*kind).is_some()) {
                return record.at > 0;
            }
            inner
                .declared
                .get(*id)
                .is_some_and(|recorder| recorder.strong_count() > 0)
        });
        reported
            .map(|(id, record)| (id.clone(), record.clone()))
            .collect()
    }

    /// Reads the file, and returns the task that keeps it current. Call this before `declare`.
    pub fn open(
        &self,
        state_dir: &Path,
        status: watch::Receiver<Arc<LocalStatus>>,
    ) -> impl Future<Output = ()> + use<> {
        let path = state_dir.join(FILE);
        match std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(stored) => self.0.lock().stored = stored,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // The other members report them again.
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "could not read the job records")
            }
        }
        auxiliary(
            "job records",
            (self.clone(), path, status),
            |(it, path, status)| it.maintain(path, status),
        )
    }

    async fn maintain(self, path: PathBuf, status: watch::Receiver<Arc<LocalStatus>>) {
        let mut tick = interval(MERGE_INTERVAL);
        let mut written = JobRecords::default();
        loop {
            tick.tick().await;
            let latest = Arc::clone(&status.borrow());
            let stored = self.merge(&latest);
            if stored == written {
                continue;
            }
            let path = path.clone();
            let writing = tokio::task::spawn_blocking(move || {
                atomic_file::replace(&path, &serde_json::to_vec(&stored)?, Options::default())
                    .map(|()| stored)
            });
            match writing.await.unwrap_or_else(|error| Err(error.into())) {
                Ok(stored) => written = stored,
                // The `state-volume` check reports the cause.
                Err(error) => tracing::debug!(%error, "could not write the job records"),
            }
        }
    }

    fn merge(&self, status: &LocalStatus) -> JobRecords {
        let stored = &mut self.0.lock().stored;
        for kind in SHARED {
            stored.entry(kind.id("")).or_default();
        }
        for report in status
            .reports
            .values()
            .map(|seen| &*seen.report)
            .chain([&status.own])
        {
            for (id, record) in &mut *stored {
                record.merge(&report.job_record(id));
            }
        }
        stored.clone()
    }
}

/// Records the outcomes of one job.
#[derive(Clone)]
pub struct JobRecorder {
    store: JobStore,
    id: Arc<JobId>,
}

impl JobRecorder {
    fn with_record<T>(&self, access: impl FnOnce(&mut JobRecord) -> T) -> T {
        let records = &mut self.store.0.lock().stored;
        access(records.entry(JobId::clone(&self.id)).or_default())
    }

    /// The latest outcomes on any member.
    pub fn record(&self) -> JobRecord {
        self.with_record(|record| record.clone())
    }

    /// Records a success.
    pub fn succeeded(&self, at_unix_ms: u64) {
        self.with_record(|record| {
            record.supersede(now_unix_ms(), None);
            record.success = Some(at_unix_ms);
        });
    }

    /// Records a failure on this member.
    pub fn failed(&self, me: &MemberName, why: &str) {
        self.with_record(|record| record.supersede(now_unix_ms(), Some(JobFailure::on(me, why))));
    }

    /// Ends a failure without a success, because no work is left.
    pub fn dismiss(&self) {
        self.with_record(|record| {
            if record.failure.is_some() {
                record.supersede(now_unix_ms(), None);
            }
        });
    }

    /// Records why this member could not run the job if it had to.
    pub fn set_obstacle(&self, why: Option<String>) {
        self.with_record(|record| record.obstacle = why);
    }
}
