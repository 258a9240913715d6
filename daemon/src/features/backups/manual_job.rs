//! Shows the jobs that an operator started in this member's report.

use cluster_core::RunKind;
use cluster_core::base::text::shortened;
use cluster_core::features::backups::state::job::ManualJob;
use cluster_host::clock::now_unix_ms;
use tokio::sync::watch;

use super::jobs::base_backup::Backups;

/// Lists a manual job among the open operations until it is dropped.
pub(crate) struct RunningJob {
    all: watch::Sender<Vec<ManualJob>>,
    job: ManualJob,
}

impl RunningJob {
    pub fn begin(backups: &Backups, what: RunKind, by: &str) -> RunningJob {
        let job = ManualJob {
            what,
            by: shortened(by),
            began_unix_ms: now_unix_ms(),
            ended_unix_ms: None,
            failure: None,
        };
        let all = backups.jobs.clone();
        all.send_modify(|all| all.push(job.clone()));
        RunningJob { all, job }
    }

    /// Ends the job, and reports its result in place of the previous one.
    pub fn keep_result(self, failure: Option<&str>) {
        self.all.send_modify(|all| {
            all.retain(|job| job.ended_unix_ms.is_none() || job.what != self.job.what);
            all.push(ManualJob {
                ended_unix_ms: Some(now_unix_ms()),
                failure: failure.map(shortened),
                ..self.job.clone()
            });
        });
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.all.send_modify(|all| {
            if let Some(index) = all.iter().position(|job| *job == self.job) {
                all.remove(index);
            }
        });
    }
}
